"""Operations, methods and the registry of object types (Figure 3, lines 100-102).

A method is a deterministic function of its argument and the state of its objects, nothing else.  State is an ordered
map of byte keys to byte values; keys that begin with a zero byte belong to the protocol (:mod:`execution`).
"""

import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Final, NamedTuple, Protocol

import msgpack

from qunfs.protocol.model.errors import LocalError, MalformedMessage
from qunfs.protocol.model.lease import LEASE_BYTES, PASSES_MAX
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.private_ids import NONCE_BYTES
from qunfs.protocol.model.protocols import FIRST, PROTOCOL, protocol_of, version_in

RESERVED_PREFIX: Final = b"\x00"
"""Keys of an object's state that methods never see."""
FIRST_ROW: Final = b"\x01"
"""The first key that they do see."""

SESSION_BYTES: Final = 16
NO_SESSION: Final = bytes(SESSION_BYTES)
TYPE_KEY: Final = b"\x00t"
"""Where an object's state has its type, which the first update fixes."""
FINAL_KEY: Final = b"\x00z"
"""Only the state of a removed object has this row: when it was removed, in ns as 8 bytes.  More may follow."""


class Code(IntEnum):
    """How a method ended; part of what replicas must agree on."""

    OK = 0
    FAILED = 1
    """The method refused (EEXIST and its like); the answer is the method's own."""
    STALE = 2
    """A later operation of the same session has taken effect on the home object."""
    WRONG_TYPE = 3
    """An object is of another type than the operation says."""
    BAD_ARGUMENT = 4
    """The argument is not one that the method takes."""
    NO_VERSION = 5
    """The version asked for by name is not held (queries only)."""
    LATER = 6
    """The reply was full before this one's turn came: ask again (queries only)."""
    DELEGATED = 7
    """Objects are delegated to the leases in the answer, which an update has to recall.  A query is told only of those
    that write back, and has been run all the same."""
    GONE = 8
    """An update would change the removed objects in the answer; or an object of a query is buried at this replica."""
    FORGOTTEN = 9
    """The home has dropped entries of its duplicate cache, and one of them may have been this update's.  The answer is
    the earliest ``since`` that it would take, in 8 bytes."""


class MethodClass(IntEnum):
    """Read-only methods are queries, the others updates (Figure 3, line 100)."""

    QUERY = 0
    UPDATE = 1


class ObjectView(Protocol):
    """One version of an object's state as a method sees it: an ordered map; updates go to an overlay."""

    def get(self, key: bytes) -> bytes | None:
        """The value of a key."""

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key."""

    def delete(self, key: bytes) -> None:
        """Remove a key if present."""

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Keys and values with start <= key < stop, ascending."""


class Credentials(NamedTuple):
    """On whose behalf an operation runs, as NFS's AUTH_SYS states it (RFC 5531 appendix A)."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()


class MethodFailed:
    """What a method returns to refuse, deterministically: no version is made and ``answer`` is what the client gets."""

    __slots__ = ("answer",)

    def __init__(self, answer: bytes) -> None:
        self.answer: Final = answer


class Context:
    """What a method may read besides its objects' state."""

    __slots__ = ("argument", "client_time", "credentials", "lease", "objects", "protocol")

    def __init__(
        self,
        objects: tuple[int, ...],
        argument: Any,
        credentials: Credentials,
        client_time: int,
        lease: bytes = b"",
        protocol: int = FIRST,
    ) -> None:
        """``client_time`` is the client's clock in nanoseconds since the epoch; zero in queries.

        ``protocol`` is the operation's.  A method that has changed branches on it, and never on the replica's.
        """
        self.objects: Final = objects
        self.argument: Final = argument
        self.credentials: Final = credentials
        self.client_time: Final = client_time
        self.lease: Final = lease
        self.protocol: Final = protocol

    def inner(self, objects: tuple[int, ...], argument: Any) -> "Context":
        """Return the context for a method that another one wraps."""
        return Context(objects, argument, self.credentials, self.client_time, self.lease, self.protocol)


MethodBody = Callable[[Mapping[int, ObjectView], Context], bytes | MethodFailed]


@dataclass(frozen=True, slots=True)
class Method:
    """A registered method of an object type."""

    name: str
    version: int
    kind: MethodClass
    body: MethodBody
    follow: Callable[[bytes], tuple[int, str, str] | None] | None = None
    """For queries: from an answer, the (object, type, method) whose answer travels along, such as LOOKUP's child."""
    grows: bool = False
    """For updates: whether it is refused where disks are full."""
    alone: bool = False
    """For updates that replicas may lack or differ on: no group may have one, for they would all accept the group."""
    any_id: bool = False
    """The superuser's updates that restore or mend a tree set this: they need no nonce for an unused private id."""
    raw: bool = False
    """Only a resize may call such a method.  Types, marks, the duplicate cache and the limit on litter do not apply."""
    for_admins: bool = False
    """True for a raw query that any client may call if it may act for root."""


