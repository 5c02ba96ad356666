"""Checks of an argument's exact types, made before any annotated code touches it.

Compiled code converts True to an int where an annotation says so, and raises TypeError where interpreted code goes on.
A malevolent client's argument must have the same effect at every replica, compiled or not.  So each method declares the
shapes of its argument, and is called with no others.
"""

from collections.abc import Iterable
from itertools import product
from typing import Any, Final

Shapes = frozenset[object]
"""Each a type, or the tuple of the types of a tuple's fields."""

Nothing: Final = type(None)


def one_of(*types: type) -> Shapes:
    """A value of one of these types."""
    return frozenset(types)


def fields(*types: type | tuple[type, ...]) -> Shapes:
    """A tuple of so many fields, each of a type or of one of several; what is in tuples inside is not looked at."""
    choices: list[Iterable[type]] = [kind if isinstance(kind, tuple) else (kind,) for kind in types]
    return frozenset(product(*choices))


def shape_of(value: Any) -> object:
    """The type of a value, or for a tuple the types of its fields."""
    kind: object = type(value)
    if kind is not tuple:
        return kind
    fields_of: tuple[Any, ...] = value
    return tuple([type(field) for field in fields_of])


NO_ARGUMENT: Final = one_of(Nothing)
PAIR: Final = fields(int, int)
