"""A dictionary of limited size.  It lies below all packages, because the protocol uses it too."""

from collections import OrderedDict


class BoundedDict[K, V](OrderedDict[K, V]):
    """An ordered dictionary in which :meth:`put` keeps at most ``capacity`` entries.

    All other operations are inherited, so that a lookup runs no Python code.
    """

    def __init__(self, capacity: int = 16_384) -> None:
        super().__init__()
        self._capacity = capacity

    def put(self, key: K, value: V) -> None:
        """Store a value as the newest entry, and evict the oldest if there are too many."""
        self[key] = value
        self.move_to_end(key)
        if len(self) > self._capacity:
            self.popitem(False)
