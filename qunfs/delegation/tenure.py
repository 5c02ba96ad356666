"""A mount's leases, one after the other: opening one, checking it, and giving it back."""

from typing import Final

import msgpack

from qunfs.delegation.copies import Copies
from qunfs.protocol.client.context import ClientContext, Leave, Pause, Running
from qunfs.protocol.client.query import fetch
from qunfs.protocol.client.recall import Recalls
from qunfs.protocol.client.update import update
from qunfs.protocol.model.lease import (
    CHECK,
    LEASE_S,
    LEASE_TYPE,
    OPEN,
    REPORT,
    RETURN,
    LeaseState,
    new_lease,
    object_of,
    serial_of,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, Call, Credentials

CHECK_S: Final = 0.2
"""How often the holder looks for a recall; another client waits about that long."""
IDLE_S: Final = 60.0
"""A lease that has served nothing for so long is given back."""
UPDATES_BEFORE: Final = 16
"""A mount that changes little has no use for a lease, unless it is to write back."""
PAUSE_FIRST_S: Final = 10.0
PAUSE_MAX_S: Final = 640.0
"""Without a lease after a recall, twice as long each time: mounts that share their files do better without."""
_LEASE_NS: Final = int(LEASE_S * 1e9)


class Tenure:
    """The present lease, if there is one, and the copies that depend on it."""

    def __init__(self, context: ClientContext, tag: bytes) -> None:
        self._context, self._tag = context, tag
        self.copies: Final = Copies()
        self.lease = b""
        self.owed = b""
        """The lease from its opening until it is given back."""
        self.used = 0.0
        self.opening_s = 0.0
        """How long it took to open the lease."""
        self._credentials = Credentials(0, 0)
        self._checked, self._checked_ns = 0.0, 0
        self._updates = 0
        self._not_before, self._pause_s = 0.0, PAUSE_FIRST_S

    def is_valid(self, now: float, wall_ns: int) -> bool:
        """Whether no correct client can have changed a delegated object.  Only the wall clock runs during a suspend."""
        return bool(self.lease) and now < self._checked + LEASE_S and abs(wall_ns - self._checked_ns) < _LEASE_NS

    def wants_lease(self, now: float, writes_back: bool = False) -> bool:
        """Count an update without a lease; whether it is time for one."""
        self._updates += 1
        return (writes_back or self._updates >= UPDATES_BEFORE) and now >= self._not_before and not self.owed

    def hold(self, credentials: Credentials) -> Running:
        """Open a lease and check it, until it is recalled, idle or ended."""
        context, self._credentials = self._context, credentials
        last = new_lease(context.identity.client, self._tag, 0)
        serial, state = yield from self._check(last)
        if state != LeaseState.RETURNED:  # its mount was killed, or works with a copy of this contents folder
            last = new_lease(context.identity.client, self._tag, serial)
            yield from Recalls(context, update, credentials).wait_for(last)
        lease = new_lease(context.identity.client, self._tag, serial + 1)
        asked, asked_ns = context.now(), context.wall_ns()
        answer = yield from update(context, self._call(OPEN, lease))
        yield Leave()
        if not answer.startswith(REPORT):
            return
        context.counters["leases"] += 1
        context.passes.add(lease)
        self.lease = self.owed = lease
        self.used, self.opening_s = asked, context.now() - asked
        while self.lease and not self._is_idle():
            self._renew(asked, asked_ns)
            yield Pause(CHECK_S)
            asked, asked_ns = context.now(), context.wall_ns()
            if asked_ns <= self._checked_ns - _LEASE_NS:  # The clock was set back.  The next opening has it judged.
                return
            serial, state = yield from self._check(lease)
            if not _is_open(lease, serial, state):
                context.counters["leases recalled"] += 1
                return

    def _renew(self, asked: float, asked_ns: int) -> None:
        """From when the query was sent: its answer may be older than a recall."""
        self._checked, self._checked_ns = asked, asked_ns

    def _is_idle(self) -> bool:
        return self._context.now() >= self.used + IDLE_S

    def end(self) -> None:
        """Rely on the lease no longer."""
        self.lease = b""
        self.copies.clear()

    def pause(self, now: float) -> None:
        """:meth:`hold` is over; decide when the next lease may begin."""
        self._updates = 0
        if self.owed and self._is_idle():
            return
        if now > self._not_before + PAUSE_MAX_S:
            self._pause_s = PAUSE_FIRST_S
        self._not_before, self._pause_s = now + self._pause_s, min(PAUSE_MAX_S, 2 * self._pause_s)

    def give_back(self) -> Running:
        """Let others go ahead at once.  All that was gathered must be at the replicas."""
        return update(self._context, self._call(RETURN, self.owed))

    def _check(self, lease: bytes) -> Running:
        answers = yield from fetch(self._context, [self._call(CHECK, lease)])
        return msgpack.unpackb(answers[0].value)

    def _call(self, method: str, lease: bytes) -> Call:
        obj = object_of(lease)
        return Call(method, ((obj, LEASE_TYPE),), NO_ARGUMENT, self._credentials, obj, lease=lease)


def _is_open(lease: bytes, serial: int, state: int) -> bool:
    return serial == serial_of(lease) and state == LeaseState.OPEN