NO_ARGUMENT: Final = b"\xc0"
VOID: Final = "void"
"""An update of one object that changes nothing.

Sent with the sequence number of another update, it cancels that update unless it has already taken effect.
"""
VOID_ANSWER: Final = b"\xc1void"
"""Invalid msgpack, so it cannot be the answer of any other method."""

GROUP: Final = "group"
"""An update whose argument is a list of updates, its members.  They run in order, and each may fail by itself."""
CHAIN: Final = "chain"
"""The same, but it stops at the first member that fails, and answers only with a digest of the others' answers."""
MEMBERS_MAX: Final = 32
AGO_MAX_NS: Final = 60_000_000_000
"""How far an update may be backdated: replicas refuse times that are far from their own clocks."""


def _void(_views: Mapping[int, ObjectView], _context: Context) -> bytes:
    return VOID_ANSWER


class Registry:
    """Every method that replicas run, by name and version."""

    def __init__(self) -> None:
        self._methods: dict[tuple[str, int], Method] = {}
        self.sweepers: Final[list[Callable[[ObjectView, int], None]]] = []
        """Called with home and time of an update that sweeps the duplicate cache, to drop what else is old there."""
        self.places: Final[dict[bytes, tuple[int, int]]] = {}
        """By the key of a row that anybody may write to any id, the range of ids where that is no litter."""
        self.naming_rows: Final[set[bytes]] = set()
        """The first bytes of rows that name objects.  Who writes one can fill the disks, and pays for no litter."""
        self.mirrored: Final[set[bytes]] = set()
        """The types whose rows a client may read directly if it may act for root."""
        self.ages: Final[dict[str, Callable[[Operation, int], int]]] = {}
        """By method: at a time in ns, the age of the blocks that an update names.  Those do not keep for ever."""
        for name in (VOID, GROUP, CHAIN):  # of the last two the members run, and never the body
            self.register(Method(name, 1, MethodClass.UPDATE, _void))

    def copy(self) -> "Registry":
        """Another one with the same contents, to which methods can be added apart."""
        other = Registry()
        other._methods.update(self._methods)
        other.sweepers.extend(self.sweepers)
        other.places.update(self.places)
        other.naming_rows.update(self.naming_rows)
        other.ages.update(self.ages)
        other.mirrored.update(self.mirrored)
        return other

    def register(self, method: Method) -> None:
        """Add a method, for all protocols from its own on.  A second of the same name and version is a LocalError."""
        key = (method.name, method.version)
        if key in self._methods:
            raise LocalError(f"method {method.name} version {method.version} is registered twice")
        for protocol in range(FIRST, PROTOCOL + 1):
            self._methods[method.name, version_in(protocol, method.version)] = method

    def query(
        self, name: str, *, version: int = 1, follow: Callable[[bytes], tuple[int, str, str] | None] | None = None
    ) -> Callable[[MethodBody], MethodBody]:
        """Decorator that registers a query."""

        def decorate(body: MethodBody) -> MethodBody:
            self.register(Method(name, version, MethodClass.QUERY, body, follow))
            return body

        return decorate

    def update(
        self, name: str, *, version: int = 1, grows: bool = False, any_id: bool = False
    ) -> Callable[[MethodBody], MethodBody]:
        """Decorator that registers an update."""

        def decorate(body: MethodBody) -> MethodBody:
            self.register(Method(name, version, MethodClass.UPDATE, body, grows=grows, any_id=any_id))
            return body

        return decorate

    def find(self, name: str, version: int) -> Method | None:
        """The method, or None when replicas of this release do not know it."""
        return self._methods.get((name, version))

    def age_ns(self, update: "Operation", wall_ns: int) -> int:
        """Of the oldest blocks that an update or its members name; 0 if there are none."""
        age_of = self.ages.get(update.method)
        oldest = 0 if age_of is None else age_of(update, wall_ns)
        for member in update.members:
            oldest = max(oldest, self.age_ns(member, wall_ns))
        return oldest

    def grows(self, update: "Operation | Call") -> bool:
        """Whether an update, or one of its members, is refused where disks are full."""
        method = self.find(update.method, update.version)
        return (method is not None and method.grows) or any(self.grows(member) for member in update.members)


