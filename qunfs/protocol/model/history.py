"""Logical timestamps, records and replica histories: the values on which replicas agree (Figure 3, lines 103-107).

There is no leader and no log of operations.  Instead, each replica keeps a short *history* of each object: the
*records* (``Candidate``, in the paper's word) of the requests that it last accepted on it.  A client collects the
histories of a quorum, and works out from them what may happen next (:mod:`.classify`).  A record is *established* once
all correct servers of some quorum have accepted it.  From then on its effect is permanent.  A record that only a few
servers have may still be completed, or be discarded.

    kind      what it does                            the version that it stands for
    ZERO      starts every history; written ⟨0⟩       the empty object
    METHOD    runs an update                          a new one, named by the record's own timestamp
    BARRIER   stops older updates from completing     none
    COPY      carries a version past a barrier        that of the copied record (a new one, if that is ⟨0⟩)

A version can thus have several records: the one that created it, and later COPYs, which *renew* it.  So a record has
two timestamps.  ``lt`` orders the records in a history, and ``src`` names and orders the versions.  If each COPY made a
new version, as in the paper, servers with different copies of the same state would not count as holding the same thing,
and a late copy of an old version could displace a newer one.  All records of a version have the same ``segment``.

An operation on several objects puts one and the same record into the history of each, and records are compared as a
whole.  With a record for each object, a repair could complete half of an operation, and a lying server could combine
halves of different ones.

A history is never empty, is strictly ordered by ``lt``, and has at most three records:

* the *base*, which comes first, and whose version is known to be established;
* the *head*, which is the last METHOD or COPY that was accepted, and may be the base;
* the newest barrier, if any, which may come before or after the head.

Histories travel in every update and nearly every reply.  If they kept unfinished records, any client could make them
grow without limit.  The replica prunes them as it accepts records (``replica/acceptance.py``), and the parser here
rejects all other shapes.

Records and histories are immutable.  Each has exactly one serialization, ``wire``, which is what gets compared, hashed,
authenticated and sent.  The parser rejects other encodings of the same fields, because those would count as different
records.  Fields that follow from a record's kind are not serialized, so there are more wire codes than kinds.
"""

import struct
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from functools import lru_cache
from hashlib import blake2b
from typing import Final, NamedTuple

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.packing import new_tuple

DIGEST_BYTES: Final = 32
_LT: Final = struct.Struct(f">QBI{DIGEST_BYTES}s")
"""Layout of a timestamp: time, barrier flag, client and digest."""
_HEAD: Final = struct.Struct(">BB")
"""The first two bytes of a serialized record: its kind's wire code and its number of objects."""
_START: Final = struct.Struct(f">BBQBI{DIGEST_BYTES}s")
"""Start of a serialized record: its kind's wire code, its number of objects, and its timestamp."""
_CONDITION: Final = struct.Struct(f">QQBI{DIGEST_BYTES}s")
"""Layout of an object id and the timestamp that the record is conditioned on for that object."""
_COUNT_BYTES: Final = 2
_ID_BYTES: Final = 8
_RECORDS_CACHED: Final = 4_096
_pack_lt: Final = _LT.pack
_lt_at: Final = _LT.unpack_from
_id_at: Final = struct.Struct(">Q").unpack_from
_EMPTY_HASH: Final = blake2b(digest_size=DIGEST_BYTES)
"""An empty hash state.  Copying it is faster than calling the constructor, which has to parse its arguments."""
_copy: Final = blake2b.copy
_update: Final = blake2b.update
_digest: Final = blake2b.digest


def digest_of(data: bytes) -> bytes:
    """Return the 32-byte BLAKE2b digest that is used in timestamps and for histories."""
    state = _copy(_EMPTY_HASH)
    _update(state, data)
    return _digest(state)


class LogicalTimestamp(NamedTuple):
    """A point in logical time, compared as a tuple (Figure 3, line 103; "compact timestamps", section 3.5).

    ``time`` is one more than the latest time in the histories that the request builds on.  ``barrier`` is 1 for a
    barrier, which so outranks an update of the same time.  ``client`` and ``digest``, a hash of the request, make the
    timestamps of different requests differ.
    """

    time: int
    barrier: int
    client: int
    digest: bytes

    def pack(self) -> bytes:
        """Serialize the timestamp into 45 bytes that sort in the same order as timestamps."""
        return pack_timestamp(self)

    def __str__(self) -> str:
        return f"{self.time}{'b' if self.barrier else ''}.{self.client}.{self.digest[:3].hex()}"


