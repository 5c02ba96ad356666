"""A mount's leases, one after the other: opening one, checking it, answering readers, and giving it back."""

from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final

from qunfs.delegation.copies import Copies, split_report
from qunfs.protocol.client.context import ClientContext, Leave, Pause, Running
from qunfs.protocol.client.passes import EXTENSION_MAX_S, PATIENCE_SHARE
from qunfs.protocol.client.query import fetch
from qunfs.protocol.client.recall import Recalls
from qunfs.protocol.client.update import update
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.lease import (
    CHECK,
    HEARTBEAT,
    LEASE_S,
    LEASE_TYPE,
    OPEN,
    REPORT,
    RETURN,
    STEP,
    THROUGH_S,
    LeaseRow,
    LeaseState,
    Stage,
    new_lease,
    next_serial,
    object_of,
    serial_of,
    unpack_lease_row,
    writes_back,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, Call, Credentials
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocols import HEARTBEATS

CHECK_S: Final = 0.2
"""How often the holder looks for a recall; another client waits about that long."""
HEARTBEAT_S: Final = 0.5
"""The interval of heartbeats while others may be waiting for the queue."""
IDLE_S: Final = 60.0
"""A lease that has served nothing for so long is given back."""
UPDATES_BEFORE: Final = 16
"""A mount that changes little has no use for a lease, unless it is to write back."""
PAUSE_FIRST_S: Final = 10.0
PAUSE_MAX_S: Final = 640.0
"""Without a lease after a recall, twice as long each time: mounts that share their files do better without."""
THROUGH_FIRST: Final = 16
THROUGH_MAX: Final = 512
"""So many updates are written through for a reader, and twice as many each time that one asks again at once."""
AT_ONCE_S: Final = 0.5
"""A far reader needs several round trips to ask again.  One that looks every second does not ask at once."""
_LEASE_NS: Final = int(LEASE_S * 1e9)


class Tenure:
    """The present lease, if there is one, and the copies that depend on it."""

    def __init__(self, context: ClientContext, tag: bytes) -> None:
        self._context, self._tag = context, tag
        self.copies: Final = Copies()
        self.on_overtaken: Callable[[], None] | None = None
        """Called when another client has gone ahead without the queue."""
        self._overtaken_serial = 0
        self._heartbeat_sent = -inf
        self._backoff_until = -inf
        """Nothing is queued before this time, so that others' budgets for waiting refill after a slow flush."""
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
        self._row = LeaseRow(0, int(LeaseState.RETURNED), 0)
        """This is the latest that the lease object has said of the present lease."""
        self.queues_from = inf
        """From this time on no reader relies on the holder to write through."""
        self._through = THROUGH_FIRST
        self.written_through = 0
        """The holder counts here the updates that it has sent at once since a reader asked."""

    def is_valid(self, now: float, wall_ns: int) -> bool:
        """Whether no correct client can have changed a delegated object.  Only the wall clock runs during a suspend."""
        return bool(self.lease) and now < self._checked + LEASE_S and abs(wall_ns - self._checked_ns) < _LEASE_NS

    def may_queue(self, now: float) -> bool:
        """Return whether updates may be acknowledged before they are sent."""
        return now >= self.queues_from and now >= self._backoff_until

    def wants_lease(self, now: float, writes_back: bool = False) -> bool:
        """Count an update without a lease; whether it is time for one."""
        self._updates += 1
        return (writes_back or self._updates >= UPDATES_BEFORE) and now >= self._not_before and not self.owed

    def hold(self, credentials: Credentials, is_to_write_back: bool = False) -> Running:
        """Open a lease and check it, until it is recalled, idle or ended."""
        context, self._credentials = self._context, credentials
        last = new_lease(context.identity.client, self._tag, 0)
        row: LeaseRow = yield from self._check(last)
        if row.state != LeaseState.RETURNED:  # its mount was killed, or works with a copy of this contents folder
            last = new_lease(context.identity.client, self._tag, row.serial)
            yield from Recalls(context, update, credentials).wait_for(last)
        lease = new_lease(context.identity.client, self._tag, next_serial(row.serial, is_to_write_back))
        asked, asked_ns = context.now(), context.wall_ns()
        answer = yield from update(context, self._call(OPEN, lease))
        yield Leave()
        if not answer.startswith(REPORT):
            return
        context.counters["leases"] += 1
        context.passes.add(lease)
        self.lease = self.owed = lease
        self.used, self.opening_s = asked, context.now() - asked
        row = self._row = LeaseRow(serial_of(lease), int(LeaseState.OPEN), 0)
        self.queues_from, self._through = asked, THROUGH_FIRST
        while self.lease and not self._is_idle():
            if row.stage is not Stage.ASKED:  # The reader counts its wait for a dead holder from when it has asked.
                self._renew(asked, asked_ns)
            yield Pause(CHECK_S)
            asked, asked_ns = context.now(), context.wall_ns()
            if asked_ns <= self._checked_ns - _LEASE_NS:  # The clock was set back.  The next opening has it judged.
                return
            row = yield from self._check(lease)
            if not _is_open(lease, row.serial, row.state):
                context.counters["leases recalled"] += 1
                return
            self._follow(row)

    def heartbeat_due(self) -> float | None:
        """Return when a holder with queued updates sends its next heartbeat, or None if the protocol has none.

        A check renews the lease only if nobody waits, so a nearby holder that is alone sends none.
        """
        if self._context.limits.protocol < HEARTBEATS:
            return None
        return max(self._checked, self._heartbeat_sent) + HEARTBEAT_S

    def heartbeat(self, lease: bytes, credentials: Credentials) -> Running:
        """Show that the updates queued under a lease are still coming.  It may be the previous mount's lease."""
        self._heartbeat_sent = self._context.now()
        self._context.counters["heartbeats"] += 1
        call = replace(self._call(HEARTBEAT, lease), credentials=credentials, version=HEARTBEATS)
        row: LeaseRow = yield from self._update(call)
        if self.owed and (row.stage is Stage.ASKED or row.state == LeaseState.RECALLED):
            now = self._context.now()  # Nobody has waited for longer than since the last renewal.
            extended_s = min(now - self._checked - LEASE_S / 2, EXTENSION_MAX_S)
            self._backoff_until = max(self._backoff_until, now + extended_s / PATIENCE_SHARE)

    def _update(self, call: Call) -> Running:
        """Update the lease object and return its row.  Report once for each lease if it has been overtaken."""
        answer = yield from update(self._context, call)
        row = unpack_lease_row(split_report(answer)[0])
        if row.is_overtaken and row.serial != self._overtaken_serial:
            self._overtaken_serial = row.serial
            self._context.counters["leases overtaken"] += 1
            if self.on_overtaken is not None:
                self.on_overtaken()
        return row

    def is_asked(self) -> bool:
        """Return whether a reader waits for the queue."""
        return self._row.stage is Stage.ASKED

    def wants_step(self, is_flushed: bool) -> bool:
        """Return whether the holder is to move its lease to the next stage.

        While disks are full nothing is queued anyway, and soon readers may be unable to ask.
        """
        if not self.lease or not writes_back(self.lease):
            return False
        stage, is_short = self._row.stage, self._context.shortage.prevents_growth(self._context.rpc.here)
        if stage is Stage.THROUGH:
            return self.written_through >= self._through and not is_short and self._context.now() >= self._backoff_until
        return is_flushed if stage is Stage.ASKED else is_short

    def step(self) -> Running:
        """Move the lease to its next stage.  If that fails, the lease ends."""
        lease, row = self.lease, self._row
        try:
            row = yield from self._update(self._call(STEP, lease, pack((row.serial, row.steps))))
        except QunfsError:
            row = LeaseRow(row.serial, int(LeaseState.RECALLED), row.steps)
        if lease == self.lease and _is_open(lease, row.serial, row.state):
            self._follow(row)
        elif lease == self.lease:
            self.end()

    def _follow(self, row: LeaseRow) -> None:
        """Go by the lease's stage, unless the answer that tells of it was overtaken."""
        if row.steps <= self._row.steps:
            return
        self._row, now = row, self._context.now()
        if row.stage is Stage.ASKED:
            self._context.counters["flushes for readers"] += 1
            is_at_once = now < self.queues_from + AT_ONCE_S + 2 * self.opening_s
            self._through = min(THROUGH_MAX, 2 * self._through) if is_at_once else THROUGH_FIRST
            self.written_through = 0
        self.queues_from = now + 1.1 * THROUGH_S if row.stage is Stage.QUEUING else inf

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
        return self._update(self._call(RETURN, self.owed))

    def _check(self, lease: bytes) -> Running:
        answers = yield from fetch(self._context, [self._call(CHECK, lease)])
        return unpack_lease_row(answers[0].value)

    def _call(self, method: str, lease: bytes, argument: bytes = NO_ARGUMENT) -> Call:
        obj = object_of(lease)
        return Call(method, ((obj, LEASE_TYPE),), argument, self._credentials, obj, lease=lease)


def _is_open(lease: bytes, serial: int, state: int) -> bool:
    return serial == serial_of(lease) and state == LeaseState.OPEN
