"""The duplicate cache: what makes an update run at most once (docs/internals/protocol.md, "Exactly once").

It lies in the state of the update's home object, so only updates change it, and all replicas change it alike.

==========================  ==========================================================================
NUL ``d`` client session    an *entry*: sequence number, stamp and answer of the session's last update
NUL ``h`` client lasting    a *horizon*: the latest stamp among the entries that were dropped
==========================  ==========================================================================

An entry's *stamp* is no earlier than ``since``, which is the same in all attempts at its update.  So an update without
an entry has not run if its ``since`` lies beyond the horizon.  That holds whatever any clock says: clocks only decide
when entries go.
"""

import struct
from itertools import islice
from typing import Final

from qunfs.protocol.model.operation import SESSION_BYTES, Code, ObjectView, Operation

KEPT_US: Final = 3600 * 1_000_000
"""Far longer than the 20 minutes by which two admitted clocks can differ."""
LASTING_US: Final = 30 * 24 * KEPT_US
"""For a chain in the journal of a mount that was killed."""
SWEEP_US: Final = 600 * 1_000_000
"""How often a session looks for what is old in its home."""
CLIENT_BYTES_MAX: Final = 64 * 1024
"""For the entries of one client, of either kind, beyond the few that ``Limits.sessions_per_client`` grants it."""
ENTRY_BYTES_MIN: Final = 256
"""What an entry counts for at least."""
SWEPT_MAX: Final = 512
"""Entries that one update looks at."""

_ENTRIES: Final = b"\x00d"
_AFTER_ENTRIES: Final = b"\x00e"
_HORIZONS: Final = b"\x00h"
_CLIENT: Final = struct.Struct(">I")
_CLIENT_END: Final = len(_ENTRIES) + _CLIENT.size
_AFTER_ALL_SESSIONS: Final = b"\xff" * (SESSION_BYTES + 1)
_HEAD: Final = struct.Struct(">Qq")
"""The sequence number, and the complement of twice the stamp in µs, plus one if the entry is lasting.  In an entry of
storage format 4 or earlier the second is a logical time, which is not negative."""
_HEAD_BYTES: Final = _HEAD.size
_STAMP: Final = struct.Struct(">Q")
_UNSTAMPED: Final = -1
_head_of: Final = _HEAD.unpack_from
_pack_head: Final = _HEAD.pack
_pack_client: Final = _CLIENT.pack

_Rows = list[tuple[bytes, bytes]]


def key_of(client: int, session: bytes) -> bytes:
    """Each session of each client has its own entry."""
    return _ENTRIES + _pack_client(client) + session


def recall(home: ObjectView, key: bytes, entry: bytes | None, operation: Operation) -> tuple[Code, bytes] | None:
    """The outcome of an update that has run, is overtaken or may be forgotten; None for one that is new."""
    if entry is not None:
        last: int = _head_of(entry)[0]
        if last == operation.sequence:
            return Code.OK, entry[_HEAD_BYTES:]
        return (Code.STALE, b"") if last > operation.sequence else None
    horizon = _horizon(home, _horizon_key(key, operation.lasting))
    if operation.since // 1000 <= horizon:
        return Code.FORGOTTEN, _STAMP.pack((horizon + 1) * 1000)
    return None


