"""The PostMark mail server benchmark, for ``qunfs bench postmark`` and other benchmarks.

Read :mod:`postmark` first: it runs the program and parses its output into a ``Result``.  :mod:`postmark_trace`
reproduces the program's actions in Python.  :mod:`mounted` measures a run in one directory, and :mod:`postmark_floor`
compares several file systems.  :mod:`pace` times single transactions, and :mod:`repeating` runs PostMark as a
background load.
"""
