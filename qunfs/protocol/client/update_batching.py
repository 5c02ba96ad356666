"""Batch several calls into one update.

Updates of one object cannot overlap, so each would take a round trip of its own.  A *group* is one update whose
argument lists several others, its *members*.  Replicas run them in order under one record, and return an answer for
each.  :mod:`.state_machine` forms groups from the updates that have queued up, and write-back uses them too.

* No member overtakes an earlier operation on its objects.
* Each member has its own credentials, time and answer.  One that fails has no effect, and the others continue.
* Replicas admit or refuse a group as a whole.  So a user's first update goes alone, and if there is no space for a
  group, its members are sent again one by one.
* An update of a user-defined type fails as a member.  Replicas may differ on whether to run it, but would all accept
  the group.

Write-back uses a *chain*, a group that stops at its first failure.  A chain's duplicate-request cache is on an object
of its own, one for each mount and preferred quorum.  Any other object could be removed and reaped before a killed
mount's journal is sent again.
"""

from collections.abc import Callable
from typing import Final

import msgpack

from qunfs.protocol.client.context import ClientContext, Running, ids_and_types
from qunfs.protocol.client.update import refusal_of, update
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import NoSpace, OperationRefused, OutcomeUnknown, QunfsError, Unrepairable
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import GROUP, MEMBERS_MAX, NO_SESSION, Code, Operation, time_within
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import protocol_of, version_in

_OBJECTS_MAX: Final = DEFAULT_LIMITS.objects_per_operation_max - 1
"""Default for the maximum number of objects in a group of updates.

One slot is left for the object that holds the duplicate-request cache of a write-back batch (a CHAIN).
"""
_FRAMING_BYTES: Final = 3
"""Bytes of msgpack framing before each member, and before the list of members."""
BYTES_MAX: Final = DEFAULT_LIMITS.argument_bytes_max - _FRAMING_BYTES * (MEMBERS_MAX + 1)
_LAST_ANSWERING: Final = int(Code.FAILED)
"""The highest result code with which a member has the method's own answer.  Higher codes are refusals."""


def as_member(call: Call, wall_ns: int, protocol: int, lease: bytes = b"") -> Operation:
    """Convert a call to an operation that can be a member of a group.

    A member has no session or sequence number, because the group has them.  ``lease`` overrides the call's own lease.
    """
    ids, types = ids_and_types(call)
    time = time_within(call.time, wall_ns)
    lease = lease or call.lease
    called = (call.method, version_in(protocol, call.version), call.argument, call.credentials)
    return Operation(ids, types, *called, time, call.home, lease=lease, nonce=call.nonce)


class Group:
    """A batch of operations that is being assembled into one update."""

    def __init__(self, objects_max: int = _OBJECTS_MAX) -> None:
        self._objects_max: Final = objects_max
        self.members: Final[list[Operation]] = []
        self.types: Final[dict[int, str]] = {}
        """Map from each object of any member to its type."""
        self.fresh: Final[set[int]] = set()
        self.conditions: Final[list[Callable[[], bool]]] = []
        """The ``Call.only_if`` conditions of the members."""
        self._bytes = 0

    def add(self, member: Operation, fresh: frozenset[int]) -> bool:
        """Add a member if it fits the group's limits, and return whether it was added."""
        new = [obj for obj in member.objects if obj not in self.types]
        size = self._bytes + len(member.wire)
        if len(self.members) >= MEMBERS_MAX or len(self.types) + len(new) > self._objects_max or size > BYTES_MAX:
            return False
        for obj in new:
            self.types[obj] = member.types[member.objects.index(obj)]
            if obj in fresh:
                self.fresh.add(obj)
        self.members.append(member)
        self._bytes = size
        return True

    def call(self, method: str, session: bytes = NO_SESSION, sequence: int = 0) -> Call:
        """Return the group as one call.  ``method`` is GROUP, or CHAIN to stop at the first member that fails.

        The call uses the first member's duplicate-request cache (``home``) and the latest protocol of any member.
        """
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
    """Run a group as one update, and return each member's answer or error.

    The client runs its operations on each object in FIFO order, and the caller must already be first in line for all
    the group's objects.
    """
    context.counters["groups"] += 1
    context.counters["grouped updates"] += len(group.members)
    try:
        answer = yield from update(context, group.call(GROUP), queued=True)
        return _results(answer)
    except NoSpace as error:
        if len(group.members) == 1:
            return [error]
    results: list[bytes | QunfsError] = []
    for member in group.members:  # A removal must not fail just because it was batched with an update that needs space.
        alone = Group()
        alone.add(member, frozenset())
        alone.conditions.extend(group.conditions)
        try:
            answer = yield from update(context, alone.call(GROUP), queued=True)
            results += _results(answer)
        except (OperationRefused, OutcomeUnknown, Unrepairable) as failure:
            results.append(failure)
    return results


def _results(answer: bytes) -> list[bytes | QunfsError]:
    return [value if code <= _LAST_ANSWERING else refusal_of(Code(code)) for code, value in msgpack.unpackb(answer)]
