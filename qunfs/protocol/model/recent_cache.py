"""A cache for the compiled code that runs for each request.  Everything else uses ``BoundedDict``.

A store in its two plain dictionaries is several times faster than one in an OrderedDict.
"""


class RecentCache[K, V]:
    """A cache of the last ``kept`` entries that were put, and at most as many older ones.  Values must not be None."""

    __slots__ = ("_kept", "_new", "_old")

    def __init__(self, kept: int) -> None:
        self._kept = kept
        self._new: dict[K, V] = {}
        self._old: dict[K, V] = {}

    def __len__(self) -> int:
        return len(self._new) + len(self._old)

    def get(self, key: K) -> V | None:
        """Return the value last put for a key, or None if there is none or it has been evicted."""
        found = self._new.get(key)
        return self._old.get(key) if found is None else found

    def put(self, key: K, value: V) -> None:
        """Store a value, evicting the older dictionary if the newer one is full."""
        if len(self._new) >= self._kept:
            self._old = self._new
            self._new = {}
        self._new[key] = value

    def clear(self) -> None:
        self._new = {}
        self._old = {}
