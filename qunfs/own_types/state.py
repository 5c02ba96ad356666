"""An object's rows as the mapping that a method gets."""

from collections.abc import Iterator, MutableMapping
from typing import Any, Final

from qunfs.own_types.values import encoded, packed, unpacked
from qunfs.protocol.model.errors import StorageError, VersionMissing
from qunfs.protocol.model.operation import ObjectView

_ROWS: Final = b"S"
"""Before each key.  So a method reaches no row of the protocol, and writes none that looks like the file system's."""
_AFTER_ROWS: Final = b"T"
_CHANGED_BYTES_MAX: Final = 256 * 1024
"""A version keeps old and new values, and travels to other replicas in chunks of this size."""
_ABSENT: Final = object()


class RowState(MutableMapping[str, Any]):
    """Keeps what it hands out, so that a change inside a list or a dict counts.  It never writes to its view."""

    def __init__(self, view: ObjectView) -> None:
        self._view = view
        self._values: dict[bytes, Any] = {}
        self.failure: Exception | None = None
        """What the store has raised.  That is for the replica to handle, even if the method has caught it."""

    def __getitem__(self, key: str) -> Any:
        row = _row(key)
        if row not in self._values:
            stored = self._stored(row)
            self._values[row] = _ABSENT if stored is None else unpacked(stored)
        if self._values[row] is _ABSENT:
            raise KeyError(key)
        return self._values[row]

    def __setitem__(self, key: str, value: Any) -> None:
        self._values[_row(key)] = value

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self._values[_row(key)] = _ABSENT

    def __iter__(self) -> Iterator[str]:
        try:
            rows = {row for row, _ in self._view.scan(_ROWS, _AFTER_ROWS)}
        except (StorageError, VersionMissing) as error:
            self.failure = error
            raise
        present = [row for row in rows | self._values.keys() if self._values.get(row) is not _ABSENT]
        return iter([row.removeprefix(_ROWS).decode() for row in sorted(present)])

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def clear(self) -> None:
        """The inherited one lists all keys again for each key."""
        self._values.update(dict.fromkeys(map(_row, self), _ABSENT))

    def changes(self) -> list[tuple[bytes, bytes | None]]:
        """The rows that differ now, in order; None for one that goes.  Raises TypeError or ValueError."""
        changes, size = [], 0
        for row in sorted(self._values):
            value, old = self._values[row], self._stored(row)
            new = None if value is _ABSENT else packed(value, f"state[{row.removeprefix(_ROWS).decode()!r}]")
            if new != old:
                changes.append((row, new))
                size += len(row) + len(old or b"") + len(new or b"")
        if size > _CHANGED_BYTES_MAX:
            raise ValueError(f"it changes {size:,} bytes, and the limit is {_CHANGED_BYTES_MAX:,}: use several calls")
        return changes

    def _stored(self, row: bytes) -> bytes | None:
        try:
            return self._view.get(row)
        except (StorageError, VersionMissing) as error:
            self.failure = error
            raise


def _row(key: str) -> bytes:
    return _ROWS + encoded(key, "a key of the state")
