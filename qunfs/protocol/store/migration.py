"""Takes over what the first format in use has stored: rows and log marked ``qunfs 3``.

Histories could be long then, and each COPY had a version of its own, under its own timestamp.  Now a history is a base,
the newest record that is no barrier, and the newest barrier; and what a COPY renews stands for the version ``src``.  So
histories are cut down to these three, and where ``src`` is not held under its name the copy's version, which has the
same content, gets a child without changes by that name.

The same rows and log always become the same, and nothing is written before the store has taken in all of it: whoever is
stopped on the way begins anew.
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
_CONDITION_BYTES: Final = 8 + LT_BYTES
_ALL_KEPT: Final = KEPT.pack(0xFFFFFFFF)
"""What was in a long history was never collected, and the log may build on it: the next update collects it."""


class ReleasedRows:
    """Rows as the present version would have left them; the first ``apply`` writes all that differs."""

    def __init__(self, rows: Rows, mark_key: bytes, mark: bytes) -> None:
        self._rows = rows
        self._converted = {mark_key: mark}
        for key, header in rows.scan(b"o", b"p"):
            if not _is_usual(header):
                self._convert(key, header)
        self._keys = sorted(self._converted)

    def _convert(self, key: bytes, header: bytes) -> None:
        try:
            history = _shortened(header[LT_BYTES:])
        except (MalformedMessage, struct.error):
            return  # damaged, which is for the store to say when it needs the object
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

    def append(self, record: bytes, waiting: int) -> bool:  # noqa: ARG002 - it would not be told from the old ones
        return False

    def has_room(self, size: int) -> bool:
        return self._rows.has_room(size)

    def apply(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        self._rows.apply([*{**self._converted, **dict(rows)}.items()])

    def recovered(self) -> Sequence[bytes]:
        return [_converted_record(record) for record in self._rows.recovered()]


def _is_usual(header: bytes) -> bool:
    """Whether a history is nothing but a METHOD on what is established, as nearly all are: it stays as it is."""
    at = LT_BYTES + _COUNT.size
    if header[LT_BYTES:at] != _TWO:
        return False
    for _ in range(2):
        if len(header) < at + 2 or header[at] > Kind.METHOD:
            return False
        at += _METHOD_BYTES + header[at + 1] * _CONDITION_BYTES
    return at == len(header)


def _converted_record(record: bytes) -> bytes:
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
    """What a stored history of any length comes to.  Raises MalformedMessage and struct.error."""
    at = _COUNT.size
    base, head, barrier = None, None, None
    for _ in range(_COUNT.unpack_from(wire)[0]):
        record, at = parse_candidate_untrusted(wire, at)
        if record.kind is Kind.BARRIER:
            barrier = record
        else:
            base, head = base or record, record
    if base is None or head is None or at != len(wire):
        raise MalformedMessage("no whole history")
    records = [base] if head is base else [base, head]
    if barrier is not None and barrier.lt > base.lt:
        records.append(barrier)
    return ReplicaHistory(sorted(records, key=_by_time))


def _by_time(record: Candidate) -> tuple[int, int, int, bytes]:
    return record.lt


def _stand_ins(history: ReplicaHistory) -> Iterator[tuple[bytes, bytes]]:
    """The versions that a history stands for by another name than their copy's: name and record."""
    for record in {history.base: None, history.head: None}:
        if not record.starts_segment:
            yield record.packed_src, pack_record(record.packed_lt, b"", [])
