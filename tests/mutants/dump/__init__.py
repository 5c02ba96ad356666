"""Mutants of salvage (docs/internals/maintenance.md)."""
