"""Mutants of user-defined types (docs/reference/api.md)."""
