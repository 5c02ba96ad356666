"""Methods, the state that they run on, and the registry of those that replicas run (Figure 3, lines 100-101).

The protocol knows nothing about files or directories.  It replicates *objects*, and the layers above register the
methods that read and change them.  An object's state is an ordered map from bytes to bytes, whose entries are called
*rows*.  Keys that start with a zero byte are reserved for the protocol (``replica/execution.py``).

Each replica runs a method for itself.  So a method must be a deterministic function of its ``Context`` and the state of
its objects, and of nothing else.

The ``Registry`` also has the hooks through which those layers inform a replica about their rows, since the protocol may
not import them.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import Final, NamedTuple, Protocol

from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import CHAIN, GROUP, VOID, VOID_ANSWER, Context, Operation
from qunfs.protocol.model.protocol_numbers import FIRST, PROTOCOL, version_in

RESERVED_PREFIX: Final = b"\x00"
"""Prefix of the keys in an object's state that are reserved for the protocol and hidden from methods."""
FIRST_ROW: Final = b"\x01"
"""The lowest key that methods can see."""
TYPE_KEY: Final = b"\x00t"
"""Key of the row that stores an object's type, which the first update sets for good."""
FINAL_KEY: Final = b"\x00z"
"""Key of the row that marks an object as removed.  The value starts with the removal time in ns, as 8 bytes."""


class MethodClass(IntEnum):
    """The class of a method: a query only reads, and an update may write (Figure 3, line 100)."""

    QUERY = 0
    UPDATE = 1


class ObjectView(Protocol):
    """One version of an object's state as a method sees it: an ordered map whose writes go to an overlay."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it is absent."""

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key."""

    def delete(self, key: bytes) -> None:
        """Remove a key if present."""

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the (key, value) pairs with start <= key < stop, in ascending order."""


class MethodFailed:
    """The return value with which a method fails deterministically.

    No version is created, and the client receives ``answer``.
    """

    __slots__ = ("answer",)

    def __init__(self, answer: bytes) -> None:
        self.answer: Final = answer


MethodBody = Callable[[Mapping[int, ObjectView], Context], bytes | MethodFailed]


@dataclass(frozen=True, slots=True)
class Method:
    """A registered method of an object type."""

    name: str
    version: int
    kind: MethodClass
    body: MethodBody
    follow: Callable[[bytes], tuple[int, str, str] | None] | None = None
    """For queries: a function from the answer to a follow-up query (object, type, method), or to None.

    The follow-up's answer is sent in the same reply.  LOOKUP uses this for the attributes of the child.
    """
    grows: bool = False
    """True for an update that needs space, and is therefore refused when disks are full."""
    alone: bool = False
    """True for an update that may not be batched with others, because replicas may lack it or differ on it.

    They would all accept the batch regardless, and so diverge.
    """
    any_id: bool = False
    """True for the superuser's restore and repair updates, which may create an object under any client's id.

    Other updates need the nonce from which such an id is derived (:mod:`private_ids`).
    """
    raw: bool = False
    """True for a method that only a resize of the cluster may call.

    Type checks, delegations, the duplicate-request cache and the limit on records for unused ids do not apply to it.
    """
    for_admins: bool = False
    """True for a resize-only (``raw``) query that is also open to every client that may act as root."""
    loads_objects: bool = False
    """True for an update that bypasses the methods of user-defined types.

    Replicas admit it only while cluster.toml allows that (``Limits.loads_objects``).  It must also run ``alone``, since
    replicas get a changed cluster.toml at different times.
    """


class TypeFile(NamedTuple):
    """The source file of a user-defined type, as a replica has loaded it."""

    source: bytes
    file_hash: int
    sha256: str
    versions: list[int]
    """The versions that it serves, as a user writes them, beginning with its own."""


def _void(_views: Mapping[int, ObjectView], _context: Context) -> bytes:
    return VOID_ANSWER


