"""Mutants of salvage (docs/internals/salvage.md)."""