LT_BYTES: Final = _LT.size
_LT_START: Final = _HEAD.size
_LT_END: Final = _LT_START + LT_BYTES
ZERO_TIMESTAMP: Final = LogicalTimestamp(0, 0, 0, bytes(DIGEST_BYTES))
_ZERO_PACKED: Final = bytes(LT_BYTES)


def pack_timestamp(lt: LogicalTimestamp) -> bytes:
    """Serialize a timestamp.  Hot paths call this function to avoid the cost of looking up a method."""
    time, is_barrier, client, digest = lt
    return _pack_lt(time, is_barrier, client, digest)


def unpack_timestamp(data: bytes, offset: int = 0) -> LogicalTimestamp:
    """Parse the timestamp at ``offset``.  The caller must have checked that ``data`` is long enough."""
    return new_tuple(LogicalTimestamp, _lt_at(data, offset))


class Kind(IntEnum):
    """The kind of operation that created a record (Figure 3, line 101)."""

    ZERO = 0
    METHOD = 1
    BARRIER = 2
    COPY = 3


_BARRIER: Final = Kind.BARRIER
_METHOD: Final = Kind.METHOD
_COPY_CONTINUES: Final = 4
"""Wire code of a COPY that gives an existing version a later timestamp (*renews* it).

It also carries that version (``src``) and its parents (``bot``), which other copies do not need.
"""
_METHOD_ON_RENEWED: Final = 5
"""Wire code of an update whose parent version a repair has copied, so that ``cur`` is later than ``lt_co``."""
_COPY_ALONE: Final = 6
"""Wire code of a COPY that repeats a multi-object update's version on just one of its objects."""


_METHOD_HEADS: Final = [_HEAD.pack(Kind.METHOD, count) for count in range(256)]
"""The first two bytes of a serialized METHOD, indexed by its number of objects."""
_TIME_END: Final = 1 << 63
"""Upper bound on logical time.  It is far above any clock in microseconds, and leaves headroom for increments."""

_RECORD: Final = _START.size
_SIZES: Final = (
    (_RECORD, 0),
    (_RECORD, _CONDITION.size),
    (_RECORD, _CONDITION.size),
    (_RECORD, _CONDITION.size + LT_BYTES),
    (_RECORD + LT_BYTES, _CONDITION.size + 2 * LT_BYTES),
    (_RECORD, _CONDITION.size + LT_BYTES),
    (_RECORD + _CONDITION.size + 2 * LT_BYTES, _CONDITION.size),
)
"""Size of a serialized record as (fixed bytes, bytes per object), indexed by wire code."""


Segment = tuple["LogicalTimestamp", tuple[int, ...], tuple["LogicalTimestamp", ...]]
"""The fields that identify a version, and that all its records share.

They are its timestamp (``src``), its objects (``whole``) and their parent versions (``bot``).
"""


