"""Mutants of the mirror (docs/internals/maintenance.md)."""
