"""``qunfs bench resize``: the cost of resizing a cluster, and its effect on programs that use a mount.

Read :mod:`rounds` first: it runs one measurement and computes the results.  ``ResizeProcess`` runs ``qunfs resize`` and
follows its output.  ``LatencyProbe`` measures how long operations on the mount block meanwhile.
"""
