"""What watches over delegations and groups: which updates took effect, and what their callers were told.

Each update gets a number, which travels as the version of its method.  So it can be recognised in any group, chain or
journal.  Its fate is read from the established records, and never from a client.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from math import inf
from typing import Final

from qunfs.objects import REGISTRY
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import Candidate, LogicalTimestamp
from qunfs.protocol.model.lease import (
    LeaseRow,
    LeaseState,
    WriteBackStage,
    is_lease_object,
    object_of,
    unpack_lease_row,
)
from qunfs.protocol.model.methods import MethodClass, MethodFailed, Registry
from qunfs.protocol.model.operation import Context, Operation
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.store.interface import NO_ROWS, Overlay
from tests.simulation.files_journal import TreeOracles
from tests.simulation.oracles import Violation
from tests.support.ledgers import unpack
from tests.support.simulated_clock import Clock

NUMBERS: Final = range(100_002, 101_000)
"""These versions stand for no protocol."""
GRACE_S: Final = 2.0
"""What a holder is promised, from a recall or from a reader's step on, to send what it has gathered."""
HEARTBEAT_WITHIN_S: Final = 1.5
"""A heartbeat renews that promise if it comes so soon after its start or its last renewal."""
_LEASE_ROW: Final = b"\x00s"


@cache
def numbered_registry() -> Registry:
    """The production methods, and each update again under every number."""
    registry = Registry()
    for method in REGISTRY._methods.values():
        if registry.find(method.name, method.version) is None:
            for version in (method.version, *(NUMBERS if method.kind is MethodClass.UPDATE else ())):
                registry.register(replace(method, version=version))
    return registry


def answer_of(call: Call, states: Mapping[int, dict[bytes, bytes]], wall_ns: int) -> bytes:
    """Return what the production method answers on these states, which are in the order of their ids."""
    views = {obj: Overlay(NO_ROWS, b"", rows) for obj, rows in states.items()}
    context = Context(tuple(views), unpack(call.argument), call.credentials, wall_ns, protocol=PROTOCOL)
    answer = REGISTRY.find(call.method, 1).body(views, context)
    return answer.answer if isinstance(answer, MethodFailed) else answer


@dataclass(eq=False)
class Asked:
    """An update that a procedure has asked for."""

    client: int
    call: Call
    lease: bytes
    acknowledged: float = inf
    """The number of the last update that had been asked for when this one was acknowledged."""
    version: LogicalTimestamp | None = None
    """This is the first version of its objects that has its effect."""
    was_late: bool = False
    """It took effect when its holder's time was over."""
    is_refused: bool = False
    is_abandoned: bool = False
    is_overtaken: bool = False
    """Others went ahead of its holder, so replicas may refuse it."""
    is_forgotten: bool = False
    """Its holder was killed when it had had to empty its journal."""
    takes_in: Asked | None = None
    """The update that was folded into it, and shares its fate."""

    @property
    def has_effect(self) -> bool:
        return self.version is not None

    def __str__(self) -> str:
        return f"update {self.call.version} ({self.call.method}) of c{self.client}"

    def meets(self, call: Call) -> bool:
        return not set(self.call.objects).isdisjoint(call.objects)