class Operation:
    """One method call on one or several objects (Figure 3, line 102), with what makes it run exactly once.

    ``objects`` are ascending; ``types[i]`` is the type of ``objects[i]``.  ``home`` is the object whose duplicate
    cache remembers an update: the same at every re-issue.  Queries have no home, session or sequence.  Never changed.
    """

    __slots__ = (
        "_wire",
        "argument",
        "client_time",
        "credentials",
        "home",
        "lasting",
        "lease",
        "members",
        "method",
        "nonce",
        "objects",
        "passes",
        "sequence",
        "session",
        "since",
        "stake",
        "types",
        "version",
    )

    def __init__(
        self,
        objects: tuple[int, ...],
        types: tuple[str, ...],
        method: str,
        version: int,
        argument: bytes,
        credentials: Credentials,
        client_time: int = 0,
        home: int = 0,
        session: bytes = NO_SESSION,
        sequence: int = 0,
        received: bytes = b"",
        lease: bytes = b"",
        passes: bytes = b"",
        members: "tuple[Operation, ...]" = (),
        since: int = 0,
        lasting: bool = False,
        stake: int = 0,
        nonce: bytes = b"",
    ) -> None:
        """``received`` are the bytes it was parsed from, when it came over the network.

        ``lease`` is the caller's own and ``passes`` are for those of others; ``members``: a group's argument, parsed.
        ``since`` is the same in all attempts at an update: the ``client_time`` of the first, which need not give it.
        ``lasting``: the update may be sent again after days.  ``stake``: an object that must have the undisturbed mark
        of ``lease``.  ``nonce``: that of the private id of which the update makes an object.
        """
        self.objects: Final = objects
        self.types: Final = types
        self.method: Final = method
        self.version: Final = version
        self.argument: Final = argument
        self.credentials: Final = credentials
        self.client_time: Final = client_time
        self.home: Final = home
        self.session: Final = session
        self.sequence: Final = sequence
        self._wire = received
        self.lease: Final = lease
        self.passes: Final = passes
        self.members: Final = members
        self.since: Final = since or client_time
        self.lasting: Final = lasting
        self.stake: Final = stake
        self.nonce: Final = nonce

    @property
    def wire(self) -> bytes:
        """The bytes that go over the network and into the timestamp of an update."""
        if not self._wire:
            uid, gid, groups = self.credentials
            if self.lease or self.passes:
                header = pack((self.types, self.method, self.version, uid, gid, groups, self.lease, self.passes))
            else:
                header = pack((self.types, self.method, self.version, uid, gid, groups))
            count = len(self.objects)
            since = b"" if self.since == self.client_time else _WORD.pack(self.since)
            stake = _WORD.pack(self.stake) if self.stake else b""
            flagged = count | (_HAS_SINCE if since else 0) | (_LASTING if self.lasting else 0)
            flagged |= (_HAS_STAKE if stake else 0) | (_HAS_NONCE if self.nonce else 0)
            fixed = _FIXED.pack(self.client_time, self.home, self.session, self.sequence, len(header), flagged)
            ids = _IDS[count].pack(*self.objects)
            self._wire = b"".join((fixed, header, since, stake, self.nonce, ids, self.argument))
        return self._wire

    def context(self, argument: Any) -> Context:
        """Return what the method gets to see, given the unpacked argument."""
        return Context(
            self.objects, argument, self.credentials, self.client_time, self.lease, protocol_of(self.version)
        )

    def __eq__(self, other: object) -> bool:
        return self is other or (isinstance(other, Operation) and self.wire == other.wire)

    def __hash__(self) -> int:
        return hash(self.wire)


class _CallHeader:
    """What many operations have in common: what is called on which types, and for whom."""

    __slots__ = ("credentials", "has_members", "lease", "method", "passes", "types", "version")

    def __init__(
        self, types: tuple[str, ...], method: str, version: int, credentials: Credentials, lease: bytes, passes: bytes
    ) -> None:
        self.has_members: Final = method in (GROUP, CHAIN)
        self.lease: Final = lease
        self.passes: Final = passes
        self.types: Final = types
        self.method: Final = method
        self.version: Final = version
        self.credentials: Final = credentials


