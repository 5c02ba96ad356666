"""The status monitor, which finds out which locks each client thinks it holds.

The only way to do so is to send SM_NOTIFY, which makes the client reclaim all its locks.  A *review* does this and then
releases the locks that were not reclaimed.

A client is a pair of addresses, its own and the server's, because Linux numbers lock owners for each server address,
and ignores callbacks from any other.  It is *listed* on disk while it may think that it holds a lock.  Its state
decides what happens to its calls:

    state          meaning                                         a change              a new LOCK
    unknown        it may have locks from another server or run    notifies it           notifies it
    notifying      SM_NOTIFY is in flight, or it is reclaiming     waits                 waits
    monitored      it has been notified, and has reclaimed         runs                  runs
    lockless       it cannot be notified, and runs no lockd,       runs                  notifies it, or ENOLCK
                   or is unlisted and silent
    unreachable    it cannot be notified, and may have locks       notifies it, or EIO   notifies it, or ENOLCK

A client becomes unknown when:

* The server restarts.  The client stays listed until it is monitored or lockless.
* The server's address leaves the machine, or the client reconnects after a pause.  It may have used another server.
* A review ends one of its locks.
* It has reclaimed locks, but does not reply at the end of the grace period.  It may have missed some, so it may reclaim
  nothing after another restart, unless it is notified in between.

A reboot is *suspected* when a client's state number or the port of its lockd changes.  The server polls both while the
client has locks.  It also tries lockd's last port, so that a stopped rpcbind is not mistaken for a reboot.
"""

import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import Final

import trio

from qunfs.client.locks.ranges import Lock, without
from qunfs.nfsd.locks.callbacks import NO_LOCKD, Callbacks
from qunfs.nfsd.locks.monitor_list import BootId, MonitorList
from qunfs.nfsd.locks.owners import AddressPair
from qunfs.nfsd.rpc import Address

log = logging.getLogger("qunfs.nfs")

RECLAIM_S: Final = 1.0
"""A client normally sends its next reclaim within this time."""
REVIEW_S: Final = 15.0
"""Time without a reclaim after which a client that was asked to reclaim its locks is assumed to have no more."""
UNREACHABLE_S: Final = 2.0
"""Time after which a new client is assumed to have no locks if neither its lockd nor its rpc.statd replies."""
_RECONNECT_STEPS: Final = 3
"""Extra wait for the first reclaim after a restart, in units of RECLAIM_S, since lockd has to reconnect."""
_CLIENTS_KEPT: Final = 16_384

Job = Callable[[], Awaitable[object]]


class MonitoringState(Enum):
    """The server's knowledge of a client's locks.  The module's docstring explains the states."""

    UNKNOWN = auto()
    NOTIFYING = auto()
    MONITORED = auto()
    LOCKLESS = auto()
    UNREACHABLE = auto()


@dataclass(eq=False, slots=True)
class MonitoredClient:
    """The monitoring state of one client at one server address."""

    link: AddressPair
    boot: BootId = field(default_factory=BootId)
    state: MonitoringState = MonitoringState.UNKNOWN
    settled: trio.Event = field(default_factory=trio.Event)
    """The event that is set when the latest notification, with the reclaims that it causes, has finished."""
    seen_at: float = -math.inf
    """The time at which the client last asked for a change, or its last notification finished."""
    reclaims: int = 0
    """Number of reclaims so far.  A waiting task compares it to see whether more have arrived."""
    is_unaware: bool = False
    """True if the client has yet to be notified of the server's restart.

    It is set for the clients that the previous run saved, and again for one that is cut off in the grace period.
    """
    is_cut_off: bool = False
    """True if the client stopped replying during the grace period, so some of its reclaims may be missing."""
    is_suspect: bool = False
    """True if the client may have dropped locks without notifying this server."""
    needs_no_monitor: bool = False
    """True if the client has called SHARE or NM_LOCK, which are meant for clients without a status monitor."""
    doubted: dict[int, list[Lock]] = field(default_factory=dict)
    """Map from file id to the locks that the client was asked to reclaim, and has not reclaimed yet."""
    last_review: float = -math.inf
    next_review: float = -math.inf
    """The earliest time for another review.  It is infinite while one is running."""

    def moved(self) -> None:
        """Reset the client after its server address has left or joined this machine.

        A running check of its locks is invalidated, because it may have missed reclaims.
        """
        self.state = MonitoringState.UNKNOWN
        self.is_suspect = True
        self.doubted = {}

    def reclaimed(self, lock: Lock) -> None:
        self.reclaims += 1
        if left := list(without(self.doubted.pop(lock.obj, ()), lock)):
            self.doubted[lock.obj] = left


