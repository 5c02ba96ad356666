"""Convert the rows and the log records of a replica's objects from the formats 3, 4 and 5, in memory.

Format 5 differs from the present one only in its mark.  Format 4 had no limit on the bytes of old versions, so its log
may build on versions that a replay would now prune.

In format 3, histories could also be long, and each COPY had its own version under its own timestamp.  Now a history has
only a base, the newest record that is not a barrier, and the newest barrier, and a COPY that renews a version refers to
it as ``src``.  So histories are cut down to these three records.  If no version is stored under ``src``, one is added
as an unchanged child of the COPY's version, which has the same state.
"""

import struct
from collections.abc import Iterator
from typing import Final

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import LT_BYTES, Kind, ReplicaHistory, parse_candidate_untrusted
from qunfs.protocol.store.call_log import KEPT, Call, calls_in, packed
from qunfs.protocol.store.interface import Rows, end_of
from qunfs.protocol.store.layout import HEADER, META, RECORDS
from qunfs.protocol.store.object_cache import CACHED_VERSIONS, Genesis
from qunfs.protocol.store.version_tree import pack_record
from qunfs.protocol.store.versions import FORMAT, VersionStore
from qunfs.server.read_only import ReadOnlyRows

_FORMAT_3: Final = b"qunfs 3 "
_FORMAT_4: Final = b"qunfs 4 "
OLDER_FORMATS: Final = (_FORMAT_3, _FORMAT_4, b"qunfs 5 ")
_COUNT: Final = struct.Struct(">H")
_ALL_KEPT: Final = KEPT.pack(0xFFFFFFFF)
"""Log record header that disables pruning during replay.  The next update of each object prunes it."""


def recovered_store(rows: ReadOnlyRows, genesis: Genesis, cached_versions: int = CACHED_VERSIONS) -> VersionStore:
    """Return the store in rows of any format, with its log replayed.  Raises StorageError."""
    mark = rows.get(META) or b""
    if mark.startswith(_FORMAT_3):
        rows.apply(list(_converted_rows(rows)))
        rows.records = [_converted_record(record) for record in rows.recovered()]
    elif mark.startswith(_FORMAT_4):
        rows.records = [_ALL_KEPT + record[KEPT.size :] for record in rows.recovered()]
    if mark.startswith(OLDER_FORMATS):
        rows.apply([(META, FORMAT + mark[len(FORMAT) :])])
    return VersionStore(rows, genesis, cached_versions=cached_versions)


def _converted_rows(rows: Rows) -> Iterator[tuple[bytes, bytes]]:
    """Yield the headers whose histories are shortened, and the versions that those histories need."""
    for key, header in rows.scan(HEADER, end_of(HEADER)):
        try:
            history = _shortened(header[LT_BYTES:])
        except MalformedMessage, struct.error:
            continue  # The header is damaged.  The store reports that when it loads the object.
        if history.wire != header[LT_BYTES:]:
            yield key, header[:LT_BYTES] + history.wire
        for name, record in _stand_ins(history):
            version = RECORDS + key[1:] + name
            if name != header[:LT_BYTES] and rows.get(version) is None:
                yield version, record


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
    return ReplicaHistory(sorted(records, key=lambda record: record.lt))


def _stand_ins(history: ReplicaHistory) -> Iterator[tuple[bytes, bytes]]:
    """Yield (timestamp, version record) for each version that a COPY in the history repeats.

    The old format stored that state under the COPY's timestamp, so the record is an unchanged child of that version.
    """
    for record in {history.base: None, history.head: None}:
        if not record.starts_segment:
            yield record.packed_src, pack_record(record.packed_lt, b"", [])