_FIXED: Final = struct.Struct(f">QQ{SESSION_BYTES}sQHB")
"""Client time, home, session, sequence; the length of the header and the number of objects, with four flags.  Behind it
lie the header in msgpack; since, stake and nonce if flagged; the ids; and the argument.  Journals hold this too."""
_HAS_SINCE: Final = 0x80
_LASTING: Final = 0x40
_HAS_STAKE: Final = 0x20
_HAS_NONCE: Final = 0x10
_WORD: Final = struct.Struct(">Q")
_FIXED_BYTES: Final = _FIXED.size
_SHAPE: Final = (tuple, str, int, int, int, tuple)
_SHAPE_WITH_LEASES: Final = (tuple, str, int, int, int, tuple, bytes, bytes)
_OBJECTS_MAX: Final = DEFAULT_LIMITS.objects_per_operation_max
_ARGUMENT_MAX: Final = DEFAULT_LIMITS.argument_bytes_max
_GROUPS_MAX: Final = DEFAULT_LIMITS.groups_max
_TYPE_NAME_MAX: Final = 32
_METHOD_NAME_MAX: Final = 64
_ID_END: Final = 1 << 32
_TIME_END: Final = 1 << 63
_ID_BYTES: Final = 8
_IDS: Final = [struct.Struct(f">{count}Q") for count in range(_OBJECTS_MAX + 1)]
"""The layout of the object ids, by their number."""
_HEADERS_KEPT: Final = 1_024
_SHORT_HEADER_BYTES: Final = 512
"""Longer ones, with hundreds of groups, are rare and not remembered: anybody can send them."""
_unpack: Final = msgpack.unpackb
_headers: Final[dict[bytes, _CallHeader]] = {}
"""One decode per distinct header: a client asks for few different ones, again and again."""


def parse_operation_untrusted(data: bytes) -> Operation:
    """An operation from its bytes, every field checked for type and bound.  Raises MalformedMessage.

    The bytes as sent are what gets hashed: another encoding of the same fields is another operation.
    """
    return _operation_untrusted(data, None)


def _operation_untrusted(data: bytes, group_time: int | None) -> Operation:
    client_time: int
    home: int
    session: bytes
    sequence: int
    length: int
    flagged: int
    objects: tuple[int, ...]
    since, stake, nonce = 0, 0, b""
    try:
        client_time, home, session, sequence, length, flagged = _FIXED.unpack_from(data)
        at, count = _FIXED_BYTES + length, flagged & (_HAS_NONCE - 1)
        if flagged & _HAS_SINCE:
            since, at = _WORD.unpack_from(data, at)[0], at + _ID_BYTES
        if flagged & _HAS_STAKE:
            stake, at = _WORD.unpack_from(data, at)[0], at + _ID_BYTES
        if flagged & _HAS_NONCE:
            nonce, at = data[at : at + NONCE_BYTES], at + NONCE_BYTES
        objects = _IDS[count].unpack_from(data, at)
    except (struct.error, IndexError) as error:
        raise MalformedMessage("operation cut short, or on too many objects") from error
    packed = data[_FIXED_BYTES : _FIXED_BYTES + length]
    header = _headers.get(packed)
    if header is None:
        header = _header_untrusted(packed)
    below = 0
    for obj in objects:
        if obj <= below:
            raise MalformedMessage("operation's objects not in ascending order")
        below = obj
    argument = data[at + _ID_BYTES * count :]
    sound = (
        count > 0
        and len(header.types) == count
        and len(argument) <= _ARGUMENT_MAX
        and client_time < _TIME_END
        and since < _TIME_END
        and (home == 0 or home in objects)
        and (stake == 0 or stake in objects)
    )
    if not sound:
        raise MalformedMessage("operation out of bounds")
    if group_time is not None:
        if header.has_members:
            raise MalformedMessage("a group in a group")
        client_time = time_within(client_time, group_time)
    return Operation(
        objects,
        header.types,
        header.method,
        header.version,
        argument,
        header.credentials,
        client_time,
        home,
        session,
        sequence,
        data,
        header.lease,
        header.passes,
        _members_untrusted(argument, objects, home, client_time) if header.has_members else (),
        since,
        bool(flagged & _LASTING),
        stake,
        nonce,
    )


def time_within(time: int, now: int) -> int:
    """When an update has happened: at the time that it gives if that was a short while ago, or else now."""
    return time if time and now - AGO_MAX_NS < time < now else now


def _members_untrusted(argument: bytes, objects: tuple[int, ...], home: int, group_time: int) -> tuple[Operation, ...]:
    try:
        wires = _unpack(argument, use_list=False, max_array_len=MEMBERS_MAX)
    except Exception as error:  # as for a header
        raise MalformedMessage("group's members are not msgpack, or too many") from error
    if type(wires) is not tuple or set(map(type, wires)) != {bytes}:
        raise MalformedMessage("group's members of a wrong shape")
    members = tuple([_operation_untrusted(wire, group_time) for wire in wires])
    if {obj for member in members for obj in member.objects} not in (set(objects), set(objects) - {home}):
        raise MalformedMessage("group on other objects than its members and its home")
    return members


