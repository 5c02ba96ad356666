"""Logical timestamps, candidates and replica histories (Figure 3, lines 103-107).

All three are immutable values with one canonical byte form, which is what gets digested, authenticated and sent.
A candidate is the *record* of one operation: the same one stands in the history of every object it touches, and
records are compared whole.  What follows from the kind is not part of the bytes.

A METHOD begins a *segment* and makes an object version, which bears its timestamp.  So does a COPY of the initial
candidate; all others *renew* what they copy: they are of the same segment, stand for the same version, and only say
that it was accepted later.  A history is bounded by construction: what is known to be established, what was accepted on
it last, and the newest barrier.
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
_HEAD: Final = struct.Struct(">BB")
_START: Final = struct.Struct(f">BBQBI{DIGEST_BYTES}s")
"""Code on the wire, number of objects, timestamp."""
_CONDITION: Final = struct.Struct(f">QQBI{DIGEST_BYTES}s")
"""An object and the timestamp that it is conditioned on."""
_COUNT_BYTES: Final = 2
_ID_BYTES: Final = 8
_RECORDS_CACHED: Final = 4_096
_pack_lt: Final = _LT.pack
_lt_at: Final = _LT.unpack_from
_UNFED: Final = blake2b(digest_size=DIGEST_BYTES)
"""To copy it costs less than to have the constructor read its arguments."""
_copy: Final = blake2b.copy
_update: Final = blake2b.update
_digest: Final = blake2b.digest


def digest_of(data: bytes) -> bytes:
    """The digest in timestamps and of histories."""
    state = _copy(_UNFED)
    _update(state, data)
    return _digest(state)


class LogicalTimestamp(NamedTuple):
    """A point in logical time, ordered as the tuple it is (Figure 3, line 103; "compact timestamps", section 3.5)."""

    time: int
    barrier: int
    client: int
    digest: bytes

    def pack(self) -> bytes:
        """45 bytes that sort as the timestamp does."""
        return pack_timestamp(self)

    def __str__(self) -> str:
        return f"{self.time}{'b' if self.barrier else ''}.{self.client}.{self.digest[:3].hex()}"


LT_BYTES: Final = _LT.size
_LT_START: Final = _HEAD.size
_LT_END: Final = _LT_START + LT_BYTES
ZERO_TIMESTAMP: Final = LogicalTimestamp(0, 0, 0, bytes(DIGEST_BYTES))


def pack_timestamp(lt: LogicalTimestamp) -> bytes:
    """The bytes of a timestamp; the function spares the hot path the look-up of the method."""
    time, is_barrier, client, digest = lt
    return _pack_lt(time, is_barrier, client, digest)


def unpack_timestamp(data: bytes, offset: int = 0) -> LogicalTimestamp:
    """The timestamp at an offset of bytes that are known to be long enough."""
    return new_tuple(LogicalTimestamp, _lt_at(data, offset))


class Kind(IntEnum):
    """What kind of operation made a candidate (Figure 3, line 101)."""

    ZERO = 0
    METHOD = 1
    BARRIER = 2
    COPY = 3


_BARRIER: Final = Kind.BARRIER
_METHOD: Final = Kind.METHOD
_COPY_CONTINUES: Final = 4
"""On the wire only: a renewal, a COPY that inherits ``src`` and ``bot`` (one that starts a segment needs neither)."""
_METHOD_ON_RENEWED: Final = 5
"""On the wire only: a METHOD on a renewed version, so that ``cur`` is later than ``lt_co``."""
_COPY_ALONE: Final = 6
"""On the wire only: a renewal that touches just one of its version's objects."""


_METHOD_HEADS: Final = [_HEAD.pack(Kind.METHOD, count) for count in range(256)]
"""How the bytes of a METHOD on so many objects begin."""
_TIME_END: Final = 1 << 63
"""Far beyond any clock in microseconds, with room for the steps that are added to it."""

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
"""By code on the wire: a candidate's fixed size, and its size per object."""


Segment = tuple["LogicalTimestamp", tuple[int, ...], tuple["LogicalTimestamp", ...]]
"""What all records of a segment have in common: ``src``, ``whole`` and ``bot``."""