class DelegationOracles(TreeOracles):
    """The invariants of runs on files, and the promises of docs/reference/semantics.md about delegations."""

    def __init__(self, quorums: QuorumSystem, malevolent: Sequence[int], clock: Clock) -> None:
        super().__init__(quorums, (), malevolent)
        self._clock = clock
        self.asked: dict[int, Asked] = {}
        self.tainted: set[int] = set()
        """Objects that somebody has tried to change with forged passes."""
        self._recalled: dict[bytes, float] = {}
        self._asked_since: dict[bytes, float] = {}
        """These leases are at the stage at which a reader waits."""
        self._heartbeats: dict[bytes, int] = {}
        self._renewed: dict[bytes, float] = {}
        self._last_in: dict[int, Asked] = {}
        """By the number of a CREATE, the last update that was folded into it."""

    # ---- what clients report

    def number(self, client: int, call: Call, lease: bytes) -> Asked:
        """An update begins."""
        number = NUMBERS[len(self.asked)]
        self.asked[number] = Asked(client, replace(call, version=number), lease)
        return self.asked[number]

    def answered(self, asked: Asked, is_ok: bool, may_gather: bool) -> None:
        """An update has been answered."""
        if is_ok != asked.has_effect and not (is_ok and may_gather):
            raise Violation(f"answers: {asked} is told that it {'has' if is_ok else 'has not'} taken effect")
        asked.is_refused = not is_ok
        if is_ok:
            asked.acknowledged = max(self.asked)

    def folded(self, first: int, both: Operation) -> None:
        """A journal has one update for two.  It has the number of the second, unless the first is a CREATE."""
        earlier = self._last_in.get(first, self.asked[first])
        second = self.asked[both.version]
        if both.version == first:
            second = self._last_in[first] = next(
                asked
                for asked in self.asked.values()
                if (asked.client, asked.call.method) == (earlier.client, "attr.setattr")
                and asked.call.home in self.asked[first].call.fresh
                and not (asked.takes_in or asked.is_refused or asked.is_abandoned)
            )
        second.takes_in = earlier

    def owed(self, client: int | None = None) -> list[Asked]:
        """What is acknowledged and has not taken effect, of one client or of all."""
        return [
            asked
            for asked in self.asked.values()
            if asked.acknowledged < inf and not asked.has_effect and client in (None, asked.client)
        ]

    def check_sent(self, earlier: Sequence[Asked]) -> None:
        """These updates must have taken effect by now."""
        for asked in earlier:
            if not (asked.has_effect or asked.is_overtaken or asked.is_forgotten or self.tainted):
                raise Violation(f"lost: {asked} was acknowledged and has not taken effect")

    def check_copy(self, client: int, call: Call, wall_ns: int, answer: bytes) -> None:
        """A holder has answered by itself: unless it is ahead of them, the established states must say the same."""
        objects = tuple(sorted(obj for obj, _ in call.objects))
        if self.tainted.intersection(objects) or any(asked.meets(call) for asked in self.owed(client)):
            return
        self.seen["answers from copies compared"] += 1
        if answer != answer_of(call, {obj: self.state(obj) for obj in objects}, wall_ns):
            raise Violation(f"stale: c{client} has answered {call.method} from an outdated copy")

    def check_lease(self, client: int, lease: bytes, seconds: float) -> None:
        """A holder relies on a lease, which lasts so long by its clock."""
        if self._clock.now > self._wanted_since(lease) + seconds:
            raise Violation(f"stale: c{client} relies on a lease that was recalled or asked long ago")

    def is_past_grace(self, lease: bytes) -> bool:
        """Return whether others may go ahead of what is queued under a lease."""
        return self._clock.now >= self._grace_from(lease) + GRACE_S

    def _grace_from(self, lease: bytes) -> float:
        return max(self._wanted_since(lease), self._renewed.get(lease, -inf))

    def _wanted_since(self, lease: bytes) -> float:
        return min(self._recalled.get(lease, inf), self._asked_since.get(lease, inf))

    def row_of(self, lease: bytes) -> LeaseRow:
        """Return the established row of a lease object that has been opened."""
        return unpack_lease_row(self.state(object_of(lease))[_LEASE_ROW])

    def check_told(self, client: int, lines: int, conflicts: int) -> None:
        """All is over, and a client has logged so many refusals and conflicts."""
        was_overtaken = any(asked.is_overtaken for asked in self.asked.values() if asked.client == client)
        if lines + conflicts and not (was_overtaken or self.tainted):
            raise Violation(f"exactly once: replicas refuse an update of c{client}, whom nobody has overtaken")
        self.seen["names in conflict"] += conflicts
        self.check_sent(self.owed(client))
        folded = [asked.takes_in for asked in self.asked.values()]
        dropped = [str(asked) for asked in self.owed(client) if not asked.is_forgotten and asked not in folded]
        self.seen["updates dropped"] += len(dropped)
        if len(dropped) > lines:
            raise Violation(f"lost: {dropped} were dropped, and {lines} logged")

    # ---- what is established

    def _establish(self, record: Candidate) -> None:
        super()._establish(record)
        for obj in filter(is_lease_object, record.objects):
            self._follow_lease(obj)
        for _, member in self.effective_in(record.src):
            if member.version in self.asked:
                self._took_effect(self._last_in.get(member.version, self.asked[member.version]), record.src)

    def _follow_lease(self, obj: int) -> None:
        packed = self.state(obj).get(_LEASE_ROW)
        if packed is None:
            return
        row = unpack_lease_row(packed)
        lease = obj.to_bytes(8, "big") + row.serial.to_bytes(8, "big")
        if row.heartbeats > self._heartbeats.get(lease, 0):
            self._heartbeats[lease] = row.heartbeats
            if self._clock.now <= self._grace_from(lease) + HEARTBEAT_WITHIN_S:
                self._renewed[lease] = self._clock.now
        if row.state == LeaseState.RECALLED:
            self._recalled.setdefault(lease, self._clock.now)
        if row.stage is WriteBackStage.ASKED:
            self._asked_since.setdefault(lease, self._clock.now)
        elif row.state == LeaseState.OPEN:
            self._asked_since.pop(lease, None)
            self.seen["returns to queuing"] += row.steps > 0 and row.stage is WriteBackStage.QUEUING

    def _took_effect(self, asked: Asked, version: LogicalTimestamp) -> None:
        if asked.takes_in is not None:
            self._took_effect(asked.takes_in, version)
        if asked.has_effect or asked.is_refused:
            raise Violation(f"exactly once: {asked} takes effect again, or after its refusal")
        for number, later in self.asked.items():
            if later.client == asked.client and later.has_effect and number > asked.call.version:
                was_queued_behind = not asked.is_abandoned and asked.meets(later.call)
                if (number > asked.acknowledged or was_queued_behind) and not asked.is_forgotten:
                    raise Violation(f"order: {later} has taken effect before {asked}")
        asked.was_late = self.is_past_grace(asked.lease)
        asked.version = version
        is_slow = self._clock.now > self._wanted_since(asked.lease) + 1.5 * GRACE_S
        self.seen["slow holders waited for"] += is_slow and not asked.was_late
        for owed in self.owed():
            if owed.client != asked.client and owed.meets(asked.call) and not (owed.is_overtaken or owed.is_forgotten):
                self._overtaken(owed, asked)

    def _overtaken(self, owed: Asked, by: Asked) -> None:
        if self.tainted:
            return
        if not self.is_past_grace(owed.lease):
            raise Violation(f"order: {by} has not waited for {owed}, which was acknowledged")
        for asked in self.owed(owed.client):
            self.seen["updates overtaken"] += 1
            asked.is_overtaken = True
