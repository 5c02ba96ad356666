"""Exact type checks of a method's argument, made before any annotated code uses it.

The *shape* of a value is its type or, for a tuple, the types of its fields.  Each method declares the shapes that it
accepts, and is never called with any other.

The reason is that a Byzantine client's argument must have the same effect at every replica, compiled or not.  Compiled
code converts True to an int where an annotation says so, and raises TypeError where interpreted code continues.
"""

from collections.abc import Iterable
from itertools import product
from typing import Any, Final

Shapes = frozenset[object]
"""A set of accepted argument shapes.  Each is a type, or a tuple with the type of each field."""

Nothing: Final = type(None)


def one_of(*types: type) -> Shapes:
    """Return the argument shapes (type signatures) that accept a value of any of the given types."""
    return frozenset(types)


def fields(*types: type | tuple[type, ...]) -> Shapes:
    """Return the shapes that accept a tuple with one field for each of ``types``.

    A field given as a tuple of types may have any of them.  The contents of nested tuples are not checked.
    """
    choices: list[Iterable[type]] = [kind if isinstance(kind, tuple) else (kind,) for kind in types]
    return frozenset(product(*choices))


def shape_of(value: Any) -> object:
    """Return the type of a value or, for a tuple, the types of its fields."""
    kind: object = type(value)
    if kind is not tuple:
        return kind
    fields_of: tuple[Any, ...] = value
    return tuple([type(field) for field in fields_of])


NO_ARGUMENT: Final = one_of(Nothing)
PAIR: Final = fields(int, int)
