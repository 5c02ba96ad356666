"""What names were last seen to be bound to.

With that, a removal needs no lookup, which in a busy directory would wait for other updates and keep them from forming
a group.  The replicas check the hint, so an outdated one costs only another attempt.
"""

from typing import Final

from qunfs.protocol.model.recent_cache import Recent

_NAMES_KEPT: Final = 16_384


class Hints:
    """Of the names that clients have looked up, listed or made lately."""

    def __init__(self) -> None:
        self._bound: Recent[tuple[int, bytes], int] = Recent(_NAMES_KEPT)

    def saw(self, directory: int, name: bytes, obj: int) -> None:
        self._bound.put((directory, name), obj)

    def of(self, directory: int, name: bytes) -> int | None:
        return self._bound.get((directory, name))
