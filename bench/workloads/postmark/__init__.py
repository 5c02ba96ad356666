"""The PostMark mail server benchmark, for ``qunfs bench postmark`` and other benchmarks.

Read :mod:`postmark` first: it runs the program and parses its output into a ``Result``.  :mod:`postmark_trace`
reproduces the program's actions in Python.  :mod:`mounted` measures a run in one directory, and :mod:`comparison`
compares several file systems.  :mod:`transaction_latency` times single transactions, and :mod:`background_load` runs
PostMark as a background load.
"""