class StatusMonitor:
    """The state machine that probes NFS clients for reboots, and asks them to reclaim their locks.

    ``start`` runs a job in the background.
    """

    def __init__(
        self,
        listed: MonitorList,
        callbacks: Callbacks,
        start: Callable[[Job], None],
        is_reclaiming: Callable[[AddressPair], bool],
    ) -> None:
        self._listed = listed
        self._callbacks = callbacks
        self._start = start
        self._is_reclaiming = is_reclaiming
        self._clients: dict[Address, dict[AddressPair, MonitoredClient]] = {}
        self.locals: Final[set[Address | None]] = set()
        """The server addresses that clients have used."""
        self.opens_at: Callable[[Address], float] = lambda _: -math.inf
        for link, boot in listed.boots.items():
            client = self.client(link)
            client.boot = boot
            client.is_unaware = True

    def client(self, link: AddressPair) -> MonitoredClient:
        known = self._clients.setdefault(link.address, {})
        if link not in known:
            known[link] = MonitoredClient(link)
            self.locals.add(link.local)
        return known[link]

    def at(self, address: Address) -> list[MonitoredClient]:
        return list(self._clients.get(address, {}).values())

    def clients(self) -> list[MonitoredClient]:
        return [client for known in self._clients.values() for client in known.values()]

    def prune(self) -> None:
        """Forget the oldest clients if there are too many, except those saved on disk as possible lock holders."""
        for address in list(self._clients)[:-_CLIENTS_KEPT]:
            if not any(link in self._listed.boots for link in self._clients[address]):
                del self._clients[address]

    def is_served(self, link: AddressPair) -> bool:
        """Return whether this machine has the server address that a client uses, and already reads calls sent to it."""
        is_here = link.local is None or self._callbacks.has_address(link.local)
        return is_here and self.opens_at(link.local or link.address) <= trio.current_time()

    async def probe(self, client: MonitoredClient, timeout_s: float = math.inf) -> tuple[int | None, int | None]:
        """Return a client's NSM state number and its lockd's port, each None if there is no reply.

        If either has changed, a client that may hold locks is marked as suspected of a reboot.
        """
        state = None
        port = None
        own_state = self._listed.state

        async def find_lockd() -> None:
            nonlocal port
            port = await self._callbacks.lockd_port(client.link, client.boot.port)
            if port:
                # The client runs lockd, so keep waiting for its rpc.statd, which may be slow.
                nursery.cancel_scope.deadline = math.inf

        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + timeout_s
            nursery.start_soon(find_lockd)
            if (state := await self._callbacks.state_of(client.link)) is not None:
                nursery.cancel_scope.deadline = trio.current_time() + UNREACHABLE_S
        if state and own_state <= state <= self._listed.state:
            state = 0  # The client is on this machine, and the reply came from this server itself.
        old = client.boot
        client.boot = BootId(state or client.boot.state, port or client.boot.port)
        # Only a value that was known, and now differs, counts.  A missing reply shows nothing.
        has_changed = any(was and now not in (None, was) for was, now in zip(old, (state or None, port), strict=True))
        client.is_suspect = client.link in self._listed.boots and (client.is_suspect or has_changed)
        return state, port

    def notify(self, client: MonitoredClient) -> trio.Event:
        """Start asking a client to reclaim its locks.  Return an event that is set when that has finished."""
        if client.state is not MonitoringState.NOTIFYING:
            client.state = MonitoringState.NOTIFYING
            client.settled = trio.Event()
            self._start(partial(self._settle, client, client.settled))
        return client.settled

    async def _settle(self, client: MonitoredClient, settled: trio.Event) -> None:
        """Notify a client and wait for its reclaims, or find that it cannot be notified.  Then set its state."""
        is_listed = client.link in self._listed.boots
        timeout_s = math.inf if is_listed or client.boot.state else UNREACHABLE_S
        number, port = await self.probe(client, timeout_s)
        if number is not None and await self._send_notify(client.link):
            await self._await_reclaims(client, RECLAIM_S)
            state = MonitoringState.MONITORED
        else:
            # A listed client may have locks unless it is known to run no lockd, and another only if it is known to.
            may_run_lockd = port != NO_LOCKD
            uses_lockd = bool(port) and not client.needs_no_monitor
            may_have_locks = may_run_lockd if is_listed else uses_lockd
            state = MonitoringState.UNREACHABLE if may_have_locks else MonitoringState.LOCKLESS
        # The client may have been reset, or notified again, in the meantime.
        if client.state is MonitoringState.NOTIFYING and client.settled is settled:
            client.state = state
            client.is_unaware &= state is MonitoringState.UNREACHABLE
            client.is_cut_off &= client.is_unaware
        # Otherwise a call that expired while it waited for this would trigger another SM_NOTIFY when it is resent.
        client.seen_at = trio.current_time()
        settled.set()

    async def check_contact(self, client: MonitoredClient) -> None:
        """Mark a client as unknown and cut off if its rpc.statd is silent at the end of the grace period."""
        if await self._callbacks.state_of(client.link) is None:
            client.state = MonitoringState.UNKNOWN
            client.is_unaware = True
            client.is_cut_off = True

    def review(
        self, client: MonitoredClient, lost: list[Lock], held: list[Lock], end: Callable[[list[Lock]], None]
    ) -> None:
        """Start asking a client to reclaim its locks, and call ``end`` with the ranges that it no longer holds."""
        if lost or held:
            for lock in (*lost, *held):
                client.doubted.setdefault(lock.obj, []).append(lock)
            client.last_review = trio.current_time()
            client.next_review = math.inf
            self._start(partial(self._review, client, lost, bool(held), end))
        client.is_suspect = False

    async def _review(
        self, client: MonitoredClient, lost: list[Lock], holds: bool, end: Callable[[list[Lock]], None]
    ) -> None:
        """Run a review.  ``holds`` is true if held locks are in doubt too, and not only the ``lost`` ones."""
        number, port = await self.probe(client)
        is_notified = number is not None and await self._send_notify(client.link)
        if is_notified:
            await self._await_reclaims(client, REVIEW_S)
        if (is_notified or port == NO_LOCKD) and await self._callbacks.runs_portmapper(client.link):
            gaps = [lock for locks in client.doubted.values() for lock in locks]
        else:
            # The notice or the reclaims may have been blocked by a firewall, so their absence does not show that the
            # client has forgotten its locks.  Keep the held ones, and review them again later.
            client.is_suspect |= holds
            gaps = lost if port == NO_LOCKD and not is_notified else []
        if gaps:
            log.info("%s no longer knows of some locks, as after a reboot: they are released", client.link.address)
            client.state = MonitoringState.UNKNOWN
            end(gaps)
        client.doubted = {}
        client.next_review = trio.current_time() + REVIEW_S

    async def _send_notify(self, link: AddressPair) -> bool:
        await trio.sleep_until(self.opens_at(link.local or link.address))
        self._listed.renew_state()
        return await self._callbacks.restarted(link, self._listed.state)

    async def _await_reclaims(self, client: MonitoredClient, quiet_s: float) -> None:
        """Wait until no reclaim has arrived for ``quiet_s``, or for RECLAIM_S if no lock is in doubt.

        Sleeps are counted instead of elapsed time, because this process may be suspended.
        """
        silent_s = -_RECONNECT_STEPS * RECLAIM_S if client.is_unaware else 0.0
        while silent_s < (quiet_s if client.doubted else RECLAIM_S):
            before = client.reclaims
            was_busy = self._is_reclaiming(client.link)
            await trio.sleep(RECLAIM_S)
            silent_s = 0.0 if was_busy or client.reclaims != before else silent_s + RECLAIM_S
