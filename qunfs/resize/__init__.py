"""A resize copies objects and blocks to a new set of servers (docs/internals/resize.md)."""
