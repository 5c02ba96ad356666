"""Size-limited dictionaries that evict their oldest entry."""

from collections import OrderedDict
from typing import Final, TypeVar

K = TypeVar("K")
V = TypeVar("V")

VALUES_MAX: Final = 16_384


def remember(values: OrderedDict[K, V], key: K, value: V, values_max: int = VALUES_MAX) -> None:
    """Store a value as the newest entry, and evict the oldest if there are more than ``values_max``."""
    values[key] = value
    values.move_to_end(key)
    if len(values) > values_max:
        values.popitem(last=False)
