"""The life cycle of a mount's lease: open it, renew it, respond to readers' flush requests, and return it.

The lease is a row in a replicated object, in which any client can recall it.  The holder polls that row, and relies on
its copies for LEASE_S from each poll that finds the lease open.  The methods that return ``Running`` are generators,
which ``Holder`` runs as operations of the protocol's client.

1. Each contents folder has one lease object.  Only its client can open or return a lease.
2. A mount opens a lease once it has sent enough updates.  It first recalls its previous one, if that was not returned.
3. LEASE_S counts from *sending* the poll, by both the monotonic and the wall clock.  Setting the wall clock back also
   ends the lease.  So no update is queued with a time that the replicas have forgotten, unless their own clocks also
   went back by over 30 days.
4. After a recall, or when it is idle, the mount drops its copies, sends its queue and returns the lease.
"""

from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final

from qunfs.client.delegation.object_copies import Copies, split_report
from qunfs.protocol.client.context import ClientContext, Leave, Pause, Running
from qunfs.protocol.client.lease_exemptions import EXTENSION_MAX_S, WAIT_SHARE
from qunfs.protocol.client.lease_recall import Recalls
from qunfs.protocol.client.query import fetch
from qunfs.protocol.client.update import update
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused, QunfsError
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
    WriteBackStage,
    new_lease,
    next_serial,
    object_of,
    serial_of,
    unpack_lease_row,
    writes_back,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from qunfs.protocol.model.packing import pack

CHECK_S: Final = 0.2
"""Interval at which the holder checks whether its lease was recalled.  A recalling client waits about this long."""
HEARTBEAT_S: Final = 0.5
"""Interval between heartbeats while other clients may be waiting for the write-back queue."""
IDLE_S: Final = 60.0
"""Time without use after which a lease is returned."""
UPDATES_BEFORE: Final = 16
"""Number of updates before a mount opens a lease.  A mount with write-back opens one after its first update."""
_CONTENDED_UPDATES: Final = 2
"""Updates that a contended one takes off that count.  It outweighs the commit that follows a contended create."""
PAUSE_FIRST_S: Final = 10.0
PAUSE_MAX_S: Final = 640.0
"""Cap on the time without a lease after a recall.  That time doubles per recall, as leases slow down sharing."""
THROUGH_FIRST: Final = 16
THROUGH_MAX: Final = 512
"""Maximum number of updates sent directly, without write-back, after another client has asked for a flush.

The number starts at THROUGH_FIRST, and doubles each time that a reader asks again right away.
"""
AT_ONCE_S: Final = 0.5
"""Time after write-back resumes within which another flush request prolongs the next write-through phase.

A distant reader needs several round trips to ask again.  A reader that polls every second stays outside the window.
"""
_LEASE_NS: Final = int(LEASE_S * 1e9)