def _header_untrusted(packed: bytes) -> _CallHeader:
    try:
        fields = _unpack(packed, use_list=False)
    except Exception as error:  # msgpack raises half a dozen unrelated types on bad input
        raise MalformedMessage("operation's calling is not msgpack") from error
    if type(fields) is not tuple or tuple(map(type, fields)) not in (_SHAPE, _SHAPE_WITH_LEASES):
        raise MalformedMessage("operation's calling of a wrong shape")
    types: tuple[Any, ...]
    groups: tuple[Any, ...]
    types, name, version, uid, gid, groups = fields[: len(_SHAPE)]
    lease, passes = fields[len(_SHAPE) :] or (b"", b"")
    sound = (
        len(types) <= _OBJECTS_MAX
        and all(type(kind) is str and len(kind) <= _TYPE_NAME_MAX for kind in types)
        and 0 < len(name) <= _METHOD_NAME_MAX
        and 0 <= version < _ID_END
        and 0 <= uid < _ID_END
        and 0 <= gid < _ID_END
        and (not groups or _sound_groups(groups))
        and len(lease) in (0, LEASE_BYTES)
        and len(passes) % LEASE_BYTES == 0
        and len(passes) <= PASSES_MAX * LEASE_BYTES
    )
    if not sound:
        raise MalformedMessage("operation's calling out of bounds")
    header = _CallHeader(types, name, version, Credentials(uid, gid, groups), lease, passes)
    if len(packed) <= _SHORT_HEADER_BYTES:
        if len(_headers) >= _HEADERS_KEPT:
            _headers.clear()
        _headers[packed] = header
    return header


def _sound_groups(groups: tuple[Any, ...]) -> bool:
    return len(groups) <= _GROUPS_MAX and set(map(type, groups)) == {int} and min(groups) >= 0 and max(groups) < _ID_END


@dataclass(frozen=True, slots=True)
class Call:
    """What a user of the update core asks for: a method on objects, by (id, type) in any order."""

    method: str
    objects: tuple[tuple[int, str], ...]
    argument: bytes
    credentials: Credentials
    home: int = 0
    """For updates: the object whose duplicate cache makes the update run exactly once."""
    fresh: frozenset[int] = frozenset()
    """For updates: objects that the caller has just invented an id for, so that nobody need be asked for them."""
    everyone: bool = False
    """For updates: have all replicas take part, also those that a quorum does not need."""
    large: bool = False
    """For queries: the answer may be long; one replica sends it whole and the others a digest."""
    version: int = 1
    """This is the version with which the method was registered.  The client sends it in the cluster's protocol."""
    time: int = 0
    """For updates: when it has happened, in ns of the wall clock; 0, or long ago: now."""
    lease: bytes = b""
    """The caller's lease tells a method who calls.  An update delegates new objects to it, and brings a report."""
    members: tuple[Operation, ...] = ()
    """For groups: what the argument holds."""
    session: bytes = NO_SESSION
    sequence: int = 0
    """Both for an update that must run once although several processes may send it; 0: the client numbers it."""
    is_first_try: bool = False
    """For an update that the caller has numbered: no process has sent it before."""
    since: int = 1
    """With them: a time, in ns of the wall clock, that all those processes give; best just before the first sends."""
    only_if: Callable[[], bool] | None = None
    """For updates: asked before each attempt, which waits a few seconds for a yes.  OutcomeUnknown if none comes."""
    guard: Callable[[], bytes] | None = None
    """For updates that may be queued: gives the claims that must not be revoked before they run."""
    for_update: bool = False
    """For queries in a batch: an update will follow, so histories are to come with MACs, as for a single query."""
    nonce: bytes = b""
    """An update that makes an object of a private id proves with this that the id is its own."""

    def under(self, lease: bytes) -> "Call":
        """The same update by the holder of a lease."""
        if not lease:
            return self
        return Call(
            self.method,
            self.objects,
            self.argument,
            self.credentials,
            self.home,
            self.fresh,
            self.everyone,
            self.large,
            self.version,
            self.time,
            lease,
            only_if=self.only_if,
            guard=self.guard,
            nonce=self.nonce,
        )


class Answer(NamedTuple):
    """What a query gives."""

    value: bytes
    followed: bytes | None = None
    """The answer of the method that the registered ``follow`` named, or None when it is not at hand."""


class QueryUpdate(Protocol):
    """The update core as the services on top of it see it; operations wait for a quorum and run exactly once."""

    async def query(self, *calls: Call) -> list[Answer]:
        """Answers in the order of the calls, each the newest established one of its objects."""

    async def update(self, call: Call) -> bytes:
        """The answer of an update that took effect exactly once, or failed deterministically without effect."""