class Candidate:
    """The record of one operation in a history (Figure 3, line 104, extended to several objects).

    * ``lt`` is the record's own timestamp.
    * ``lt_co[i]`` is the version of ``objects[i]`` that the operation is conditioned on.
    * ``cur[i]`` is the paper's LT_current.  A replica with a later record on ``objects[i]`` refuses this one.
    * ``src`` is the version that the record stands for: the timestamp of the record that created that version.
    * ``whole`` lists all objects of that version.  It equals ``objects`` unless the record renews just one of them.
    * ``bot[i]`` is the established version of ``whole[i]`` that ``src`` builds on.

    Create records with :func:`method`, :func:`barrier` and :func:`copy`.
    """

    __slots__ = ("bot", "cur", "kind", "lt", "lt_co", "objects", "src", "whole", "wire")

    def __init__(
        self,
        kind: Kind,
        lt: LogicalTimestamp,
        objects: tuple[int, ...],
        lt_co: tuple[LogicalTimestamp, ...],
        bot: tuple[LogicalTimestamp, ...],
        src: LogicalTimestamp,
        cur: tuple[LogicalTimestamp, ...],
        wire: bytes | None = None,
        whole: tuple[int, ...] | None = None,
    ) -> None:
        self.kind = kind
        self.lt = lt
        self.objects = objects
        self.lt_co = lt_co
        self.bot = bot
        self.src = src
        self.cur = cur
        self.whole = objects if whole is None else whole
        self.wire: Final = self._pack() if wire is None else wire

    def _pack(self) -> bytes:
        if self.whole != self.objects:
            return self._pack_alone()
        copies = self.kind is Kind.COPY
        continues = copies and self.src != self.lt
        renewed = self.kind is _METHOD and self.cur != self.lt_co
        code: int
        if continues:
            code = _COPY_CONTINUES
        elif renewed:
            code = _METHOD_ON_RENEWED
        else:
            code = self.kind
        parts = [_START.pack(code, len(self.objects), *self.lt)]
        for i, obj in enumerate(self.objects):
            parts.append(_CONDITION.pack(obj, *self.lt_co[i]))
            if copies or renewed:
                parts.append(_pack_lt(*self.cur[i]))
            if continues:
                parts.append(_pack_lt(*self.bot[i]))
        if continues:
            parts.append(_pack_lt(*self.src))
        return b"".join(parts)

    def _pack_alone(self) -> bytes:
        """Serialize a COPY that renews a multi-object version on just one of its objects."""
        parts = [_START.pack(_COPY_ALONE, len(self.whole), *self.lt), _pack_lt(*self.src)]
        parts += [_CONDITION.pack(self.objects[0], *self.lt_co[0]), _pack_lt(*self.cur[0])]
        for place, obj in enumerate(self.whole):
            parts.append(_CONDITION.pack(obj, *self.bot[place]))
        return b"".join(parts)

    def conditioned_on(self, obj: int) -> LogicalTimestamp:
        """Return the version of ``obj`` that this record is conditioned on (LT_CO), or zero for the initial record."""
        return self.lt_co[self.objects.index(obj)] if self.objects else ZERO_TIMESTAMP

    def bottom(self, obj: int) -> LogicalTimestamp:
        """Return the established version of ``obj`` that this record's version builds on."""
        return self.bot[self.whole.index(obj)] if self.whole else ZERO_TIMESTAMP

    def current(self, obj: int) -> LogicalTimestamp:
        """Return the latest timestamp that a replica may have on ``obj`` and still accept this record (LT_current)."""
        return self.cur[self.objects.index(obj)] if self.objects else ZERO_TIMESTAMP

    @property
    def packed_lt(self) -> bytes:
        """The record's timestamp, serialized."""
        return self.wire[_LT_START:_LT_END]

    @property
    def packed_src(self) -> bytes:
        """The timestamp of the version that the record stands for, serialized."""
        if self.src is self.lt:
            return self.wire[_LT_START:_LT_END]
        return pack_timestamp(self.src)

    @property
    def starts_segment(self) -> bool:
        """True if this record created its version, and False if it is a repair's COPY of an earlier one."""
        return self.src is self.lt or self.src == self.lt

    @property
    def segment(self) -> Segment:
        """The fields that all records of one version share.  A forgery that alters any counts as another version."""
        return self.src, self.whole, self.bot

    def __eq__(self, other: object) -> bool:
        return self is other or (isinstance(other, Candidate) and self.wire == other.wire)

    def __hash__(self) -> int:
        return hash(self.wire)

    def __repr__(self) -> str:
        conditioned = ",".join(f"{o:x}<-{lt}" for o, lt in zip(self.objects, self.lt_co, strict=True))
        return f"<{self.kind.name} {self.lt} {conditioned}>"


ZERO: Final = Candidate(Kind.ZERO, ZERO_TIMESTAMP, (), (), (), ZERO_TIMESTAMP, ())
"""The initial record ⟨0⟩, with which every object's history starts."""

Timestamps = tuple[LogicalTimestamp, ...]


def method(
    lt: LogicalTimestamp,
    objects: tuple[int, ...],
    lt_co: Timestamps,
    wire: bytes | None = None,
    cur: Timestamps | None = None,
) -> Candidate:
    """Create the history record of an update (a METHOD).

    ``src`` is ``lt``, and ``bot`` is ``lt_co``.  ``cur`` is ``lt_co`` too, unless the update builds on a version that a
    repair has copied.  ``wire`` is the serialized record, if the caller already has it.
    """
    return Candidate(_METHOD, lt, objects, lt_co, lt_co, lt, lt_co if cur is None else cur, wire)