class LeaseLifecycle:
    """The state of a mount's current lease, if it has one, and the cached copies that depend on it."""

    def __init__(self, context: ClientContext, tag: bytes) -> None:
        self._context = context
        self._tag = tag
        self.copies: Final = Copies()
        self.on_overtaken: Callable[[], None] | None = None
        """Called when another client has stopped waiting for this mount's queued updates."""
        self._overtaken_serial = 0
        """The serial number of the last lease for which ``on_overtaken`` was called."""
        self._heartbeat_sent = -inf
        self._backoff_until = -inf
        """Time before which nothing is queued after a slow flush, as other clients limit how much they wait for us."""
        self.lease = b""
        """The id of the lease that the mount relies on, or empty."""
        self.owed = b""
        """The lease that has yet to be returned.  Unlike ``lease``, it stays set after :meth:`end`."""
        self.used = 0.0
        """Time at which the lease was last of use."""
        self.opening_s = 0.0
        """Time that it took to open the lease."""
        self._credentials = Credentials(0, 0)
        self._checked = 0.0
        """Time at which the poll that last renewed the lease was sent.  ``_checked_ns`` is that of the wall clock."""
        self._checked_ns = 0
        self._updates = 0
        """Number of updates sent since the last lease ended, less those that contention has taken off."""
        self._not_before = 0.0
        """Time before which no new lease is opened."""
        self._pause_s = PAUSE_FIRST_S
        self._row = LeaseRow(0, int(LeaseState.RETURNED), 0)
        """The latest known state of the current lease in the lease object."""
        self.queues_from = inf
        """Time from which updates may be queued, because no reader relies on write-through any longer."""
        self._through = THROUGH_FIRST
        """Number of updates to send directly before write-back resumes."""
        self.written_through = 0
        """Number of updates sent directly since a reader last requested a flush.  ``Holder`` increments it."""

    def is_valid(self, now: float, wall_ns: int) -> bool:
        """Return whether the lease is valid, so that no correct client can have changed a delegated object.

        Both clocks are checked, because only the wall clock runs during a suspend.
        """
        return bool(self.lease) and now < self._checked + LEASE_S and abs(wall_ns - self._checked_ns) < _LEASE_NS

    def may_queue(self, now: float) -> bool:
        """Return whether updates may be acknowledged before they are sent."""
        return now >= self.queues_from and now >= self._backoff_until

    def wants_lease(self, now: float, writes_back: bool = False) -> bool:
        """Count one more update sent by this mount, and return whether it is now worth opening a lease."""
        self._updates += 1
        return (writes_back or self._updates >= UPDATES_BEFORE) and now >= self._not_before and not self.owed

    def note_contention(self) -> None:
        """Count a contended update against a lease.  A mount that mostly waits saves less than its polls would cost."""
        self._updates = max(0, self._updates - _CONTENDED_UPDATES)

    def hold(self, credentials: Credentials, is_to_write_back: bool = False) -> Running:
        """Open a lease, and keep renewing it until it is recalled, idle or ended."""
        context = self._context
        self._credentials = credentials
        last = new_lease(context.identity.client, self._tag, 0)
        row: LeaseRow = yield from self._check(last)
        # The lease's mount was killed, or another mount is using a copy of this contents folder.
        if row.state != LeaseState.RETURNED:
            last = new_lease(context.identity.client, self._tag, row.serial)
            yield from Recalls(context, update, credentials).wait_for(last)
        lease = new_lease(context.identity.client, self._tag, next_serial(row.serial, is_to_write_back))
        asked = context.now()
        asked_ns = context.wall_ns()
        answer = yield from update(context, self._call(OPEN, lease))
        yield Leave()
        if not answer.startswith(REPORT):
            return
        context.counters["leases"] += 1
        context.exemptions.add(lease)
        self.lease = self.owed = lease
        self.used = asked
        self.opening_s = context.now() - asked
        row = self._row = LeaseRow(serial_of(lease), int(LeaseState.OPEN), 0)
        self.queues_from = asked
        self._through = THROUGH_FIRST
        while self.lease and not self._is_idle():
            # Do not renew the lease while a reader waits for a flush.  The reader assumes a dead holder once a lease
            # period has passed since its request.
            if row.stage is not WriteBackStage.ASKED:
                self._renew(asked, asked_ns)
            yield Pause(CHECK_S)
            asked = context.now()
            asked_ns = context.wall_ns()
            # The wall clock was set back, so end the lease.  The replicas check the clock when the next one is opened.
            if asked_ns <= self._checked_ns - _LEASE_NS:
                return
            row = yield from self._check(lease)
            if not _is_open(lease, row.serial, row.state):
                context.counters["leases recalled"] += 1
                return
            self._follow(row)

    def heartbeat_due(self) -> float:
        """Return when a holder with queued updates sends its next heartbeat.

        Each renewal of the lease postpones the heartbeat, and renewals stop only when another client waits.  So a
        holder that is near the replicas and has no contention sends none.
        """
        return max(self._checked, self._heartbeat_sent) + HEARTBEAT_S

    def heartbeat(self, lease: bytes, credentials: Credentials) -> Running:
        """Send a heartbeat to show that the updates queued under a lease are still coming.

        The lease may be that of the mount's previous run.
        """
        self._heartbeat_sent = self._context.now()
        self._context.counters["heartbeats"] += 1
        call = replace(self._call(HEARTBEAT, lease), credentials=credentials)
        row: LeaseRow = yield from self._update(call)
        if self.owed and (row.stage is WriteBackStage.ASKED or row.state == LeaseState.RECALLED):
            now = self._context.now()  # No client can have been waiting since before the last renewal.
            extended_s = min(now - self._context.rpc.without_outage(self._checked) - LEASE_S / 2, EXTENSION_MAX_S)
            self._backoff_until = max(self._backoff_until, now + extended_s / WAIT_SHARE)

    def _update(self, call: Call) -> Running:
        """Update the lease object and return its row.  Report once per lease if a client has stopped waiting."""
        answer = yield from update(self._context, call)
        row = unpack_lease_row(split_report(answer)[0])
        if row.is_overtaken and row.serial != self._overtaken_serial:
            self._overtaken_serial = row.serial
            self._context.counters["leases overtaken"] += 1
            if self.on_overtaken is not None:
                self.on_overtaken()
        return row

    def is_asked(self) -> bool:
        """Return whether a reader is waiting for the write-back queue to be flushed."""
        return self._row.stage is WriteBackStage.ASKED

    def wants_step(self, is_flushed: bool) -> bool:
        """Return whether the holder should move its lease to the next stage (see ``WriteBackStage``).

        The stages are a cycle: queuing updates, flushing for a reader, and writing through.  While disks are full the
        holder moves to write-through by itself: nothing is queued anyway, and readers may soon be unable to request a
        flush.
        """
        if not self.lease or not writes_back(self.lease):
            return False
        stage = self._row.stage
        lacks_space = self._context.shortage.prevents_growth(self._context.rpc.here)
        if stage is WriteBackStage.THROUGH:
            return (
                self.written_through >= self._through and not lacks_space and self._context.now() >= self._backoff_until
            )
        return is_flushed if stage is WriteBackStage.ASKED else lacks_space

    def step(self) -> Running:
        """Move the lease one stage on in the cycle of queuing, flushing and write-through.  If that fails, it ends."""
        lease = self.lease
        row = self._row
        try:
            row = yield from self._update(self._call(STEP, lease, pack((row.serial, row.steps))))
        except QunfsError:
            row = LeaseRow(row.serial, int(LeaseState.RECALLED), row.steps)
        if lease == self.lease and _is_open(lease, row.serial, row.state):
            self._follow(row)
        elif lease == self.lease:
            self.end()

    def _follow(self, row: LeaseRow) -> None:
        """Adopt the lease stage (queuing, flushing or write-through) in ``row``, unless a newer one is known."""
        if row.steps <= self._row.steps:
            return
        self._row = row
        now = self._context.now()
        if row.stage is WriteBackStage.ASKED:
            self._context.counters["flushes for readers"] += 1
            is_at_once = now < self.queues_from + AT_ONCE_S + 2 * self.opening_s
            self._through = min(THROUGH_MAX, 2 * self._through) if is_at_once else THROUGH_FIRST
            self.written_through = 0
        if row.stage is WriteBackStage.QUEUING:
            # A reader that has just seen write-through relies on it for THROUGH_S, by a clock that may run slower.
            self.queues_from = now + 1.1 * THROUGH_S
        else:
            self.queues_from = inf

    def _renew(self, asked: float, asked_ns: int) -> None:
        """Extend the lease from the time at which its check was sent, since the answer may predate a recall."""
        self._checked = asked
        self._checked_ns = asked_ns

    def _is_idle(self) -> bool:
        return self._context.now() >= self.used + IDLE_S

    def end(self) -> None:
        """Stop relying on the lease, and drop all copies."""
        self.lease = b""
        self.copies.clear()

    def pause(self, now: float) -> None:
        """Set the backoff before the next lease may be opened.  Called when the current lease has ended."""
        self._updates = 0
        if self.owed and self._is_idle():
            return
        if now > self._not_before + PAUSE_MAX_S:
            self._pause_s = PAUSE_FIRST_S
        self._not_before = now + self._pause_s
        self._pause_s = min(PAUSE_MAX_S, 2 * self._pause_s)

    def give_back(self) -> Running:
        """Return the lease, so that other clients can proceed at once.  The write-back queue must be empty."""
        return self._update(self._call(RETURN, self.owed))

    def is_over(self, lease: bytes, credentials: Credentials) -> Running:
        """Return whether the replicas show that a lease of an earlier mount was returned or replaced."""
        try:
            answers = yield from fetch(self._context, [replace(self._call(CHECK, lease), credentials=credentials)])
        except OperationRefused:  # This user's updates are refused too, and that is reported.
            return False
        row = unpack_lease_row(answers[0].value)
        # Replicas that were restored from before the lease have none of its updates.
        return row.serial >= serial_of(lease) and row.is_over(lease)

    def _check(self, lease: bytes) -> Running:
        answers = yield from fetch(self._context, [self._call(CHECK, lease)])
        return unpack_lease_row(answers[0].value)

    def _call(self, method: str, lease: bytes, argument: bytes = NO_ARGUMENT) -> Call:
        obj = object_of(lease)
        return Call(method, ((obj, LEASE_TYPE),), argument, self._credentials, obj, lease=lease)


def _is_open(lease: bytes, serial: int, state: int) -> bool:
    return serial == serial_of(lease) and state == LeaseState.OPEN
