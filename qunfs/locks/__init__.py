"""Locks that hold across the cluster (docs/internals/locks.md).  No I/O, no clock and no scheduler of its own."""