class Registry:
    """The table of all methods that replicas run, by name and version."""

    def __init__(self) -> None:
        self._methods: dict[tuple[str, int], Method] = {}
        self.sweepers: Final[list[Callable[[ObjectView, int], None]]] = []
        """Callbacks that drop other expired rows whenever an update sweeps the duplicate-request cache.

        Each receives the state of the object that holds that cache, and the update's time.
        """
        self.places: Final[dict[bytes, tuple[int, int]]] = {}
        """Map from the key of a row that any client may write on any object to the range of ids meant for it.

        An object created with that row outside the range counts against the client's limit on wasted ids.
        """
        self.naming_rows: Final[set[bytes]] = set()
        """The first bytes of the keys of rows that name objects, such as directory entries.

        An update that writes such a row is exempt from the limit on wasted ids: its client could fill the disks anyway.
        """
        self.mirrored: Final[set[bytes]] = set()
        """The object types whose rows a client may read directly if it may act as root."""
        self.leased: Final[set[str]] = set()
        """The names of the queries that earn a read lease.  Those that clients poll for changes should not."""
        self.permissions_of: Callable[[ObjectView], bytes] | None = None
        """Function that returns the result of the query ``read_leases.PERMISSIONS`` at this version of a directory."""
        self.ages: Final[dict[str, Callable[[Operation, int], int]]] = {}
        """Map from method name to a function that returns the age of the blocks that an update refers to.

        The function takes the update and the time in ns.  Age matters because unreferenced blocks are eventually
        deleted.
        """
        self.stays_within: Callable[[int, Operation, Mapping[int, ObjectView]], bool] | None = None
        """Function that returns whether a client confined to a volume may run an operation on these versions."""
        self.volume_of: Callable[[int, ObjectView], int] | None = None
        """Function that returns the volume in which this version of an object lies, or 0."""
        self.awaited_row: Callable[[ObjectView, int, bytes], bytes] | None = None
        """Function that returns the key of the row that a client's Watch for a name waits for, or ``b""``."""
        self.own_types: dict[str, TypeFile] = {}
        """Map from the name of each user-defined type to its file.  Only their methods have a slash in the name."""
        for name in (VOID, GROUP, CHAIN):  # For GROUP and CHAIN the members run, and this body never does.
            self.register(Method(name, 1, MethodClass.UPDATE, _void))

    def copy(self) -> Registry:
        """Return a copy of the registry, to which methods can be added without affecting the original."""
        other = Registry()
        other._methods.update(self._methods)
        other.sweepers.extend(self.sweepers)
        other.places.update(self.places)
        other.naming_rows.update(self.naming_rows)
        other.leased.update(self.leased)
        other.ages.update(self.ages)
        other.mirrored.update(self.mirrored)
        other.permissions_of = self.permissions_of
        other.stays_within = self.stays_within
        other.volume_of = self.volume_of
        other.awaited_row = self.awaited_row
        return other

    def use_own_types(self, other: Registry) -> None:
        """Replace all user-defined types and their methods with those of another registry."""
        built_in = {key: method for key, method in self._methods.items() if "/" not in method.name}
        self._methods = other._methods | built_in
        self.own_types = other.own_types

    def register(self, method: Method) -> None:
        """Add a method for its own protocol and all later ones.  Raises LocalError if name and version are taken.

        That includes protocols before OLDEST, in which some queries still arrive (:mod:`.protocol_numbers`).
        """
        key = (method.name, method.version)
        if key in self._methods:
            raise LocalError(f"method {method.name} version {method.version} is registered twice")
        for protocol in range(FIRST, PROTOCOL + 1):
            self._methods[method.name, version_in(protocol, method.version)] = method

    def query(
        self, name: str, *, version: int = 1, follow: Callable[[bytes], tuple[int, str, str] | None] | None = None
    ) -> Callable[[MethodBody], MethodBody]:
        """Return a decorator that registers a function as a query method."""

        def decorate(body: MethodBody) -> MethodBody:
            self.register(Method(name, version, MethodClass.QUERY, body, follow))
            return body

        return decorate

    def update(
        self, name: str, *, version: int = 1, grows: bool = False, any_id: bool = False, loads_objects: bool = False
    ) -> Callable[[MethodBody], MethodBody]:
        """Return a decorator that registers a function as an update method."""

        def decorate(body: MethodBody) -> MethodBody:
            self.register(
                Method(
                    name,
                    version,
                    MethodClass.UPDATE,
                    body,
                    grows=grows,
                    alone=loads_objects,
                    any_id=any_id,
                    loads_objects=loads_objects,
                )
            )
            return body

        return decorate

    def find(self, name: str, version: int) -> Method | None:
        """Return the method with this name and version, or None if it is not registered."""
        return self._methods.get((name, version))

    def age_ns(self, update: Operation, wall_ns: int) -> int:
        """Return the age of the oldest blocks that an update or its members refer to, or 0 if there are none."""
        age_of = self.ages.get(update.method)
        oldest = 0 if age_of is None else age_of(update, wall_ns)
        for member in update.members:
            oldest = max(oldest, self.age_ns(member, wall_ns))
        return oldest

    def grows(self, update: Operation | Call) -> bool:
        """Return whether an update or any of its members needs space, and is therefore refused when disks are full."""
        method = self.find(update.method, update.version)
        return (method is not None and method.grows) or any(self.grows(member) for member in update.members)
