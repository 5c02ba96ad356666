"""Several calls as one update (docs/internals/protocol.md, "Groups")."""

from collections.abc import Callable, Sequence
from typing import Final

import msgpack

from qunfs.protocol.client.context import ClientContext, Running, ids_and_types
from qunfs.protocol.client.update import refusal_of, update
from qunfs.protocol.model.errors import NoRoom, QunfsError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import GROUP, MEMBERS_MAX, NO_SESSION, Call, Code, Operation, Registry, time_within
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocols import FIRST, protocol_of, version_in

_OBJECTS_MAX: Final = DEFAULT_LIMITS.objects_per_operation_max - 1
"""A chain has its home besides."""
_FRAMING_BYTES: Final = 3
"""What msgpack puts before each member, and before all of them."""
BYTES_MAX: Final = DEFAULT_LIMITS.argument_bytes_max - _FRAMING_BYTES * (MEMBERS_MAX + 1)
_LAST_ANSWERING: Final = int(Code.FAILED)


def as_member(call: Call, wall_ns: int, lease: bytes = b"", protocol: int = FIRST) -> Operation:
    """A call as it travels in a group, which has the session and sequence number for all.  ``lease``: not its own."""
    ids, types = ids_and_types(call)
    time, lease = time_within(call.time, wall_ns), lease or call.lease
    called = (call.method, version_in(protocol, call.version), call.argument, call.credentials)
    return Operation(ids, types, *called, time, call.home, lease=lease, nonce=call.nonce)


class Group:
    """The members of an update that is being put together."""

    def __init__(self) -> None:
        self.members: Final[list[Operation]] = []
        self.types: Final[dict[int, str]] = {}
        self.fresh: Final[set[int]] = set()
        self.conditions: Final[list[Callable[[], bool]]] = []
        """Of its members: see ``Call.only_if``."""
        self._bytes = 0

    def add(self, member: Operation, fresh: frozenset[int]) -> bool:
        """Take another member if it fits; whether it did."""
        new = [obj for obj in member.objects if obj not in self.types]
        size = self._bytes + len(member.wire)
        if len(self.members) >= MEMBERS_MAX or len(self.types) + len(new) > _OBJECTS_MAX or size > BYTES_MAX:
            return False
        for obj in new:
            self.types[obj] = member.types[member.objects.index(obj)]
            if obj in fresh:
                self.fresh.add(obj)
        self.members.append(member)
        self._bytes = size
        return True

    def call(self, method: str, session: bytes = NO_SESSION, sequence: int = 0) -> Call:
        """The update, a GROUP or a CHAIN; its home is that of the first member, and its protocol the latest."""
        first = self.members[0]
        return Call(
            method,
            tuple(self.types.items()),
            pack([member.wire for member in self.members]),
            first.credentials,
            first.home,
            frozenset(self.fresh),
            version=version_in(max([protocol_of(member.version) for member in self.members])),
            members=tuple(self.members),
            session=session,
            sequence=sequence,
            since=first.client_time or 1,
            only_if=self._all_hold if self.conditions else None,
        )

    def _all_hold(self) -> bool:
        return False not in [only_if() for only_if in self.conditions]


def update_together(context: ClientContext, group: Group) -> Running:
    """For each member its answer or its error.  The caller is first in the queues of all objects."""
    context.counters["groups"] += 1
    context.counters["grouped updates"] += len(group.members)
    try:
        answer = yield from update(context, group.call(GROUP), queued=True)
        return _results(answer)
    except NoRoom as error:
        no_room = error
    rest = _needing_no_room(context.registry, group.members)
    rest.conditions.extend(group.conditions)
    results: list[bytes | QunfsError] = []
    if rest.members:
        answer = yield from update(context, rest.call(GROUP), queued=True)
        results = _results(answer)
    return [no_room if context.registry.grows(member) else results.pop(0) for member in group.members]


def _needing_no_room(registry: Registry, members: Sequence[Operation]) -> Group:
    """Full disks must not stop a removal because it was queued beside a creation."""
    rest = Group()
    for member in members:
        if not registry.grows(member):
            rest.add(member, frozenset())
    return rest


def _results(answer: bytes) -> list[bytes | QunfsError]:
    return [value if code <= _LAST_ANSWERING else refusal_of(Code(code)) for code, value in msgpack.unpackb(answer)]
