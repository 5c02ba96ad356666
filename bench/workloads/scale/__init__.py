"""Benchmarks of how costs grow with the size of the file system.

Read :mod:`scale` first: it implements ``qunfs bench scale``.  :mod:`large_directory`, :mod:`dumping` (dump and load)
and :mod:`rebuilding` are programs to run with ``python -m``.  :mod:`tree_loader` loads a large synthetic tree for other
benchmarks.
"""
