"""Decide when to stop waiting for the holder of a lease.

A holder that is asked to flush or to return its lease may be dead, or merely busy sending a long queue of updates.  A
busy one shows that it is alive by incrementing a counter in its lease object, its *heartbeats*.  The waiting client
gives up after one lease period without a heartbeat.  A malicious holder could send them for ever, so each client has a
budget for such extensions, which new leases do not reset.  It is not charged while more than t servers are silent.

Heartbeats do not renew the lease, so a holder has stopped relying on its copies whenever the wait ends.

A holder that has kept others waiting writes through until that budget has refilled, which takes about ten times as
long as they waited.  Another mount of the same client does not know that it is spent.
"""

from typing import Final

from qunfs.protocol.client.context import ClientContext
from qunfs.protocol.model.lease import LEASE_S, LeaseRow, holder_of, object_of, writes_back

WAIT_S: Final = 1.1 * LEASE_S
"""Time after which a silent holder's lease has expired.  The margin allows clock rates to differ by 10 %."""
_POLL_MAX_S: Final = 0.5
"""Maximum time that one poll of a lease adds to its holder's measured silence.

A slow poll means slow replicas, which delay the holder's heartbeats too.
"""


class HolderTimeout:
    """The timeout of one wait for a lease holder.  It starts once the lease is recalled or a flush is requested."""

    def __init__(self, context: ClientContext, lease: bytes, row: LeaseRow) -> None:
        self._context: Final = context
        self._holder: Final = holder_of(lease)
        self._is_own: Final = object_of(lease) == context.exemptions.own_object
        """True if the lease belongs to this mount's previous run, whose heartbeats this mount sends itself."""
        self._heartbeats = row.heartbeats
        self._polled = context.now()
        self._waited_s = self._silent_s = 0.0

    def has_expired(self, row: LeaseRow) -> bool:
        """Record the lease state (``row``) that a poll has returned, and return whether to stop waiting."""
        context = self._context
        now = self._context.now()
        budget = context.exemptions.for_heartbeats
        context.polled_lease_at = now
        if context.moved_at > self._polled:  # No replica was reachable during the resize, so restart the wait.
            self._polled = context.moved_at
            self._waited_s = 0.0
            self._silent_s = 0.0
        if self._waited_s >= WAIT_S:  # Charge the holder's wait budget now, so that a cancelled wait counts too.
            budget.spend(self._holder, max(context.rpc.without_outage(self._polled), now - WAIT_S), now)
        poll_s = min(now - self._polled, _POLL_MAX_S)
        self._waited_s += poll_s
        if self._is_own or row.heartbeats == self._heartbeats:
            self._silent_s += poll_s
        else:
            self._silent_s = 0.0
        self._heartbeats = row.heartbeats
        self._polled = now
        if budget.is_left(self._holder, now):
            return self._silent_s >= WAIT_S
        return self._waited_s >= WAIT_S  # Heartbeats no longer extend the wait.

    def is_silent(self) -> bool:
        """Return whether the holder has stopped sending heartbeats, or never began."""
        return self._silent_s >= WAIT_S


def may_hide_updates(context: ClientContext, lease: bytes, heartbeats: int = 0) -> bool:
    """Return whether another mount may have unsent updates queued under a lease.

    A lease of this mount's previous run does not count, because this mount sends that queue itself.
    """
    return (writes_back(lease) or heartbeats > 0) and object_of(lease) != context.exemptions.own_object


def report_overtaking(context: ClientContext, lease: bytes, is_silent: bool) -> None:
    """Log and count, once per lease in a row, that this client continues without the holder's queued updates."""
    if lease == context.exemptions.last_overtaken:
        return
    context.exemptions.last_overtaken = lease
    context.counters["holders overtaken"] += 1
    why = "does not respond" if is_silent else "has kept this client waiting for too long"
    context.on_overtaking(holder_of(lease), why)