def method_wire(lt: bytes, objects: tuple[int, ...], lt_co: list[bytes]) -> bytes:
    """Serialize a METHOD record from timestamps that are already packed."""
    parts = [_METHOD_HEADS[len(objects)], lt]
    for place, obj in enumerate(objects):
        parts.append(obj.to_bytes(_ID_BYTES, "big"))
        parts.append(lt_co[place])
    return b"".join(parts)


def barrier(lt: LogicalTimestamp, objects: tuple[int, ...], lt_co: Timestamps) -> Candidate:
    """Create the record of a BARRIER, which stops older updates.  A replica accepts it unless it has a later one."""
    return Candidate(Kind.BARRIER, lt, objects, lt_co, lt_co, lt, (lt,) * len(objects))


def copy(
    lt: LogicalTimestamp,
    objects: tuple[int, ...],
    lt_co: Timestamps,
    cur: Timestamps,
    continues: Candidate | None = None,
) -> Candidate:
    """Create the record of a COPY that repeats the version of ``continues``, or starts a new one if that is None."""
    if continues is None:
        return Candidate(Kind.COPY, lt, objects, lt_co, lt_co, lt, cur)
    return Candidate(Kind.COPY, lt, objects, lt_co, continues.bot, continues.src, cur, whole=continues.whole)


def _newest_version(records: Sequence[Candidate]) -> Candidate:
    for record in reversed(records):
        if record.kind is not _BARRIER:
            return record
    raise AssertionError("a history's base is never a barrier")


class ReplicaHistory:
    """The records that one replica has accepted on one object, oldest first (Figure 3, line 105).

    ``base`` is the first record, and its version is always established.  ``head`` is the newest record that is not a
    barrier, and may be the base.  ``latest`` is the last record, and may be a barrier.  Besides base and head there is
    at most one barrier.  A history is never empty, and is strictly ordered by timestamp.
    """

    __slots__ = ("_digest", "base", "head", "latest", "records", "wire")

    def __init__(self, records: Iterable[Candidate], wire: bytes | None = None) -> None:
        self.records: Final = tuple(records)
        self.base: Final = self.records[0]
        self.latest: Final = self.records[-1]
        self.head: Final = self.latest if self.latest.kind is not _BARRIER else _newest_version(self.records)
        self._digest: bytes | None = None
        if wire is None:
            parts = [len(self.records).to_bytes(_COUNT_BYTES, "big")]
            for record in self.records:
                parts.append(record.wire)
            wire = b"".join(parts)
        self.wire: Final = wire

    @property
    def digest(self) -> bytes:
        """The 32-byte hash that represents the history in timestamps and authenticators."""
        if self._digest is None:
            self._digest = digest_of(self.wire)
        return self._digest

    @property
    def barrier(self) -> Candidate | None:
        """The barrier in this history, or None."""
        for record in reversed(self.records):
            if record.kind is _BARRIER:
                return record
        return None

    def find(self, lt: LogicalTimestamp) -> Candidate | None:
        """Return the record with this timestamp, or None."""
        for record in self.records:
            if record.lt == lt:
                return record
        return None

    def holds(self, version: LogicalTimestamp) -> bool:
        """Return whether the history's established record (``base``) or newest update (``head``) is this version."""
        return self.head.src == version or self.base.src == version

    def floor(self, obj: int) -> LogicalTimestamp:
        """Return the newest version that this history claims is established, even if it has no record of it."""
        return max(self.base.src, self.head.bottom(obj))

    def __contains__(self, record: Candidate) -> bool:
        return record in self.records

    def __eq__(self, other: object) -> bool:
        return self is other or (isinstance(other, ReplicaHistory) and self.wire == other.wire)

    def __hash__(self) -> int:
        return hash(self.wire)

    def __repr__(self) -> str:
        return "{" + ", ".join(str(r.lt) for r in reversed(self.records)) + "}"


ZERO_HISTORY: Final = ReplicaHistory((ZERO,))
"""The history of an object that has never been updated (Figure 3, line 900)."""


