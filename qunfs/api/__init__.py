"""The parts of ``import qunfs`` that no other package has (docs/reference/api.md)."""
