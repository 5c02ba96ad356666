"""From procedures to calls of the update core and back: what all procedures share."""

import copy
from collections.abc import Callable
from typing import Any, Final, Self

from msgpack import unpackb

from qunfs.nfs.beliefs import Beliefs
from qunfs.nfs.types import SET_TO_CLIENT_TIME, fattr3, ftype3, nfsstat3, sattr3, wcc_attr, wcc_data
from qunfs.objects import receipts
from qunfs.objects.codes import HOLE_BYTES
from qunfs.objects.ids import ROOT, is_directory, is_valid, new_id, new_private_id, type_of
from qunfs.objects.state import ATTRIBUTES, HOLES_AT, blocks_in
from qunfs.protocol.model.errors import NoRoom
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import Answer, Call, Credentials, QueryUpdate
from qunfs.protocol.model.packing import new_tuple, pack

ATTEMPTS: Final = 256
"""How often a procedure starts over because what it had read was no longer so; JUKEBOX after that.

Each new start means that another client has made progress.  There is a bound because that client may be malevolent.
"""

NEAR_MAX: Final = 4
"""So many directories in a directory share its preferred quorum: as many as files are often moved between."""

_FULL_KEPT: Final = 4096
"""How many full directories are remembered.  Forgetting one lets one more subdirectory share its quorum."""

_RESIDUE_BITS: Final = 32
"""Random bits that pick a preferred quorum: enough to be uniform modulo any number of servers."""

_NONCE_BITS: Final = 63
_BLOCK_BYTES: Final = 512
_NLINK: Final = 2
"""Its place in an attribute row."""

_ARGUMENT_BYTES_MAX: Final = DEFAULT_LIMITS.argument_bytes_max
_GROUPS_MAX: Final = DEFAULT_LIMITS.groups_max
_ID_END: Final = 1 << 32

_TYPES: Final = {int(kind): kind for kind in ftype3}
_STATUSES: Final = {int(status): status for status in nfsstat3}
_FILE: Final = ftype3.NF3REG
_DIRECTORY: Final = ftype3.NF3DIR
_NOTHING_SEEN: Final = wcc_data()


class Reply:
    """A method's answer: status, result, and the attributes of the objects that it looked at."""

    __slots__ = ("_nodes", "ok", "result", "status")

    def __init__(self, status: nfsstat3, result: Any = None, nodes: tuple[Any, ...] = ()) -> None:
        self.status, self.result = status, result
        self.ok = status is nfsstat3.NFS3_OK  # whether the method did what was asked
        self._nodes = nodes

    def saw(self, obj: int) -> bool:
        """Whether the method came to look at an object."""
        return obj in [node[0] for node in self._nodes]

    def attributes(self, obj: int) -> fattr3 | None:
        """Post-operation attributes of an object, if the method came to look at it."""
        for number, _, row in self._nodes:
            if number == obj:
                return fattr3_of(obj, row)
        return None

    def removed(self) -> list[int]:
        """The objects that have lost their last name."""
        return [obj for obj, _, row in self._nodes if not ATTRIBUTES.unpack_from(row)[_NLINK]]

    def wcc(self, obj: int) -> wcc_data:
        """Weak cache consistency data of an object."""
        for number, before, row in self._nodes:
            if number == obj:
                return new_tuple(wcc_data, (before and new_tuple(wcc_attr, before), fattr3_of(obj, row)))
        return _NOTHING_SEEN


def parse_answer(value: bytes) -> Reply:
    """The reply in an answer that a quorum vouches for."""
    status, result, nodes = unpackb(value, use_list=False)
    return Reply(_STATUSES[status], result, nodes)


