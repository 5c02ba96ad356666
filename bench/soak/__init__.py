"""``qunfs bench soak``: check that speed, memory and disk use stay constant under a long, steady load on a mount.

Read :mod:`run` first: its ``Soak`` drives the test.  :mod:`churn` is the workload, and :mod:`baseline` runs the same
workload on a FUSE passthrough as a baseline.  :mod:`sampling` takes periodic measurements, :mod:`drift` compares early
samples with late ones, and :mod:`plot` draws them.
"""
