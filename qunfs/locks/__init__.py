"""These locks hold across the cluster (docs/internals/locks.md).  The package has no I/O, clock or scheduler."""
