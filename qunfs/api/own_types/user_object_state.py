"""The dict-like view of an object's rows that a user-defined method gets as its state."""

from collections.abc import Iterator, MutableMapping, Sequence
from typing import Any, Final

from qunfs.api.own_types.values import encoded, packed, unpacked
from qunfs.protocol.model.errors import StorageError, VersionMissing
from qunfs.protocol.model.methods import ObjectView

_ROWS: Final = b"S"
"""Prefix of every key, so that a method can neither reach replication metadata nor imitate a file's rows."""
_AFTER_ROWS: Final = b"T"
"""The first key after all those with the prefix ``_ROWS``, at which a scan ends."""
_CHANGED_BYTES_MAX: Final = 256 * 1024
"""Maximum size of one update's changes.

The record of an update stores both old and new values, and is sent to other replicas in chunks of this size.
"""
_ABSENT = sentinel("_ABSENT")
"""Marker for a key that is deleted or was never stored.  None would not do, since it is a valid value."""

type Changes = list[tuple[bytes, bytes | None]]


class RowState(MutableMapping[str, Any]):
    """A mapping over an object's rows that buffers all changes and never writes to the view.

    It keeps the values that it returns, so that it also detects in-place changes to a list or a dict.
    """

    def __init__(self, view: ObjectView) -> None:
        self._view = view
        self._values: dict[bytes, Any] = {}
        self.failure: Exception | None = None
        """The storage error that occurred, if any.  The replica must handle it even if the user's method caught it."""
        self.changed_bytes = 0
        """The size of the keys, old values and new values that :meth:`changes` has found."""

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
        """Delete all keys in one pass.  The inherited method would list all keys again for each key."""
        self._values.update(dict.fromkeys(map(_row, self), _ABSENT))

    def changes(self) -> Changes:
        """Return the changed rows in key order, with None for a deleted row.

        Raise TypeError or ValueError if a value cannot be stored.
        """
        changes = []
        for row in sorted(self._values):
            value = self._values[row]
            old = self._stored(row)
            new = None
            if value is not _ABSENT:
                new = packed(value, f"state[{row.removeprefix(_ROWS).decode()!r}]")
            if new != old:
                changes.append((row, new))
                self.changed_bytes += len(row) + len(old or b"") + len(new or b"")
        return changes

    def _stored(self, row: bytes) -> bytes | None:
        try:
            return self._view.get(row)
        except (StorageError, VersionMissing) as error:
            self.failure = error
            raise


def changes_of(states: Sequence[RowState]) -> list[Changes]:
    """Return the changes of each object.  Raise TypeError or ValueError if they cannot be stored in one update."""
    changes = [state.changes() for state in states]
    size = sum(state.changed_bytes for state in states)
    if size > _CHANGED_BYTES_MAX:
        raise ValueError(f"it changes {size:,} bytes, and the limit is {_CHANGED_BYTES_MAX:,}: use several calls")
    return changes


def _row(key: str) -> bytes:
    return _ROWS + encoded(key, "a key of the state")