def parse_candidate_untrusted(data: bytes, offset: int = 0, cached: bool = True) -> tuple[Candidate, int]:
    """Parse the record at ``offset``, and return it with the offset of its end.  Raises MalformedMessage."""
    if len(data) < offset + _HEAD.size:
        raise MalformedMessage("truncated candidate")
    code = data[offset]
    count = data[offset + 1]
    if code > _COPY_ALONE:
        raise MalformedMessage(f"candidate of unknown kind {code}")
    fixed_bytes, bytes_per_object = _SIZES[code]
    end = offset + fixed_bytes + bytes_per_object * count
    wire = data[offset:end]
    if cached:
        return _parse_one_cached(wire), end
    return _parse_one_untrusted(wire), end


def _parse_one_untrusted(data: bytes) -> Candidate:
    try:
        code, count = _HEAD.unpack_from(data)
        candidate = ZERO
        if code != Kind.ZERO:
            candidate = _parse_body_untrusted(code, count, data, _HEAD.size)
    except struct.error as error:
        raise MalformedMessage("truncated candidate") from error
    if data != candidate.wire:
        raise MalformedMessage("candidate not in canonical form")
    return candidate


_parse_one_cached = lru_cache(maxsize=_RECORDS_CACHED)(_parse_one_untrusted)
"""The record parser with a cache, because most records in messages have appeared in an earlier history."""


def _parse_body_untrusted(code: int, count: int, data: bytes, at: int) -> Candidate:
    """Parse a record of ``count`` objects from its timestamp on.  Its wire ``code`` decides which fields it has."""
    if not 1 <= count <= DEFAULT_LIMITS.objects_per_operation_max:
        raise MalformedMessage(f"candidate of kind {code} on {count} objects")
    lt = unpack_timestamp(data, at)
    at += LT_BYTES
    if lt.barrier != (code == Kind.BARRIER) or not 0 < lt.time < _TIME_END:
        raise MalformedMessage("candidate's timestamp does not fit its kind")
    if code == _COPY_ALONE:
        return _parse_alone_untrusted(lt, count, data, at)
    has_current = code in (Kind.COPY, _COPY_CONTINUES, _METHOD_ON_RENEWED)
    continues = code == _COPY_CONTINUES
    objects: list[int] = []
    conditions: list[LogicalTimestamp] = []
    currents: list[LogicalTimestamp] = []
    bottoms: list[LogicalTimestamp] = []
    for _ in range(count):
        obj = _id_at(data, at)[0]
        at = at + _ID_BYTES
        if objects and obj <= objects[-1]:
            raise MalformedMessage("candidate's objects not in ascending order")
        objects.append(obj)
        # Every new object is conditioned on zero.  Sharing it keeps the record cheap to parse, cache and free.
        if data.startswith(_ZERO_PACKED, at):
            conditions.append(ZERO_TIMESTAMP)
        else:
            conditions.append(unpack_timestamp(data, at))
        at += LT_BYTES
        if has_current:
            currents.append(unpack_timestamp(data, at))
            at += LT_BYTES
        if continues:
            bottoms.append(unpack_timestamp(data, at))
            at += LT_BYTES
    src = unpack_timestamp(data, at) if continues else lt
    if continues:
        _check_renewed(src, lt)
    ids = tuple(objects)
    lt_co = tuple(conditions)
    if code == _METHOD:
        return method(lt, ids, lt_co, data)  # This kind has only one serialization, so it need not be packed again.
    if code == _METHOD_ON_RENEWED:
        return method(lt, ids, lt_co, cur=tuple(currents))
    if code == Kind.BARRIER:
        return barrier(lt, ids, lt_co)
    return Candidate(Kind.COPY, lt, ids, lt_co, tuple(bottoms) if continues else lt_co, src, tuple(currents))


def _parse_alone_untrusted(lt: LogicalTimestamp, count: int, data: bytes, at: int) -> Candidate:
    """Parse the rest of a COPY that renews a multi-object version on just one of its objects."""
    src = unpack_timestamp(data, at)
    _check_renewed(src, lt)
    at += LT_BYTES
    obj = int.from_bytes(data[at : at + _ID_BYTES], "big")
    lt_co = unpack_timestamp(data, at + _ID_BYTES)
    at += _CONDITION.size
    cur = unpack_timestamp(data, at)
    at += LT_BYTES
    whole: list[int] = []
    bot: list[LogicalTimestamp] = []
    for _ in range(count):
        whole.append(int.from_bytes(data[at : at + _ID_BYTES], "big"))
        bot.append(unpack_timestamp(data, at + _ID_BYTES))
        at += _CONDITION.size
    if count < 2 or obj not in whole or whole != sorted(set(whole)):
        raise MalformedMessage("renewal on an object that its version does not have")
    return Candidate(Kind.COPY, lt, (obj,), (lt_co,), tuple(bot), src, (cur,), whole=tuple(whole))