def fattr3_of(obj: int, row: bytes) -> fattr3:
    """fattr3 from an object's attribute row, which is taken apart here: this runs once or twice for every answer."""
    numbers = ATTRIBUTES.unpack_from(row)
    type_, mode, nlink, uid, gid, size, major, minor, atime, mtime, ctime, generation = numbers
    store, rdev = row[ATTRIBUTES.size : HOLES_AT], (major, minor)
    kind = _TYPES[type_]
    used = -(-size // _BLOCK_BYTES) * _BLOCK_BYTES if kind is _FILE or kind is _DIRECTORY else 0
    if len(row) > HOLES_AT:
        used = (blocks_in(size) - int.from_bytes(row[HOLES_AT:], "big")) * HOLE_BYTES
    fields = kind, mode, nlink, uid, gid, size, used, rdev, ROOT, obj, atime, mtime, ctime, store, generation
    return new_tuple(fattr3, fields)


def changes_of(attributes: sattr3) -> tuple[object, ...]:
    """sattr3 as methods take it."""
    mode, uid, gid, size, atime, mtime, wrote, store, generation, _ = attributes
    if atime is SET_TO_CLIENT_TIME:
        atime = True
    if mtime is SET_TO_CLIENT_TIME:
        mtime = True
    return mode, uid, gid, size, atime, mtime, wrote, store, generation


class Unsendable(Exception):
    """No operation can carry an argument; replicas would take one that does for garbage and hang up."""

    def __init__(self, status: nfsstat3) -> None:
        super().__init__(status.name)
        self.status = status


def _pack(argument: object) -> bytes:
    """An argument as it travels.  Raises Unsendable."""
    try:
        packed = pack(argument)
    except OverflowError:  # more than 64 bits, which nothing that RFC 1813 knows has
        raise Unsendable(nfsstat3.NFS3ERR_INVAL) from None
    if len(packed) > _ARGUMENT_BYTES_MAX:  # names, or a symlink's target
        raise Unsendable(nfsstat3.NFS3ERR_NAMETOOLONG)
    return packed


def _check_credentials(cred: Credentials) -> None:
    """Raise ValueError for credentials that AUTH_SYS (RFC 5531, appendix A) has no room for, or too many groups."""
    uid, gid, groups = cred
    if not (
        0 <= uid < _ID_END
        and 0 <= gid < _ID_END
        and (not groups or (len(groups) <= _GROUPS_MAX and min(groups) >= 0 and max(groups) < _ID_END))
    ):
        raise ValueError(f"no operation can carry uid {uid}, gid {gid} and {len(groups)} groups: 32 bits, at most 1024")


class Procedures:
    """What the groups of procedures have in common."""

    def __init__(self, core: QueryUpdate, n: int, randbits: Callable[[int], int], *, spreads: bool = True) -> None:
        """``spreads``: whether wide directories below the root give their subdirectories other preferred quorums."""
        self._spreads = spreads
        self._core, self._randbits = core, randbits
        self._servers: Callable[[], int] = getattr(core, "server_count", lambda: n)
        """A core that follows a resize knows how many servers there are by now."""
        self._client: int | None = getattr(core, "index", None)
        """The number by which replicas know the core.  A core without one has no private ids."""
        self._removed: Callable[[int], None] = getattr(core, "removed", lambda _: None)
        """Tells a core that caches something of objects."""
        self.can_update: Callable[[int], bool] = getattr(core, "can_update", lambda _: True)
        """Whether the core could send an update of an object without asking for its histories first."""
        self.round_trip_s: Callable[[], float] = getattr(core, "fastest_query_s", lambda: 0.0)
        """How far away the replicas are."""
        self._is_queued: Callable[[int], bool] = getattr(core, "is_queued", lambda _: False)
        """Whether an update of an object waits for write-back.  Others see it late, so no belief is outlasted."""
        self._row_here: Callable[[int, Credentials], bytes | None] = getattr(core, "attributes_here", lambda *_: None)
        """This returns the attribute row of an object that is delegated to the core."""
        self.on_root: Callable[[fattr3, Credentials, bytes], None] | None = None
        """Called with each root of replicated contents that arrives, its file's attributes and the user who asked."""
        self._beliefs = Beliefs()
        self._full: dict[int, None] = {}
        """Directories last seen with NEAR_MAX subdirectories or more."""
        self._receipt: tuple[bytes, int] | None = None
        self._before_update: Callable[[], None] | None = None

    def with_receipt(self, tag: bytes, now_ns: int, before_update: Callable[[], None] | None = None) -> Self:
        """The service for one procedure that changes names.  With the same 16 bytes it runs once, whoever calls it.

        ``before_update`` is called before each attempt, and may raise an error to end the procedure.
        """
        service = copy.copy(self)
        service._receipt, service._before_update = (tag, now_ns), before_update
        return service

    @property
    def _n(self) -> int:
        return self._servers()

    @property
    def core(self) -> QueryUpdate:
        return self._core

    def through(self, core: QueryUpdate) -> Self:
        """The same service on something that stands before its core."""
        service = copy.copy(self)
        service._core = core
        return service

    async def _unless_done(self, cred: Credentials, directory: int, refusal: Reply) -> Reply:
        """A refusal that came before the method could run, unless the procedure has taken effect already."""
        if self._receipt is None or not is_valid(directory):
            return refusal
        (first,) = await self._query_all([query_call(cred, receipts.FIND, directory, self._receipt)])
        return parse_answer(first.value) if first.value else refusal

    async def _named(self, directory: int, name: bytes, obj: int, reply: Reply) -> None:
        """Finish an update that has given a name to an object."""
        if not self._is_queued(obj):
            await self._beliefs.outlast_type(directory, name, reply.attributes(obj))

    def _attributes_with_root(self, cred: Credentials, obj: int, reply: Reply) -> fattr3 | None:
        """Return the attributes in a reply to GETATTR or CONTENTS, and pass its root to ``on_root``."""
        attributes = reply.attributes(obj)
        # The replicas may still refuse a queued commit, so its root must not be cached.
        if self.on_root and attributes and isinstance(reply.result, bytes) and not self._is_queued(obj):
            self.on_root(attributes, cred, reply.result)
        return attributes

    def _new_id(self, parent: int, is_directory: bool) -> tuple[int, bytes]:
        """An id and its nonce.  Files and the first few directories share their parent's preferred quorum."""
        near = parent if not is_directory or self._shares_quorum(parent) else self._randbits(_RESIDUE_BITS)
        if self._client is None:
            return new_id(near % self._n, self._n, is_directory, self._randbits), b""
        return new_private_id(self._client, near % self._n, self._n, is_directory, self._randbits(_NONCE_BITS))

    def _shares_quorum(self, parent: int) -> bool:
        """Sharing saves replicas fetches, but the root and wide directories must spread the work over all servers."""
        return parent != ROOT and not (self._spreads and parent in self._full)

    def _saw_directory(self, obj: int, seen: fattr3 | None) -> None:
        """Remember whether a directory has few or many others in it."""
        if seen is None:
            return
        if seen.nlink < NEAR_MAX + 2:  # its own name, "." and a ".." in each
            self._full.pop(obj, None)
            return
        self._full[obj] = None
        if len(self._full) > _FULL_KEPT:
            del self._full[next(iter(self._full))]

    async def _query(
        self, cred: Credentials, method: str, obj: int, argument: object = None, *, large: bool = False
    ) -> Reply:
        """Ask one object."""
        if not is_valid(obj):
            return Reply(nfsstat3.NFS3ERR_BADHANDLE)
        try:
            call = query_call(cred, method, obj, argument, large=large)
        except Unsendable as error:
            return Reply(error.status)
        return parse_answer((await self._query_all([call]))[0].value)

    async def _query_all(self, calls: list[Call]) -> list[Answer]:
        return await self._core.query(*calls)

    async def _update(
        self,
        cred: Credentials,
        method: str,
        objects: tuple[int, ...],
        argument: object,
        *,
        home: int,
        fresh: tuple[int, ...] = (),
        more: tuple[int, ...] = (),
        time: int = 0,
        nonce: bytes = b"",
    ) -> Reply:
        """Update objects of the namespace (``more``: others besides, whose ids nobody outside gave)."""
        _check_credentials(cred)
        for obj in objects:
            if not is_valid(obj):
                return Reply(nfsstat3.NFS3ERR_BADHANDLE)
        if self._before_update is not None:
            self._before_update()
        named = tuple([(obj, type_of(obj)) for obj in {*objects, *more}])
        if self._receipt is not None and method in receipts.METHODS:
            method, argument = receipts.ONCE + method, (self._receipt[0], argument)
        try:
            packed = _pack(argument)
        except Unsendable as error:
            return Reply(error.status)
        call = Call(method, named, packed, cred, home=home, fresh=frozenset(fresh), time=time, nonce=nonce)
        try:
            reply = parse_answer(await self._core.update(call))
        except NoRoom:
            return await self._unless_done(cred, home, Reply(nfsstat3.NFS3ERR_NOSPC))
        for obj in reply.removed():
            self._removed(obj)
        return reply


def query_call(cred: Credentials, method: str, obj: int, argument: object = None, *, large: bool = False) -> Call:
    """A query of one object.  Raises Unsendable."""
    _check_credentials(cred)
    return Call(method, ((obj, type_of(obj)),), _pack(argument), cred, large=large)


def not_a_directory(*objects: int) -> bool:
    """Whether one of the handles that should name directories names something else."""
    return False in [is_directory(obj) or not is_valid(obj) for obj in objects]
