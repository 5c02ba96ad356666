"""The model of a cluster's health that all commands share.

:mod:`.collect` does the I/O and returns a :class:`.view.ClusterView`.  The rest is pure: :mod:`.problems` turns a view
into problems, and :mod:`.guard` decides from those whether a server can be spared.  Read :mod:`.codes` first.
"""