class Candidate:
    """The record of one operation (Figure 3, line 104, extended for several objects).

    ``lt_co[i]`` is the version of ``objects[i]`` that it is conditioned on, and ``cur[i]`` is LT_current there. ``src``
    is the version that the record stands for: the timestamp that began its segment.  ``whole`` lists all objects of
    that version; it equals ``objects`` unless the record renews just one of them.  ``bot[i]`` is the established
    version of ``whole[i]`` that ``src`` builds on.

    Build records with :func:`method`, :func:`barrier` and :func:`copy`.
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
        self.kind, self.lt, self.objects, self.lt_co = kind, lt, objects, lt_co
        self.bot, self.src, self.cur = bot, src, cur
        self.whole = objects if whole is None else whole
        self.wire: Final = self._pack() if wire is None else wire

    def _pack(self) -> bytes:
        if self.whole != self.objects:
            return self._pack_alone()
        copies = self.kind is Kind.COPY
        continues = copies and self.src != self.lt
        renewed = self.kind is _METHOD and self.cur != self.lt_co
        code = _COPY_CONTINUES if continues else _METHOD_ON_RENEWED if renewed else self.kind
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
        parts = [_START.pack(_COPY_ALONE, len(self.whole), *self.lt), _pack_lt(*self.src)]
        parts += [_CONDITION.pack(self.objects[0], *self.lt_co[0]), _pack_lt(*self.cur[0])]
        for place, obj in enumerate(self.whole):
            parts.append(_CONDITION.pack(obj, *self.bot[place]))
        return b"".join(parts)

    def conditioned_on(self, obj: int) -> LogicalTimestamp:
        """LT_CO on one of its objects; zero for the initial candidate."""
        return self.lt_co[self.objects.index(obj)] if self.objects else ZERO_TIMESTAMP

    def bottom(self, obj: int) -> LogicalTimestamp:
        """The version of an object that this record's version builds on."""
        return self.bot[self.whole.index(obj)] if self.whole else ZERO_TIMESTAMP

    def current(self, obj: int) -> LogicalTimestamp:
        """LT_current on one of its objects: the newest time a replica may hold and still accept it."""
        return self.cur[self.objects.index(obj)] if self.objects else ZERO_TIMESTAMP

    @property
    def packed_lt(self) -> bytes:
        """The timestamp as it lies in its bytes."""
        return self.wire[_LT_START:_LT_END]

    @property
    def packed_src(self) -> bytes:
        """The version that it stands for, packed."""
        return self.wire[_LT_START:_LT_END] if self.src is self.lt else pack_timestamp(self.src)

    @property
    def starts_segment(self) -> bool:
        """Whether this made a version, and does not renew one."""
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
"""The initial candidate ⟨0⟩ of every object."""

Timestamps = tuple[LogicalTimestamp, ...]


def method(
    lt: LogicalTimestamp,
    objects: tuple[int, ...],
    lt_co: Timestamps,
    wire: bytes | None = None,
    cur: Timestamps | None = None,
) -> Candidate:
    """The record of a METHOD: src = lt, bot = lt_co, and so is cur unless what it builds on was renewed.

    ``wire`` are its bytes where they are known.
    """
    return Candidate(_METHOD, lt, objects, lt_co, lt_co, lt, lt_co if cur is None else cur, wire)


def method_wire(lt: bytes, objects: tuple[int, ...], lt_co: list[bytes]) -> bytes:
    """The bytes of a METHOD from timestamps that are packed already."""
    parts = [_METHOD_HEADS[len(objects)], lt]
    for place, obj in enumerate(objects):
        parts.append(obj.to_bytes(_ID_BYTES, "big"))
        parts.append(lt_co[place])
    return b"".join(parts)


def barrier(lt: LogicalTimestamp, objects: tuple[int, ...], lt_co: Timestamps) -> Candidate:
    """The record of a BARRIER: cur = its own timestamp."""
    return Candidate(Kind.BARRIER, lt, objects, lt_co, lt_co, lt, (lt,) * len(objects))


