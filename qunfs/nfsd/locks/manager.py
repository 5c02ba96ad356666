"""The life of locks: offers to those who wait, reboots of clients, and the grace period after a restart."""

import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import trio

from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.monitor_list import MonitorList
from qunfs.nfsd.locks.shares import Shares
from qunfs.nfsd.locks.table import Full, Host, LockTable, Origin, Quota, Waiter
from qunfs.nfsd.locks.wire import nlm4_stats
from qunfs.nfsd.rpc import Address, Peer

log = logging.getLogger("qunfs.nfs")

SWEEP_S: Final = 10.0
"""How often hosts without locks leave the monitor list.  At each unlock, it would cost each lock a write."""
NOTIFY_AGAIN_S: Final = 2.0

Job = Callable[[], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class LockBounds:
    """What clients can make a server hold: for one address, and in all."""

    locks: tuple[int, int] = (8192, 131072)
    shares: tuple[int, int] = (8192, 65536)
    waiters: tuple[int, int] = (256, 4096)
    callbacks: tuple[int, int] = (256, 4096)
    hosts: tuple[int, int] = (64, 4096)


DEFAULT_LOCK_BOUNDS: Final = LockBounds()


@dataclass(eq=False, slots=True)
class Request:
    """For a lock or a share, while its permission is checked."""

    host: Host
    state: int
    ended: set[Origin] = field(default_factory=set)
    """Of the origins that it may turn out to have, those that a reboot has ended meanwhile."""


class LockManager:
    """The locks of the server that has a contents folder."""

    def __init__(
        self, folder: Path, callbacks: Callbacks, grace_s: float, bounds: LockBounds = DEFAULT_LOCK_BOUNDS
    ) -> None:
        """Raises LocalError."""
        self._callbacks, self._grace_s = callbacks, grace_s
        self._monitored = MonitorList(folder, Quota("host names", *bounds.hosts))
        self._may_reclaim = self._monitored.hosts
        self._seen_lately: set[Host] = set()
        self._requests: set[Request] = set()
        self._calling = Quota("callbacks", *bounds.callbacks)
        self._later, self._jobs = trio.open_memory_channel[Job](math.inf)  # each is started at once
        self.state: Final = self._monitored.state
        self.table: Final = LockTable(
            lambda waiter: self._later.send_nowait(partial(self._offer, waiter)),
            Quota("locks", *bounds.locks),
            Quota("waiting locks", *bounds.waiters),
        )
        self.shares: Final = Shares(Quota("share reservations", *bounds.shares))

    @property
    def in_grace(self) -> bool:
        return bool(self._may_reclaim)

    async def run(self, admits: Callable[[Address], bool]) -> None:
        """Until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._keep_monitor_list, admits)
                async for job in self._jobs:
                    nursery.start_soon(job)
        finally:
            self._sweep(self._may_reclaim)

    @contextlib.contextmanager
    def request(self, host: Host, state: int = 0) -> Iterator[Request]:
        """A client that hangs for want of replicas may well be rebooted, and would never unlock what it gets then."""
        self._requests.add(request := Request(host, state))
        try:
            yield request
        finally:
            self._requests.remove(request)

    def admit(self, request: Request, origin: Origin, reclaims: bool) -> nlm4_stats:
        """GRANTED if its host may lock now; that is then on the monitor list.  Raises Full and OSError."""
        host = request.host
        if origin in request.ended:
            return nlm4_stats.DENIED_GRACE_PERIOD  # whoever is still there asks again
        if reclaims and host not in self._may_reclaim:
            log.warning("%s has lost a lock: it reclaims it too late (see --grace) or at another server", host.address)
            return nlm4_stats.DENIED
        if self.in_grace and not reclaims:
            return nlm4_stats.DENIED_GRACE_PERIOD
        if reclaims and host not in self._seen_lately:
            log.info("%s reclaims its locks", host.address)
        self._monitored.add(host)
        self._seen_lately.add(host)
        return nlm4_stats.GRANTED

    def rebooted(self, peer: Peer, name: bytes, state: int | None) -> None:
        """End what a host has locked, except since the boot with this number: the news may be late, or repeated."""
        known = self._monitored.hosts | {request.host for request in self._requests}
        hosts = {host for host in known if host.address == peer.address and _is_named(host, name)}

        def doomed(host: Host, origin: Origin) -> bool:
            return host in hosts and origin.state != state and (peer.is_privileged or not origin.secure)

        for request in self._requests:
            origins = (Origin(request.state, secure) for secure in (False, True))
            request.ended.update(origin for origin in origins if doomed(request.host, origin))
        if hosts and self.table.free(doomed) + self.shares.free(doomed):
            log.info("%s has rebooted: its locks are free", peer.address)

    def send_result(self, address: Address, procedure: int, result: bytes) -> None:
        """In the background.  A client that does not get it asks again."""

        async def send() -> None:
            await self._call(address, partial(self._callbacks.result, address, procedure, result))

        self._later.send_nowait(send)

    async def _offer(self, waiter: Waiter) -> None:
        if await self._call(waiter.lock.owner.host.address, partial(self._callbacks.granted, waiter)):
            self.table.accept(waiter)
        else:
            self.table.withdraw(waiter)

    async def _call(self, address: Address, callback: Callable[[], Awaitable[bool | None]]) -> bool | None:
        try:
            self._calling.require(address)
        except Full as error:
            log.warning("%s is not called back: %s at once", address, error)
            return None
        self._calling.count(address, 1)
        try:
            return await callback()
        finally:
            self._calling.count(address, -1)

    async def _keep_monitor_list(self, admits: Callable[[Address], bool]) -> None:
        if self.in_grace:
            await self._grace(admits)
        while True:
            self._sweep(frozenset(self._seen_lately))
            self._seen_lately.clear()
            await trio.sleep(SWEEP_S)

    async def _grace(self, admits: Callable[[Address], bool]) -> None:
        """It runs its full length, since no client says when it has reclaimed everything."""
        log.info("clients had locks: for %g s they may reclaim them, and new locks wait", self._grace_s)
        self._write(self._may_reclaim)  # the next start needs another state number than this one
        async with trio.open_nursery() as nursery:
            for address in filter(admits, {host.address for host in self._may_reclaim}):
                nursery.start_soon(self._notify, address)
            await trio.sleep(self._grace_s)
            nursery.cancel_scope.cancel()
        for address in {host.address for host in self._may_reclaim - self._seen_lately}:
            log.warning("%s has reclaimed nothing: if programs there had locks, restart them", address)
        log.info("the grace period is over")
        self._may_reclaim = frozenset()

    async def _notify(self, address: Address) -> None:
        while True:
            if await self._callbacks.restarted(address, self.state):
                return
            await trio.sleep(NOTIFY_AGAIN_S)

    def _sweep(self, spared: frozenset[Host]) -> None:
        locks = [*self.table.held(), *(waiter.lock for waiter in self.table.waiting())]
        hosts = spared | {lock.owner.host for lock in locks} | self.shares.hosts()
        if hosts != self._monitored.hosts:
            self._write(hosts)

    def _write(self, hosts: frozenset[Host]) -> None:
        try:
            self._monitored.write(hosts)
        except OSError as error:
            log.warning("%s cannot be written: %s; look after that disk", self._monitored.path, error.strerror)


def _is_named(host: Host, name: bytes) -> bool:
    """A status monitor may add the domain.  A name without one says nothing of the namesakes in all domains."""
    return host.name.lower() in (name.lower(), name.lower().partition(b".")[0])