def remember(
    home: ObjectView, key: bytes, entry: bytes | None, operation: Operation, answer: bytes, sessions: int
) -> bool:
    """Keep the answer of an update in place of ``entry``; whether it was time to sweep, as it mostly is not."""
    stamp = max(operation.since, operation.client_time) // 1000
    sweeps = entry is None or _stamp_of(entry) // SWEEP_US != stamp // SWEEP_US
    is_crowded = not sweeps or _sweep(home, key, operation.client_time // 1000) >= sessions
    if is_crowded and (entry is None or _HEAD_BYTES + len(answer) > max(len(entry), ENTRY_BYTES_MIN)):
        _make_room(home, key, operation.lasting, sessions)
    home.put(key, _entry(operation.sequence, stamp, operation.lasting, answer))
    return sweeps


def outdated_bytes(home: ObjectView, now_ns: int) -> int:
    """The size of the entries that an update at this time would drop, or stamp to be dropped later."""
    now = now_ns // 1000
    rows = home.scan(_ENTRIES, _AFTER_ENTRIES)
    return sum([len(key) + len(entry) for key, entry in rows if _stamp_of(entry) == _UNSTAMPED or _is_old(entry, now)])


def _entry(sequence: int, stamp: int, lasting: bool, answer: bytes) -> bytes:
    return _pack_head(sequence, ~(stamp * 2 + int(lasting))) + answer


def _stamp_of(entry: bytes) -> int:
    word: int = _head_of(entry)[1]
    return ~word // 2 if word < 0 else _UNSTAMPED


def _is_lasting(entry: bytes) -> bool:
    """An unstamped entry does not say; it is if its answer is a chain's: a small count and a digest of 16 bytes."""
    word: int = _head_of(entry)[1]
    if word < 0:
        return ~word % 2 == 1
    return entry.startswith(b"\x93", _HEAD_BYTES) and entry.startswith(b"\xc4\x10", _HEAD_BYTES + 2)


def _is_old(entry: bytes, now: int) -> bool:
    return _stamp_of(entry) + (LASTING_US if _is_lasting(entry) else KEPT_US) < now


def _horizon_key(key: bytes, lasting: bool) -> bytes:
    return _HORIZONS + key[len(_ENTRIES) : _CLIENT_END] + (b"\x01" if lasting else b"\x00")


def _horizon(home: ObjectView, horizon_key: bytes) -> int:
    row = home.get(horizon_key)
    stamp: int = -1 if row is None else _STAMP.unpack(row)[0]
    return stamp


def _drop(home: ObjectView, key: bytes, entry: bytes) -> None:
    horizon_key = _horizon_key(key, _is_lasting(entry))
    home.put(horizon_key, _STAMP.pack(max(_stamp_of(entry), _horizon(home, horizon_key))))
    home.delete(key)


def _sweep(home: ObjectView, own: bytes, now: int) -> int:
    """Drop the old entries of all clients; how many were looked at."""
    rows: _Rows = list(islice(home.scan(_ENTRIES, _AFTER_ENTRIES), SWEPT_MAX))
    if len(rows) == SWEPT_MAX:  # each session takes those that follow its own, so that all get their turn
        rows = [*islice(home.scan(own, _AFTER_ENTRIES), SWEPT_MAX), *[row for row in rows if row[0] < own]][:SWEPT_MAX]
    for key, entry in rows:
        if _stamp_of(entry) == _UNSTAMPED:
            home.put(key, _entry(_head_of(entry)[0], now, _is_lasting(entry), entry[_HEAD_BYTES:]))
        elif key != own and _is_old(entry, now):
            _drop(home, key, entry)
    return len(rows)


def _make_room(home: ObjectView, own: bytes, lasting: bool, sessions: int) -> None:
    """Drop the least recent sessions of one client so that a new or longer entry fits; other clients are untouched."""
    size, others = 0, [row for row in _newest_first(home, own[:_CLIENT_END], lasting) if row[0] != own]
    for newer, (key, entry) in enumerate(others, start=1):
        size += max(len(entry), ENTRY_BYTES_MIN)
        if newer >= sessions and size >= CLIENT_BYTES_MAX:
            _drop(home, key, entry)


def _newest_first(home: ObjectView, prefix: bytes, lasting: bool) -> _Rows:
    rows = home.scan(prefix, prefix + _AFTER_ALL_SESSIONS)
    stamped = [(_stamp_of(entry), key, entry) for key, entry in rows if _is_lasting(entry) == lasting]
    return [(key, entry) for stamp, key, entry in sorted(stamped, reverse=True) if stamp != _UNSTAMPED]
