"""A cache of the object id that each name last referred to, used as a hint for removals.

With a hint, a removal needs no lookup.  In a busy directory a lookup would wait for other updates and prevent them from
being batched.  The replicas verify the hint, so a stale one costs only a retry.

An update also needs its objects' histories with MACs, which listings omit to stay cheap.  So the first REMOVE after a
READDIRPLUS fetches them for the objects of that page that have the same preferred quorum.  Their removals then take one
round trip each.  This is tried once, and only briefly, since one of those objects may be damaged, or delegated to a
dead mount.
"""

from typing import Final

from qunfs.bounded_dict import BoundedDict

_NAMES_KEPT: Final = 16_384


class NameHints:
    """Map from (directory, name) to object id, for names that clients recently looked up, listed or created."""

    def __init__(self) -> None:
        self._bound: BoundedDict[tuple[int, bytes], int] = BoundedDict(_NAMES_KEPT)
        self._pages: BoundedDict[int, list[int]] = BoundedDict(_NAMES_KEPT)
        """Map from each listed object to all the objects on the same page of the directory listing."""

    def saw(self, directory: int, name: bytes, obj: int) -> None:
        self._bound.put((directory, name), obj)

    def of(self, directory: int, name: bytes) -> int | None:
        return self._bound.get((directory, name))

    def listed(self, page: list[int]) -> None:
        """Record the objects on one page of a listing."""
        for obj in page:
            self._pages.put(obj, page)

    def unlist(self, objects: list[int]) -> None:
        """Forget the pages on which objects were listed."""
        for obj in objects:
            self._pages.put(obj, [])

    def listed_with(self, obj: int) -> list[int]:
        """Return the objects that were last listed on one page with ``obj``, which ``rm -r`` removes next."""
        return [other for other in self._pages.get(obj) or () if other != obj]