def copy(
    lt: LogicalTimestamp,
    objects: tuple[int, ...],
    lt_co: Timestamps,
    cur: Timestamps,
    continues: Candidate | None = None,
) -> Candidate:
    """The record of a COPY; what it ``continues`` is renewed, and without that it begins a version."""
    if continues is None:
        return Candidate(Kind.COPY, lt, objects, lt_co, lt_co, lt, cur)
    return Candidate(Kind.COPY, lt, objects, lt_co, continues.bot, continues.src, cur, whole=continues.whole)


def _newest_version(records: Sequence[Candidate]) -> Candidate:
    for record in reversed(records):
        if record.kind is not _BARRIER:
            return record
    raise AssertionError("a history's base is never a barrier")


class ReplicaHistory:
    """What one replica has accepted on one object, oldest first (Figure 3, line 105).

    The first record, ``base``, is always established; ``head`` is the newest that is no barrier; the last, ``latest``,
    may be one.  There is nothing else but one barrier at most.  Never empty, strictly ordered by timestamp.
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
        """32 bytes that stand for the history in timestamps and authenticators."""
        if self._digest is None:
            self._digest = digest_of(self.wire)
        return self._digest

    @property
    def barrier(self) -> Candidate | None:
        """The newest barrier, if there is one that matters."""
        for record in reversed(self.records):
            if record.kind is _BARRIER:
                return record
        return None

    def find(self, lt: LogicalTimestamp) -> Candidate | None:
        """The record at a timestamp."""
        for record in self.records:
            if record.lt == lt:
                return record
        return None

    def holds(self, version: LogicalTimestamp) -> bool:
        """Whether it has a record that stands for an object version."""
        return self.head.src == version or self.base.src == version

    def floor(self, obj: int) -> LogicalTimestamp:
        """The newest version that this history claims is established, even if it holds no record of it."""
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
"""The history of an object that nobody has updated (Figure 3, line 900)."""


def parse_candidate_untrusted(data: bytes, offset: int = 0) -> tuple[Candidate, int]:
    """The candidate at an offset and the offset behind it.  Raises MalformedMessage."""
    if len(data) < offset + _HEAD.size:
        raise MalformedMessage("truncated candidate")
    code, count = data[offset], data[offset + 1]
    if code > _COPY_ALONE:
        raise MalformedMessage(f"candidate of unknown kind {code}")
    fixed, each = _SIZES[code]
    end = offset + fixed + each * count
    return _parse_one_untrusted(data[offset:end]), end


@lru_cache(maxsize=_RECORDS_CACHED)
def _parse_one_untrusted(data: bytes) -> Candidate:
    """One candidate from just its bytes; most have been seen in an earlier history."""
    try:
        code, count = _HEAD.unpack_from(data)
        candidate = ZERO if code == Kind.ZERO else _parse_body_untrusted(code, count, data, _HEAD.size)
    except struct.error as error:
        raise MalformedMessage("truncated candidate") from error
    if data != candidate.wire:
        raise MalformedMessage("candidate not in canonical form")
    return candidate


def _parse_body_untrusted(code: int, count: int, data: bytes, at: int) -> Candidate:
    if not 1 <= count <= DEFAULT_LIMITS.objects_per_operation_max:
        raise MalformedMessage(f"candidate of kind {code} on {count} objects")
    lt = unpack_timestamp(data, at)
    at += LT_BYTES
    if lt.barrier != (code == Kind.BARRIER) or not 0 < lt.time < _TIME_END:
        raise MalformedMessage("candidate's timestamp does not fit its kind")
    if code == _COPY_ALONE:
        return _parse_alone_untrusted(lt, count, data, at)
    has_current, continues = code in (Kind.COPY, _COPY_CONTINUES, _METHOD_ON_RENEWED), code == _COPY_CONTINUES
    objects: list[int] = []
    conditions: list[LogicalTimestamp] = []
    currents: list[LogicalTimestamp] = []
    bottoms: list[LogicalTimestamp] = []
    for _ in range(count):
        obj, time, is_barrier, client, digest = _CONDITION.unpack_from(data, at)
        at += _CONDITION.size
        if objects and obj <= objects[-1]:
            raise MalformedMessage("candidate's objects not in ascending order")
        objects.append(obj)
        conditions.append(new_tuple(LogicalTimestamp, (time, is_barrier, client, digest)))
        if has_current:
            currents.append(unpack_timestamp(data, at))
            at += LT_BYTES
        if continues:
            bottoms.append(unpack_timestamp(data, at))
            at += LT_BYTES
    src = unpack_timestamp(data, at) if continues else lt
    if continues:
        _check_renewed(src, lt)
    ids, lt_co = tuple(objects), tuple(conditions)
    if code == Kind.METHOD:
        return method(lt, ids, lt_co)
    if code == _METHOD_ON_RENEWED:
        return method(lt, ids, lt_co, cur=tuple(currents))
    if code == Kind.BARRIER:
        return barrier(lt, ids, lt_co)
    return Candidate(Kind.COPY, lt, ids, lt_co, tuple(bottoms) if continues else lt_co, src, tuple(currents))


def _parse_alone_untrusted(lt: LogicalTimestamp, count: int, data: bytes, at: int) -> Candidate:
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
        raise MalformedMessage("renewal of what is no earlier version")


def parse_history_untrusted(data: bytes, obj: int, likely: Sequence[Candidate] = ()) -> ReplicaHistory:
    """The history of an object from its canonical bytes.  Raises MalformedMessage.

    ``likely`` are sound records that may well be in it: bytes are compared with theirs before they are parsed.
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
            record, at = parse_candidate_untrusted(data, at)
        if record.kind is not Kind.ZERO and obj not in record.objects:
            raise MalformedMessage("history holds a record of another object")
        if records and record.lt <= records[-1].lt:
            raise MalformedMessage("history not in ascending order")
        records.append(record)
    if at != len(data):
        raise MalformedMessage("bytes behind a history")
    if records[0].kind is _BARRIER:
        raise MalformedMessage("history based on a barrier")
    if count > 2 and (records[1].kind is _BARRIER) == (records[2].kind is _BARRIER):
        raise MalformedMessage("history with more than a base, a barrier and one other record")
    return ReplicaHistory(records, bytes(data))