def _check_renewed(src: LogicalTimestamp, lt: LogicalTimestamp) -> None:
    if src.barrier or not 0 < src.time < lt.time:
        raise MalformedMessage("renewal does not refer to an earlier version")


def parse_history_untrusted(
    data: bytes, obj: int, likely: Sequence[Candidate] = (), cached: bool = True
) -> ReplicaHistory:
    """Parse and validate the serialized history of an object.  Raises MalformedMessage.

    ``likely`` lists valid records that the history probably contains.  Bytes that match one of them are not parsed
    again.  Stored histories are parsed without ``cached``: a scan of them would only flush the cache of records.
    """
    if len(data) < _COUNT_BYTES:
        raise MalformedMessage("truncated history")
    count = data[0] << 8 | data[1]
    if not 1 <= count <= DEFAULT_LIMITS.records_per_history_max:
        raise MalformedMessage(f"history of {count} records")
    records: list[Candidate] = []
    at = _COUNT_BYTES
    for _ in range(count):
        for record in likely:
            if data.startswith(record.wire, at):
                at += len(record.wire)
                break
        else:
            record, at = parse_candidate_untrusted(data, at, cached)
        if record.kind is not Kind.ZERO and obj not in record.objects:
            raise MalformedMessage("history holds a record of another object")
        if records and record.lt <= records[-1].lt:
            raise MalformedMessage("history not in ascending order")
        records.append(record)
    if at != len(data):
        raise MalformedMessage("trailing bytes after a history")
    if records[0].kind is _BARRIER:
        raise MalformedMessage("history based on a barrier")
    # Of the two records after the base, exactly one must be a barrier.
    if count > 2 and (records[1].kind is _BARRIER) == (records[2].kind is _BARRIER):
        raise MalformedMessage("history with more than a base, a barrier and one other record")
    return ReplicaHistory(records, bytes(data))


class ObjectHistorySet:
    """The histories that several replicas have of one object (Figure 3, line 107).

    ``groups`` pairs each distinct history with the bitmap of the servers that have it, ordered by lowest server.
    Identical histories are therefore compared, sent and hashed only once.
    """

    __slots__ = ("groups", "mask", "obj")

    def __init__(self, obj: int, groups: Iterable[tuple[ReplicaHistory, int]], mask: int | None = None) -> None:
        """Create a set.  ``mask`` is the union of the groups' bitmaps, if the caller already has it."""
        self.obj: Final = obj
        self.groups: Final = tuple(groups)
        if mask is None:
            mask = 0
            for _, servers in self.groups:
                mask |= servers
        self.mask: Final = mask

    @classmethod
    def of(cls, obj: int, histories: Mapping[int, ReplicaHistory], mask: int) -> ObjectHistorySet:
        """Build the set from a map of server to history, using only the servers in ``mask``."""
        shared: dict[ReplicaHistory, int] = {}
        for server in range(mask.bit_length()):
            if mask >> server & 1:
                history = histories[server]
                shared[history] = shared.get(history, 0) | 1 << server
        return cls(obj, shared.items())

    def orders(self) -> dict[Candidate, int]:
        """Return a map from each record to the bitmap of the servers whose history has it (Figure 3, line 800)."""
        orders: dict[Candidate, int] = {}
        for history, mask in self.groups:
            for record in history.records:
                orders[record] = orders.get(record, 0) | mask
        return orders

    def holders(self) -> dict[Segment, int]:
        """Return a map from each version to the bitmap of the servers whose history has a record of that version."""
        holders: dict[Segment, int] = {}
        for history, mask in self.groups:
            for record in history.records:
                if record.kind is not _BARRIER:
                    segment = record.segment
                    holders[segment] = holders.get(segment, 0) | mask
        return holders

    def builders(self) -> dict[LogicalTimestamp, int]:
        """Return a map from each version to the bitmap of the servers that have a record building directly on it."""
        builders: dict[LogicalTimestamp, int] = {}
        for history, mask in self.groups:
            for record in history.records:
                if record.kind is not _BARRIER:
                    version = record.bottom(self.obj)
                    builders[version] = builders.get(version, 0) | mask
        return builders
