"""Snapshots are dumps in encrypted blocks, which the block servers keep until a date (docs/internals/snapshots.md)."""
