"""``qunfs bench snapshot``: the time, memory and disk space that a snapshot takes, and its effect on other work.

Read :mod:`rounds` first: its ``SnapshotBenchmark`` loads a tree and times ``qunfs snapshot take`` under several
conditions.  :mod:`writer` is the client that changes files between and during snapshots.
"""
