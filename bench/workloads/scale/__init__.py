"""Benchmarks of how costs grow with the size of the file system.

Read :mod:`scale` first: it implements ``qunfs bench scale``.  :mod:`dumping` makes up a large tree, and
:mod:`tree_loader` loads it for other benchmarks.
"""
