"""The duplicate-request cache, which makes an update run at most once (docs/internals/protocol.md, "Exactly once").

The cache is stored in the update's session object (its ``home``).  So only updates change it, and every replica changes
it in the same way.  It has two kinds of rows:

    NUL "d" client session    an entry: sequence number, timestamp and answer of the session's last update
    NUL "h" client lasting    a horizon: the latest timestamp of any evicted entry

An update's ``since`` is the time of its first attempt.  A *lasting* entry is kept for 30 days instead of an hour.

An entry's timestamp is never earlier than the update's ``since``, which is the same in every retry.  So an update that
has no entry has not run if its ``since`` is later than the horizon.  This holds however wrong the clocks are, because
clocks only decide when entries are evicted.

Clocks that were ahead for longer than an entry is kept leave a horizon in the future.  Once they are corrected, an
update can then fail although it has not run.  That needs lost messages or a liar, a mount that has not updated the
object for an hour, and another client that has changed the object since the mount last read it.
"""

import struct
from itertools import islice
from typing import Final

from qunfs.protocol.model.limits import is_misdated
from qunfs.protocol.model.methods import ObjectView
from qunfs.protocol.model.operation import SESSION_BYTES, Code, Operation
from qunfs.protocol.model.protocol_numbers import protocol_of

KEPT_US: Final = 3600 * 1_000_000
"""Lifetime of an ordinary entry in the duplicate-request cache.

It is far longer than the 20 minutes by which the clocks of two admitted clients can differ.
"""
LASTING_US: Final = 30 * 24 * KEPT_US
"""Lifetime of a lasting entry, which covers write-back updates that are resent from a killed mount's journal."""
SWEEP_US: Final = 600 * 1_000_000
"""Interval at which a client's updates also evict expired entries from the duplicate-request cache they use."""
CLIENT_BYTES_MAX: Final = 64 * 1024
"""Size limit of one client's entries of each kind (ordinary or lasting).

A client always keeps ``Limits.sessions_per_client`` entries, whatever their size.
"""
ENTRY_BYTES_MIN: Final = 256
"""Minimum size that an entry is charged against that limit."""
SWEPT_MAX: Final = 512
"""Maximum number of entries that one update checks for expiry."""

ENTRIES: Final = b"\x00d"
AFTER_ENTRIES: Final = b"\x00e"
HORIZONS: Final = b"\x00h"
_CLIENT: Final = struct.Struct(">I")
_CLIENT_END: Final = len(ENTRIES) + _CLIENT.size
_AFTER_ALL_SESSIONS: Final = b"\xff" * (SESSION_BYTES + 1)
_HEAD: Final = struct.Struct(">Qq")
"""Entry header: the sequence number, then ``~(2 * timestamp_us + lasting)``.

In an entry without a timestamp, the second field is a logical time, which is never negative.
"""
_HEAD_BYTES: Final = _HEAD.size
STAMP: Final = struct.Struct(">Q")
_UNSTAMPED: Final = -1
_head_of: Final = _HEAD.unpack_from
_pack_head: Final = _HEAD.pack
_pack_client: Final = _CLIENT.pack

_Rows = list[tuple[bytes, bytes]]


def key_of(client: int, session: bytes) -> bytes:
    """Return the row key of the cache entry for a client's session."""
    return ENTRIES + _pack_client(client) + session


def stored_answer(home: ObjectView, key: bytes, entry: bytes | None, operation: Operation) -> tuple[Code, bytes] | None:
    """Look up an update in the cache, and return its result code and answer, or None if it is new.

    The code is OK if the update has already run, STALE if a later one of its session has, and FORGOTTEN if its entry
    may have been evicted.
    """
    if entry is not None:
        last: int = _head_of(entry)[0]
        if last == operation.sequence:
            return Code.OK, entry[_HEAD_BYTES:]
        return (Code.STALE, b"") if last > operation.sequence else None
    earliest = earliest_since(home, key, operation.lasting)
    return (Code.FORGOTTEN, STAMP.pack(earliest)) if operation.since < earliest else None


def earliest_since(home: ObjectView, key: bytes, lasting: bool) -> int:
    """Return the lowest ``since`` with which an update counts as new, if its session has no entry."""
    return (_horizon(home, _horizon_key(key, lasting)) + 1) * 1000


