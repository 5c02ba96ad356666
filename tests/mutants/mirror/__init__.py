"""Mutants of the mirror (docs/internals/mirror.md)."""
