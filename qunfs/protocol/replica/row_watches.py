"""Tell a client when a row that it waits for is written, so that it need not poll.

The notice is only a hint to query the object.  So it needs no agreement, and may be lost.
"""

from collections.abc import Iterable
from typing import Final

from qunfs.bounded_dict import BoundedDict

WATCHES_MAX: Final = 65_536
"""Maximum number of watches.

A watch can be added only for a stored row, but it may outlive that row, so the rows alone do not bound the number.
"""


class RowWatches[RequestT]:
    """The unanswered Watch requests at one replica, at most one for each row."""

    def __init__(self) -> None:
        self.rows: Final[BoundedDict[tuple[int, bytes], RequestT]] = BoundedDict(WATCHES_MAX)
        self.due: Final[list[RequestT]] = []
        """The requests that are to be answered.  The replica drains this list."""

    def add(self, obj: int, key: bytes, request: RequestT) -> None:
        """Hold a request until a row is written.  Without a key, it is due at once."""
        if not key:
            self.due.append(request)
            return
        self.rows.put((obj, key), request)

    def written(self, obj: int, keys: Iterable[bytes]) -> None:
        """Make the requests for these rows due."""
        for key in keys:
            if (obj, key) in self.rows:
                self.due.append(self.rows.pop((obj, key)))
