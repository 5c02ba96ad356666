"""Byzantine quorum registers (Martin, Alvisi and Dahlin, *Small Byzantine Quorum Systems*, DSN 2002).

Pure, like :mod:`qunfs.protocol`: no I/O, no clock, no randomness.  ``variants`` has all that differs between the
protocols; docs/internals/registers.md derives it.  Programs use :func:`qunfs.open_registers`.
"""
