"""Make a write-back lease holder flush its queue for a reader.

The holder acknowledges updates before the replicas have them, so a query of its objects could miss some.  The reader
asks for a flush through the holder's lease object, and polls that until the flush is done.  Unlike a recall
(:mod:`.lease_recall`), this leaves the holder its lease.  :mod:`.query` then repeats the query.

1. If an answer names a write-back lease, the reader checks the lease object.  Unless the lease is over or its holder
   writes through (see ``WriteBackStage``), the reader requests a flush and waits.  A client's queries share one wait.
2. Finding that the holder writes through earns a *read pass*, for queries that begin within THROUGH_S of sending that
   check.  The holder therefore queues nothing for a little longer than that after it has left this stage.
3. A read pass covers only the queries that are sent after it was first earned.
4. The holder keeps its lease and its copies.
5. The holder does not renew a lease while a flush is requested.  So a reader that times out recalls the lease, and has
   its pass at once.
6. A reader that has spent its budget for one client's slow flushes recalls that client's leases instead.
7. A scan waits once for each lease, and ``fsck``, ``dump`` and new snapshots wait for all at the same time.  Other
   commands and upkeep jobs never wait (see ``View``).

Stages apply to the whole lease, not to one object.  An object whose creation is still queued has no mark at the
replicas, so it cannot yet be found by its id.
"""

from typing import Final

from qunfs.protocol.client.context import ClientContext, Pause, Running
from qunfs.protocol.client.holder_timeout import WAIT_S, HolderTimeout
from qunfs.protocol.client.lease_exemptions import DualClockReading, View
from qunfs.protocol.client.lease_recall import ASK_EVERY_S, Recalls, call_lease
from qunfs.protocol.client.update import update
from qunfs.protocol.model.lease import (
    CHECK,
    RECALL,
    STEP,
    LeaseRow,
    LeaseState,
    WriteBackStage,
    holder_of,
    serial_of,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from qunfs.protocol.model.packing import pack


class LeaseFlushWait:
    """One query's wait until the replicas have every update acknowledged under a lease before the query began."""

    def __init__(self, context: ClientContext, credentials: Credentials, lease: bytes) -> None:
        self._context = context
        self._credentials = credentials
        self._lease: Final = lease

    def wait(self) -> Running:
        """Check the lease, and wait for its holder's flush unless the holder writes through.

        Return whether the lease was already over at the first check.
        """
        context = self._context
        lease = self._lease
        passes = self._context.exemptions
        began = context.now()
        holder = holder_of(lease)
        first: LeaseRow = yield from self._call(CHECK, NO_ARGUMENT)
        if self._is_pending(first, first):
            if passes.for_flushes.is_left(holder, began):
                yield from self._ask(first)
            else:
                # The time budget for this holder's flushes is spent, so recall the lease.  A correct holder then takes
                # no lease for a while, and one that hoards leases runs into the replicas' limit on new marks.
                yield from Recalls(context, update, self._credentials).wait_for(lease)
        if passes.view is View.START:
            passes.reading.grant_for_good(lease)
        return first.is_over(lease)

    def _ask(self, first: LeaseRow) -> Running:
        """Ask the holder to flush, and poll until it has.  After a timeout, recall the lease and stop waiting."""
        context = self._context
        serial = serial_of(self._lease)
        row = first
        context.counters["flushes awaited"] += 1
        if first.stage is WriteBackStage.QUEUING:
            row = yield from self._call(STEP, pack((serial, first.steps)))
        asked = context.now()
        late_s = 0.0
        timeout = HolderTimeout(context, self._lease, row)
        while self._is_pending(first, row) and not timeout.has_expired(row):
            # A distant reader's own round trips are not charged to the holder.
            late_s = context.now() - context.rpc.without_outage(asked)
            yield Pause(ASK_EVERY_S)
            row = yield from self._call(CHECK, NO_ARGUMENT)
        context.exemptions.for_flushes.spend(holder_of(self._lease), context.now() - min(late_s, WAIT_S), context.now())
        # The holder cannot renew a lease once a flush is requested, so there is no need to wait again after the recall.
        if self._is_pending(first, row):
            context.counters["recalls"] += 1
            row = yield from self._call(RECALL, pack(serial))
            if self._is_pending(first, row):
                yield from Recalls(context, update, self._credentials).overtake(self._lease, row, timeout.is_silent())
                context.exemptions.add(self._lease)

    def _is_pending(self, first: LeaseRow, row: LeaseRow) -> bool:
        """Return whether updates that the lease holder had queued at the ``first`` check may still be unsent."""
        return row.steps < first.flushed_at and not self._context.exemptions.has(self._lease)

    def _call(self, method: str, argument: bytes) -> Running:
        """Call a method of the lease object and return the lease's state.

        If the holder writes through, record a read pass, which lets later queries skip the wait for a flush.
        """
        context = self._context
        lease = self._lease
        sent = DualClockReading(context.now(), context.wall_ns())
        row: LeaseRow = yield from call_lease(context, update, self._credentials, lease, method, argument)
        if row.is_over(lease):
            return row
        # A recalled lease never returns to write-back, so queries need never wait for it again.
        if row.stage is WriteBackStage.THROUGH and row.state == LeaseState.RECALLED:
            context.exemptions.reading.grant_for_good(lease)
        elif row.stage is WriteBackStage.THROUGH:
            context.exemptions.reading.grant(lease, row.steps, sent)
        return row
