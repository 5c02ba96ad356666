"""The driver: joins a protocol's client to the reactor and to trio, and nothing else does.

Submitting an operation sends its first requests at once; a pump task takes in replies, lets time pass and wakes the
tasks whose operations are complete.  A task that is alone with its operation skips all that and waits in the reactor
itself: a pass through trio for each of the replies costs more than the replies do.
"""

import logging
import math
import os
import select
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, Generic, Protocol, TypeVar

import trio

from qunfs.cluster import Cluster
from qunfs.cluster.model import Client as Principal
from qunfs.cluster.successor import renewed_servers
from qunfs.cluster.watcher import LOOK_S, Watcher
from qunfs.driver import busy_polling
from qunfs.driver.lookout import Lookout
from qunfs.driver.run_queue import run_queue, runs_concurrently
from qunfs.driver.wall_clock import WALL
from qunfs.net.connection import Connection, send_each
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer
from qunfs.protocol.client.state_machine import Completion, Output
from qunfs.protocol.model.errors import LocalError, MalformedMessage, Moved, OperationGivenUp
from qunfs.protocol.model.quorum import mask_of

log = logging.getLogger("qunfs.client")

REDIAL_FIRST_S: Final = 0.1
REDIAL_MAX_S: Final = 1.0
"""Operations are to go on within two seconds of a server's return."""
WAIT_REPORT_S: Final = 3.0
"""How long operations may wait for servers before the log says so (and again at every tenfold)."""
_FOLLOW_S: Final = 0.2
"""During a resize, a client looks so often whether it is to go to the new servers."""
_CONNECT_S: Final = 2.0
"""How long a client waits at first for servers that neither take its call nor refuse it."""
_PUMP_MAX_S: Final = 0.5
"""The reactor notices a cut, and repeats a call, only when it is polled."""
_ALONE_MAX_S: Final = 0.02
"""How long a task that is alone may keep trio waiting: more than an operation takes where servers share its cores."""
_AWAKE_S: Final = 0.0003
"""How much of each wait for a reply without sleeping, if a processor is free: near replicas reply in that time."""
_ALONE_TASKS: Final = 1
"""Runnable tasks beside one that counts as alone: with FUSE, whoever is to read the next request."""


class _Waiter:
    """A task that waits for a completion."""

    __slots__ = ("completion", "event", "task")

    def __init__(self) -> None:
        self.event: trio.Event | None = None
        self.task: trio.lowlevel.Task | None = None
        """Both only for a task that is not alone."""
        self.completion: Completion | None = None


class Machine(Protocol):
    """A protocol's client, without I/O."""

    wall_ns: int

    def take_output(self) -> Output:
        """What is to be sent and what is complete, since the last call."""

    def cancel(self, ticket: int, now: float, /) -> None:
        """Nobody waits for an operation any more."""

    def connected(self, server: int, now: float, /) -> None:
        """A connection is up."""

    def disconnected(self, server: int, now: float, /) -> None:
        """A connection is gone."""

    def receive(self, server: int, payload: bytes, now: float, /) -> None:
        """Take in what a server sent.  Raises MalformedMessage."""

    def tick(self, now: float, /) -> None:
        """Let time pass."""

    def next_tick(self) -> float | None:
        """When there is something to do next."""

    def overdue(self, since: float, /) -> list[float]:
        """When the operations were begun that are older than a time."""


M = TypeVar("M", bound=Machine)