def remember(
    home: ObjectView, key: bytes, entry: bytes | None, operation: Operation, answer: bytes, sessions: int
) -> bool:
    """Cache an update's answer, replacing ``entry``.  Return whether expired entries were also swept, which is rare.

    ``sessions`` is the number of entries that a client may keep whatever their size.
    """
    stamp = max(operation.since, operation.client_time) // 1000
    sweeps = entry is None or stamp_of(entry) // SWEEP_US != stamp // SWEEP_US
    # A sweep counts the entries.  If there are few, the client cannot be over its limit.
    may_be_full = not sweeps or _sweep(home, key, operation.client_time // 1000) >= sessions
    if may_be_full and (entry is None or _HEAD_BYTES + len(answer) > max(len(entry), ENTRY_BYTES_MIN)):
        _make_space(home, key, operation, sessions)
    home.put(key, _entry(operation.sequence, stamp, operation.lasting, answer))
    return sweeps


def outdated_bytes(home: ObjectView, now_ns: int) -> int:
    """Return the total size of the cache entries that have expired by ``now_ns`` or have no timestamp yet."""
    now = now_ns // 1000
    rows = home.scan(ENTRIES, AFTER_ENTRIES)
    return sum([len(key) + len(entry) for key, entry in rows if stamp_of(entry) == _UNSTAMPED or _is_old(entry, now)])


def _entry(sequence: int, stamp: int, lasting: bool, answer: bytes) -> bytes:
    return _pack_head(sequence, ~(stamp * 2 + int(lasting))) + answer


def stamp_of(entry: bytes) -> int:
    """Return the stamp of a session's entry, or -1 if it has none."""
    word: int = _head_of(entry)[1]
    return ~word // 2 if word < 0 else _UNSTAMPED


def _is_lasting(entry: bytes) -> bool:
    """Return whether an entry has the long lifetime.

    An old-format entry has no flag for this.  It is lasting if its answer looks like that of a batch of write-back
    updates: a small count and a 16-byte digest.
    """
    word: int = _head_of(entry)[1]
    if word < 0:
        return ~word % 2 == 1
    return entry.startswith(b"\x93", _HEAD_BYTES) and entry.startswith(b"\xc4\x10", _HEAD_BYTES + 2)


def _is_old(entry: bytes, now: int) -> bool:
    return stamp_of(entry) + (LASTING_US if _is_lasting(entry) else KEPT_US) < now


def _horizon_key(key: bytes, lasting: bool) -> bytes:
    return HORIZONS + key[len(ENTRIES) : _CLIENT_END] + (b"\x01" if lasting else b"\x00")


def _horizon(home: ObjectView, horizon_key: bytes) -> int:
    row = home.get(horizon_key)
    stamp: int = -1 if row is None else STAMP.unpack(row)[0]
    return stamp


def _drop(home: ObjectView, key: bytes, entry: bytes) -> None:
    """Evict an entry, and raise its client's *horizon*: the latest timestamp of any evicted entry."""
    horizon_key = _horizon_key(key, _is_lasting(entry))
    home.put(horizon_key, STAMP.pack(max(stamp_of(entry), _horizon(home, horizon_key))))
    home.delete(key)


def _sweep(home: ObjectView, own: bytes, now: int) -> int:
    """Evict expired entries of all clients, timestamp old-format entries, and return how many were examined."""
    rows: _Rows = list(islice(home.scan(ENTRIES, AFTER_ENTRIES), SWEPT_MAX))
    if len(rows) == SWEPT_MAX:  # Each session starts at its own key, so that every entry is examined eventually.
        rows = [*islice(home.scan(own, AFTER_ENTRIES), SWEPT_MAX), *[row for row in rows if row[0] < own]][:SWEPT_MAX]
    for key, entry in rows:
        if stamp_of(entry) == _UNSTAMPED:
            home.put(key, _entry(_head_of(entry)[0], now, _is_lasting(entry), entry[_HEAD_BYTES:]))
        elif key != own and _is_old(entry, now):
            _drop(home, key, entry)
    return len(rows)


def _make_space(home: ObjectView, own: bytes, operation: Operation, sessions: int) -> None:
    """Evict one client's oldest sessions so that a new or longer entry fits.  Other clients are not affected."""
    size = 0
    others = [row for row in _newest_first(home, own[:_CLIENT_END], operation.lasting) if row[0] != own]
    future = len([row for row in others if is_misdated(stamp_of(row[1]) * 1000, operation.client_time)])
    # Entries with a timestamp in the future do not expire, and sort as the newest.  New sessions may get such
    # timestamps too, so these entries are evicted first only when they are the majority.
    # An update of a user-defined type has no protocol number that could select this rule.  All releases must agree on
    # its effect, so it evicts by age alone.
    if 2 * future > len(others) and protocol_of(operation.version):
        others = others[future:] + others[:future]
    for newer, (key, entry) in enumerate(others, start=1):
        size += max(len(entry), ENTRY_BYTES_MIN)
        if newer >= sessions and size >= CLIENT_BYTES_MAX:
            _drop(home, key, entry)


def _newest_first(home: ObjectView, prefix: bytes, lasting: bool) -> _Rows:
    rows = home.scan(prefix, prefix + _AFTER_ALL_SESSIONS)
    stamped = [(stamp_of(entry), key, entry) for key, entry in rows if _is_lasting(entry) == lasting]
    return [(key, entry) for stamp, key, entry in sorted(stamped, reverse=True) if stamp != _UNSTAMPED]
