"""Migrate rows and log from the first released storage format, ``qunfs 3``.

In that format, histories could be long, and each COPY had its own version under its own timestamp.  Now a history has
only a base, the newest record that is not a barrier, and the newest barrier, and a COPY that renews a version refers to
it as ``src``.  Migration therefore cuts histories down to these three records.  If no version is stored under ``src``,
it adds one as an unchanged child of the COPY's version, which has the same state.

Migration is deterministic, and nothing is written until the store has read everything.  An interrupted migration simply
starts over.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Final

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import LT_BYTES, Candidate, Kind, ReplicaHistory, parse_candidate_untrusted
from qunfs.protocol.store.call_log import KEPT, Call, calls_in, packed
from qunfs.protocol.store.interface import Rows, patched
from qunfs.protocol.store.version_tree import pack_record

RELEASED_FORMAT: Final = b"qunfs 3 "
_COUNT: Final = struct.Struct(">H")
_TWO: Final = _COUNT.pack(2)
_METHOD_BYTES: Final = 2 + LT_BYTES
"""Length of the start of a METHOD record: its kind, its number of objects, and its timestamp."""
_CONDITION_BYTES: Final = 8 + LT_BYTES
"""Length of what follows for each object: its id, and the version that the update is conditioned on."""
_ALL_KEPT: Final = KEPT.pack(0xFFFFFFFF)
"""Log record header that disables pruning during replay.

Versions in a long history were never pruned, and the log may build on them.  The next update prunes them.
"""


class ReleasedRows:
    """A wrapper that presents ``qunfs 3`` rows in the current format.  The first ``apply`` writes the conversion."""

    def __init__(self, rows: Rows, mark_key: bytes, mark: bytes) -> None:
        self._rows = rows
        self._converted = {mark_key: mark}
        for key, header in rows.scan(b"o", b"p"):
            if not _needs_no_conversion(header):
                self._convert(key, header)
        self._keys = sorted(self._converted)

    def _convert(self, key: bytes, header: bytes) -> None:
        """Convert an object's header, and add the versions that its shortened history needs."""
        try:
            history = _shortened(header[LT_BYTES:])
        except MalformedMessage, struct.error:
            return  # The header is damaged.  The store reports that when it loads the object.
        if history.wire != header[LT_BYTES:]:
            self._converted[key] = header[:LT_BYTES] + history.wire
        for name, record in _stand_ins(history):
            version = b"v" + key[1:] + name
            if name != header[:LT_BYTES] and self._rows.get(version) is None:
                self._converted[version] = record

    def get(self, key: bytes) -> bytes | None:
        value = self._converted.get(key)
        return self._rows.get(key) if value is None else value

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        keys = self._keys
        there = keys[bisect_left(keys, start) : len(keys) if stop is None else bisect_left(keys, stop)]
        return patched(self._rows.scan(start, stop), 0, [(key, self._converted[key]) for key in there])

    def append(self, record: bytes, waiting: int) -> bool:  # noqa: ARG002 - New records would look like old ones.
        return False

    def has_space(self, size: int) -> bool:
        return self._rows.has_space(size)

    def apply(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        self._rows.apply([*{**self._converted, **dict(rows)}.items()])

    def recovered(self) -> Sequence[bytes]:
        return [_converted_record(record) for record in self._rows.recovered()]


def _needs_no_conversion(header: bytes) -> bool:
    """Return whether a header's history is just one update on top of another, and so needs no conversion.

    Nearly all histories are like that.
    """
    at = LT_BYTES + _COUNT.size
    if header[LT_BYTES:at] != _TWO:
        return False
    for _ in range(2):
        if len(header) < at + 2 or header[at] > Kind.METHOD:
            return False
        at += _METHOD_BYTES + header[at + 1] * _CONDITION_BYTES
    return at == len(header)


def _converted_record(record: bytes) -> bytes:
    """Convert a log record: add the header, shorten each history, and add the versions that the history then needs."""
    parts = [_ALL_KEPT]
    for call in calls_in(record):
        if call.lt:
            parts.append(packed(call))
            continue
        history = _shortened(call.entry)
        parts += [packed(Call(call.obj, name, version)) for name, version in _stand_ins(history)]
        parts.append(packed(Call(call.obj, b"", history.wire)))
    return b"".join(parts)


def _shortened(wire: bytes) -> ReplicaHistory:
    """Parse a history of any length, and keep only its first and last version and its newest barrier.

    Raises MalformedMessage or struct.error.
    """
    at = _COUNT.size
    base = None
    head = None
    barrier = None
    for _ in range(_COUNT.unpack_from(wire)[0]):
        record, at = parse_candidate_untrusted(wire, at)
        if record.kind is Kind.BARRIER:
            barrier = record
        else:
            base = base or record
            head = record
    if base is None or head is None or at != len(wire):
        raise MalformedMessage("malformed stored history")
    records = [base] if head is base else [base, head]
    if barrier is not None and barrier.lt > base.lt:
        records.append(barrier)
    return ReplicaHistory(sorted(records, key=_by_time))


def _by_time(record: Candidate) -> tuple[int, int, int, bytes]:
    return record.lt


def _stand_ins(history: ReplicaHistory) -> Iterator[tuple[bytes, bytes]]:
    """Yield (timestamp, version record) for each version that a COPY in the history repeats.

    The old format stored that state under the COPY's timestamp, so the record is an unchanged child of that version.
    """
    for record in {history.base: None, history.head: None}:
        if not record.starts_segment:
            yield record.packed_src, pack_record(record.packed_lt, b"", [])