class Driver(ABC, Generic[M]):
    """The connections of one client to the first ``servers`` of a cluster; a subclass adds the operations."""

    _noun = "server"
    """What the log calls those at the other end."""
    _awake_s = _AWAKE_S
    follows = False
    """This says whether operations go on at the new servers of a resize.  Otherwise :meth:`running` raises Moved."""
    _tells_of_resize = True

    def __init__(self, cluster: Cluster, principal: Principal, client: M, servers: int) -> None:
        self._cluster, self._principal, self._client, self._servers = cluster, principal, client, range(servers)
        self._is_closed = self._is_left_behind = False
        self._lookout: Lookout | None = None
        self._reactor = Reactor(self, cluster.client_tls(principal.name), cluster.peers)
        self._connections: dict[int, Connection] = {}
        self._down: dict[int, str] = {}
        self._redial: dict[int, tuple[float, float]] = {}
        """When to call a server next, and how long it waits between two calls by now."""
        self._reached: dict[int, float] = {}
        """Since when a server has been connected."""
        self._unmet: set[int] = set()
        """Servers that have got other keys and have not been reached since."""
        self._waiters: dict[int, _Waiter] = {}
        self._bytes_closed = 0
        self._reported = WAIT_REPORT_S
        self._all_heard_of = trio.Event()
        self._sleeps_until: float | None = None
        """None while the pump is awake."""
        self._sleep = trio.CancelScope()
        self._turn_ends = 0.0
        self._yield_fd: int | None = None
        self._asked_last = -1
        self._has_processor = True
        """Whether the servers on this machine leave one free."""
        self._delays_sending = False
        """Whether what is to be sent waits for what others are about to ask."""
        self._runnable = run_queue()
        self._polls: dict[Connection | None, select.poll] = {None: self._poll_of(self._reactor.fileno())}
        """What to sleep in until a connection has something, or (None) any has."""

    @asynccontextmanager
    async def running(self, outlasts_cancellation: bool = False, connect_s: float = _CONNECT_S) -> AsyncIterator[None]:
        """Connected within the block, and closed after it.

        ``outlasts_cancellation``: a block that is cancelled can still use the connections to clean up.
        ``connect_s``: the block begins after so long, even if servers have neither answered nor refused.
        """
        pumping = trio.CancelScope(shield=outlasts_cancellation)

        @trio.lowlevel.enable_ki_protection  # Ctrl-C is for the block
        async def pump() -> None:
            with pumping:
                await self.pump()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(pump)
                nursery.start_soon(self.watch_file)
                try:
                    await self.first_connections(connect_s)
                    yield
                finally:
                    pumping.cancel()
                nursery.cancel_scope.cancel()
        finally:
            self.close()

    # ---- for subclasses

    @abstractmethod
    def _why_waiting(self, now: float, /) -> str:
        """What overdue operations wait for."""

    def _renewed(self, server: int, now: float) -> None:
        """A server has other keys."""

    def _moved(self, now: float) -> None:
        """The cluster has other servers now, none of which is connected yet."""

    def _malformed(self, server: int, why: str) -> None:
        """A server has sent what no correct one sends."""

    def _wire_bytes(self) -> int:
        return self._bytes_closed + sum(c.bytes_in + c.bytes_out for c in self._connections.values())

    # ---- for services

    def yield_to(self, fd: int | None) -> None:
        """Name the descriptor on which this process gets its other work, such as /dev/fuse."""
        self._yield_fd = fd
        self._polls = {c: self._poll_of(c.fileno()) for c in self._connections.values()}
        self._polls[None] = self._poll_of(self._reactor.fileno())

    def fileno(self) -> int:
        """Readable when a server has sent something."""
        return self._reactor.fileno()

    def take_replies(self) -> bool:
        """Handle what servers have sent without a pass through trio, if no task waits for them; whether it was so."""
        if self._waiters:
            return False
        self._reactor.poll(0)
        self._let_time_pass()
        self._after_activity()
        self._wake_pump()
        return True

    def waiting(self, longer_than_s: float = WAIT_REPORT_S) -> str | None:
        """What operations have been waiting for longer than this, None when none has."""
        now = time.monotonic()
        overdue = self._client.overdue(now - longer_than_s)
        if not overdue:
            return None
        waiting = f"{len(overdue)} operation(s) waiting, the oldest for {now - min(overdue):.0f} s: "
        return waiting + self._why_waiting(now)

    @property
    def cluster(self) -> Cluster:
        """What this client goes by now."""
        return self._cluster

    def unreached(self) -> list[int]:
        """The servers that there is no connection to."""
        return [s for s in self._servers if s not in self._connections]

    def why_unreached(self) -> dict[int, str]:
        """By server why it was last out of reach, as far as anybody has said."""
        return {server: self._down[server] for server in self.unreached() if server in self._down}

    def take_over(self, new: Cluster) -> None:
        """Go on by another version of the cluster.  Raises LocalError when that cannot be; then nothing has changed.

        The connection to a server that has got other keys ends, for what it and the others issue to each other from now
        on is not what the client holds.  It is called again until it answers by the new ones.
        """
        principal = new.client(self._principal.name)
        if principal.index != self._principal.index:
            raise LocalError(f"client {principal.name} was removed and another one has its name now: mount anew")
        if new.server_set != self._cluster.server_set:
            self._move(new, principal)
            return
        renewed, now = renewed_servers(self._cluster, new), time.monotonic()
        self._reactor.renew(new.client_tls(principal.name), new.peers)
        if self._tells_of_resize and new.resize is not None and self._cluster.resize is None:
            self._call_again()
        self._cluster, self._principal = new, principal
        for server in renewed:
            self._unmet.add(server)
            self._renewed(server, now)
        for server, (at, _) in self._redial.items():
            if at != math.inf:  # else it is being called
                self._redial[server] = (now, REDIAL_FIRST_S / 2)
        self._reactor.wake()

    def _call_again(self) -> None:
        """Servers hear a caller's version of cluster.toml only when it calls, and a resize waits for all to have it."""
        for server, connection in list(self._connections.items()):
            self._down[server] = "it is being called again"
            connection.close(self._down[server])

    def _move(self, new: Cluster, principal: Principal) -> None:
        if new.server_set < self._cluster.server_set:
            raise LocalError("it goes back to servers that a resize has left; restore the file")
        if not self.follows:
            self._is_left_behind = True
            return
        tls = new.client_tls(principal.name)
        self._down = {server: self._down.get(server, "it is left") for server in self._servers}
        for _ in range(2):  # A local call that is ended goes on by TCP, and must not be heard of after the move.
            self._reactor.renew(tls, new.peers, everyone=True)
            self._reactor.poll(0)
        self._after_activity()
        self._cluster, self._principal, self._servers = new, principal, range(new.n)
        self._down, self._reached, self._unmet = {}, {}, set()
        self._redial = dict.fromkeys(self._servers, (0.0, REDIAL_FIRST_S / 2))
        self._moved(time.monotonic())
        self._after_activity()
        self._reactor.wake()
        log.info("client %s goes on with %d new %ss", principal.name, new.n, self._noun)

    def give_up(self, task: trio.lowlevel.Task) -> bool:
        """Have a task that waits for servers get OperationGivenUp instead; whether it does wait."""
        for waiter in self._waiters.values():
            if waiter.task is task and waiter.event is not None and waiter.completion is None:
                waiter.event.set()
                return True
        return False

    # ---- what the reactor tells

    def on_connected(self, connection: Connection) -> None:
        """A server has been reached."""
        server = connection.peer.index
        self._connections[server] = connection
        self._polls[connection] = self._poll_of(connection.fileno())
        self._reached[server] = time.monotonic()
        self._has_processor = sum(c.local for c in self._connections.values()) < len(os.sched_getaffinity(0))
        if self._down.pop(server, None) is not None:
            log.info("%s %d is back", self._noun, server)
        if server in self._unmet and not connection.closed:  # as one is that it had by the old keys
            self._unmet.discard(server)
            self._renewed(server, time.monotonic())
        self._client.connected(server, time.monotonic())
        self._heard_of_one()

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        """Replies of servers."""
        now = time.monotonic()
        self._client.wall_ns = WALL.now()
        receive = self._client.receive
        malformed: set[int] = set()
        for connection, payload in batch:
            if connection.peer.index in malformed:  # of nothing else that it said is anything believed
                continue
            try:
                receive(connection.peer.index, payload, now)
            except MalformedMessage as error:
                malformed.add(connection.peer.index)
                log.warning("%s sent a malformed message: %s", connection.peer, error)
                self._malformed(connection.peer.index, str(error))
                connection.close(f"malformed message: {error}")

    def on_closed(self, connection: Connection, reason: str) -> None:
        """The connection to a server is gone; call it again soon."""
        self._bytes_closed += connection.bytes_in + connection.bytes_out
        self._polls.pop(connection, None)
        server = connection.peer.index
        if self._connections.get(server) is connection:
            del self._connections[server]
            self._lost(server, reason)
            self._client.disconnected(server, time.monotonic())

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """A server could not be reached; call it again later."""
        self._lost(peer.index, reason)

    def _lost(self, server: int, reason: str) -> None:
        if server not in self._down:
            log.warning("%s %d cannot be reached: %s", self._noun, server, reason)
        self._down[server] = reason
        now = time.monotonic()
        if now - self._reached.pop(server, now) > REDIAL_MAX_S:  # who hangs up at once gets no fresh start for it
            self._redial.pop(server, None)
        _, wait = self._redial.get(server, (0.0, REDIAL_FIRST_S / 2))
        wait = min(REDIAL_MAX_S, 2 * wait)
        self._redial[server] = (now + wait, wait)
        self._wake_pump_by(now + wait)
        self._heard_of_one()

    def _heard_of_one(self) -> None:
        if len(self._connections.keys() | self._down.keys()) == len(self._servers):
            self._all_heard_of.set()

    # ---- the pump

    async def _finish(self, ticket: int, is_short: bool = True) -> Any:
        """The result of an operation; only for a short one is trio kept waiting."""
        if self._is_closed:
            raise OperationGivenUp("this client is closed: use it inside the block that has opened it")
        waiter = self._waiters[ticket] = _Waiter()
        self._after_activity()
        try:
            is_alone = len(self._waiters) == 1 and not self._delays_sending and len(self._runnable) <= _ALONE_TASKS
            if is_short and is_alone and waiter.completion is None and not runs_concurrently.get():
                self._wait_alone(waiter)
            self._wake_pump()
            if waiter.completion is None:
                waiter.event, waiter.task = trio.Event(), trio.lowlevel.current_task()
                await waiter.event.wait()
            else:
                await self._pass_by_trio()
        finally:
            del self._waiters[ticket]
            if waiter.completion is None and not self._is_closed:
                self._client.cancel(ticket, time.monotonic())
                self._after_activity()
                self._wake_pump()
        completion = waiter.completion
        if completion is None:
            raise OperationGivenUp
        if completion.error is not None:
            raise completion.error
        return completion.result

    def _wake_pump(self) -> None:
        """Shorten the pump's sleep to what is due; when it is awake, it will look before it sleeps."""
        if self._sleeps_until is not None:
            self._wake_pump_by(self._client.next_tick())

    def _wake_pump_by(self, due: float | None) -> None:
        if self._sleeps_until is not None and due is not None and due < self._sleeps_until:
            self._sleep.deadline -= self._sleeps_until - due  # a wake-up could be taken by whoever polls next
            self._sleeps_until = due

    def _must_pass_by_trio(self) -> bool:
        """For operations that wait for nothing: a loop of them must not keep the pump from renewing a lease."""
        return self._is_closed or time.monotonic() >= self._turn_ends

    async def _pass_by_trio(self) -> None:
        """Let others run from time to time: a task can be taken for alone when others have not yet begun."""
        if time.monotonic() < self._turn_ends:
            await trio.lowlevel.checkpoint_if_cancelled()
            return
        await trio.lowlevel.checkpoint()
        self.note_checkpoint()

    def note_checkpoint(self) -> None:
        """Record that other tasks have had a chance to run, so that operations need not yield to them for a while."""
        self._turn_ends = time.monotonic() + _ALONE_MAX_S

    def _wait_alone(self, waiter: _Waiter) -> None:
        """Take in replies until the operation is complete, the process has other work, or trio or the client is due.

        Servers on this machine compete for its processors, so sleep until the one that was asked last has replied.
        Replies from other machines are parsed as they arrive, while the rest are on their way.
        """
        until = time.monotonic() + _ALONE_MAX_S
        last = self._connections.get(self._asked_last)
        ready = self._polls[last if last is not None and last.local else None]
        while waiter.completion is None:
            due = self._client.next_tick()
            left = (until if due is None or due > until else due) - time.monotonic()
            if left <= 0:
                return
            events = busy_polling.poll(ready, left, self._awake_s if self._may_stay_awake() else 0.0)
            self._reactor.poll(0)
            self._after_activity()
            for fd, _ in events:
                if fd == self._yield_fd:
                    return
            ready = self._polls[None]

    def _may_stay_awake(self) -> bool:
        """Return whether it pays to poll for replies without sleeping."""
        return self._has_processor

    def _poll_of(self, fd: int) -> select.poll:
        """What a task that is alone sleeps in until a descriptor is readable, or the process gets other work."""
        ready = select.poll()
        ready.register(fd, select.POLLIN)
        if self._yield_fd is not None:
            ready.register(self._yield_fd, select.POLLIN)
        return ready

    def _after_activity(self, may_delay: bool = False) -> None:
        """Send what the client has to send and wake the tasks whose operations are complete.

        ``may_delay``: when several tasks are woken, the caller sends after they have asked their next.
        """
        outgoing, completions = self._client.take_output()
        if may_delay:
            self._delays_sending = len(completions) > 1
        if outgoing:
            last = send_each(self._connections, outgoing)
            if last >= 0:
                self._asked_last = last
                if not self._delays_sending:
                    self._reactor.flush()
        for completion in completions:
            waiter = self._waiters.get(completion.ticket)
            if waiter is not None:
                waiter.completion = completion
                if waiter.event is not None:
                    waiter.event.set()

    async def pump(self) -> None:
        """Run the connections until cancelled."""
        for server in self._servers:
            self._dial(server)
        while True:
            await self._wait_for_something()
            self._reactor.poll(0)
            self._let_time_pass()
            self._after_activity(may_delay=True)
            if self._delays_sending:
                await self._send_together()

    async def _send_together(self) -> None:
        """Let all tasks that have just been answered ask their next, then send: one message for less than several."""
        try:
            await trio.lowlevel.checkpoint()
            await trio.lowlevel.checkpoint()  # trio may have run this task before those that it has woken
        finally:
            self._delays_sending = False
            self._reactor.flush()

    async def _wait_for_something(self) -> None:
        due = self._client.next_tick()
        now = time.monotonic()
        redial = min((at for at, _ in self._redial.values()), default=now + _PUMP_MAX_S)
        wait = min(_PUMP_MAX_S, redial - now, (due - now) if due is not None else _PUMP_MAX_S)
        self._sleeps_until = now + wait
        with trio.move_on_at(trio.current_time() + wait) as self._sleep:
            await trio.lowlevel.wait_readable(self._reactor.fileno())
        self._sleeps_until = None

    def _let_time_pass(self) -> None:
        now = time.monotonic()
        due = self._client.next_tick()
        if due is not None and due <= now:
            self._client.wall_ns = WALL.now()
            self._client.tick(now)
        for server, (at, wait) in list(self._redial.items()):
            if at <= now and server not in self._connections:
                self._redial[server] = (math.inf, wait)
                self._dial(server)
        self._report_waiting()

    async def watch_file(self) -> None:
        """Reload cluster.toml whenever it changes, and follow a resize, until cancelled.  Raises Moved.

        A thread does the work, for that takes a while.
        """
        who = f"client {self._principal.name}"
        watcher = Watcher(who, log, lambda new: trio.from_thread.run_sync(self.take_over, new))
        while not self._is_left_behind:
            await trio.sleep(LOOK_S if self._cluster.resize is None else _FOLLOW_S)
            if watcher.is_due(self._cluster):
                await trio.to_thread.run_sync(watcher.reload, self._cluster)
            if self._may_be_sealed_out():
                with suppress(LocalError, OSError):  # It tries again, and the log says what operations wait for.
                    await self._look_for_new_servers()
        raise Moved

    def _may_be_sealed_out(self) -> bool:
        """Once a quorum is sealed, more servers are out of reach than can be faulty."""
        cluster = self._cluster
        is_on_old_set = cluster.resize is not None and not cluster.is_new_set and not self._principal.moves
        return is_on_old_set and cluster.quorums.exceeds_faulty(mask_of(self.unreached()))

    async def _look_for_new_servers(self) -> None:
        if self._lookout is None or self._lookout.cluster.version != self._cluster.version:
            self._lookout = Lookout(self._cluster.sets()[-1], self._principal.name)
        if await trio.to_thread.run_sync(self._lookout.is_open, abandon_on_cancel=True):
            self.take_over(self._lookout.cluster)

    def _report_waiting(self) -> None:
        text = self.waiting(self._reported)
        if text is not None:
            log.warning("%s", text)
            self._reported *= 10
        elif self._reported > WAIT_REPORT_S and self.waiting() is None:
            log.info("operations go on")
            self._reported = WAIT_REPORT_S

    def _dial(self, server: int) -> None:
        entry = self._cluster.servers[server]
        self._reactor.dial(Peer("server", server), entry.host, entry.port, self._cluster.local_directory(server))

    async def first_connections(self, timeout_s: float) -> None:
        """Wait until every server is reached or known to be down, or the time is over."""
        with trio.move_on_after(timeout_s):
            await self._all_heard_of.wait()

    def close(self) -> None:
        """End all connections; tasks that still wait get OperationGivenUp."""
        self._is_closed = True
        for waiter in self._waiters.values():
            if waiter.event is not None:
                waiter.event.set()
        self._reactor.close()
