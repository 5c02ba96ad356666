"""A reader has a holder that writes back flush its queue (docs/internals/delegations.md, "Readers")."""

from typing import Final

from qunfs.protocol.client.context import ClientContext, Pause, Running
from qunfs.protocol.client.holder_timeout import WAIT_S, HolderTimeout
from qunfs.protocol.client.passes import Moment, View
from qunfs.protocol.client.recall import ASK_EVERY_S, Recalls, call_lease
from qunfs.protocol.client.update import update
from qunfs.protocol.model.lease import (
    CHECK,
    RECALL,
    STEP,
    LeaseRow,
    LeaseState,
    Stage,
    holder_of,
    serial_of,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from qunfs.protocol.model.packing import pack


class Flush:
    """One query waits here until the replicas have all that was acknowledged under a lease before the query began."""

    def __init__(self, context: ClientContext, credentials: Credentials, lease: bytes) -> None:
        self._context, self._credentials = context, credentials
        self._lease: Final = lease

    def wait(self) -> Running:
        """Look at the lease, and wait for its holder unless that writes through.  Return whether it is over."""
        context, lease, passes = self._context, self._lease, self._context.passes
        began, holder = context.now(), holder_of(lease)
        first: LeaseRow = yield from self._call(CHECK, NO_ARGUMENT)
        if self._is_pending(first, first):
            if passes.for_flushes.is_left(holder, began):
                yield from self._ask(first)
            else:  # A correct holder then does without a lease for a while, and a hoarder meets the limit on recalls.
                yield from Recalls(context, update, self._credentials).wait_for(lease)
        if passes.view is View.START:
            passes.reading.grant_for_good(lease)
        return first.is_over(lease)

    def _ask(self, first: LeaseRow) -> Running:
        context, serial, row = self._context, serial_of(self._lease), first
        context.counters["flushes awaited"] += 1
        if first.stage is Stage.QUEUING:
            row = yield from self._call(STEP, pack((serial, first.steps)))
        asked, late_s, timeout = context.now(), 0.0, HolderTimeout(context, self._lease, row)
        while self._is_pending(first, row) and not timeout.has_expired(row):
            late_s = context.now() - asked  # A far reader's own round trips are not the holder's fault.
            yield Pause(ASK_EVERY_S)
            row = yield from self._call(CHECK, NO_ARGUMENT)
        context.passes.for_flushes.spend(holder_of(self._lease), context.now() - min(late_s, WAIT_S), context.now())
        if self._is_pending(first, row):  # No check renews a lease that is asked, so the recall needs no second wait.
            context.counters["recalls"] += 1
            row = yield from self._call(RECALL, pack(serial))
            if self._is_pending(first, row):
                yield from Recalls(context, update, self._credentials).overtake(self._lease, row, timeout.is_silent())
                context.passes.add(self._lease)

    def _is_pending(self, first: LeaseRow, row: LeaseRow) -> bool:
        """Return whether the holder may still have what it had queued at the first look."""
        return row.steps < first.flushed_at and not self._context.passes.has(self._lease)

    def _call(self, method: str, argument: bytes) -> Running:
        """Return the lease object's row, and keep the pass that it earns."""
        context, lease = self._context, self._lease
        sent = Moment(context.now(), context.wall_ns())
        row: LeaseRow = yield from call_lease(context, update, self._credentials, lease, method, argument)
        if row.is_over(lease):
            return row
        if row.stage is Stage.THROUGH and row.state == LeaseState.RECALLED:  # It takes no further step.
            context.passes.reading.grant_for_good(lease)
        elif row.stage is Stage.THROUGH:
            context.passes.reading.grant(lease, row.steps, sent)
        return row