class ObjectHistorySet:
    """Replica histories of one object indexed by server (Figure 3, line 107).

    Held as distinct histories with the bitmap of the servers that share each, in the order of their lowest server:
    identical histories are compared, sent and digested once.
    """

    __slots__ = ("groups", "mask", "obj")

    def __init__(self, obj: int, groups: Iterable[tuple[ReplicaHistory, int]], mask: int | None = None) -> None:
        """``mask`` is the union of the groups' bitmaps, if the caller already has it."""
        self.obj: Final = obj
        self.groups: Final = tuple(groups)
        if mask is None:
            mask = 0
            for _, servers in self.groups:
                mask |= servers
        self.mask: Final = mask

    @classmethod
    def of(cls, obj: int, histories: Mapping[int, ReplicaHistory], mask: int) -> "ObjectHistorySet":
        """The set of the histories of the servers in a bitmap."""
        shared: dict[ReplicaHistory, int] = {}
        for server in range(mask.bit_length()):
            if mask >> server & 1:
                history = histories[server]
                shared[history] = shared.get(history, 0) | 1 << server
        return cls(obj, shared.items())

    def of_server(self, server: int) -> ReplicaHistory:
        """The history of a server in the set."""
        for history, mask in self.groups:
            if mask >> server & 1:
                return history
        raise KeyError(server)

    def orders(self) -> dict[Candidate, int]:
        """For every candidate, the bitmap of the servers whose history holds it (Figure 3, line 800)."""
        orders: dict[Candidate, int] = {}
        for history, mask in self.groups:
            for record in history.records:
                orders[record] = orders.get(record, 0) | mask
        return orders

    def holders(self) -> dict[Segment, int]:
        """For every segment, the bitmap of the servers whose history has a record of it."""
        holders: dict[Segment, int] = {}
        for history, mask in self.groups:
            for record in history.records:
                if record.kind is not _BARRIER:
                    segment = record.segment
                    holders[segment] = holders.get(segment, 0) | mask
        return holders

    def builders(self) -> dict[LogicalTimestamp, int]:
        """For every version, the bitmap of the servers whose history has a record of one that builds on it."""
        builders: dict[LogicalTimestamp, int] = {}
        for history, mask in self.groups:
            for record in history.records:
                if record.kind is not _BARRIER:
                    version = record.bottom(self.obj)
                    builders[version] = builders.get(version, 0) | mask
        return builders
