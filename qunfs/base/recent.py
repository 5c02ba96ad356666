"""Tables that keep only their latest entries."""

from collections import OrderedDict
from typing import Final, TypeVar

K = TypeVar("K")
V = TypeVar("V")

VALUES_MAX: Final = 16_384


def remember(values: OrderedDict[K, V], key: K, value: V, values_max: int = VALUES_MAX) -> None:
    """Keep a value, and forget the oldest if there are too many."""
    values[key] = value
    values.move_to_end(key)
    if len(values) > values_max:
        values.popitem(last=False)
