"""The base class that gives a protocol client its connections, its timers and a place in trio's event loop.

A protocol client is a state machine without I/O (see ``interface``).  It is told of messages and of the time, and
returns messages to send and completed operations.  ``ClientNetworkDriver`` moves those to and from the *reactor*, which
owns the sockets.  A subclass submits an operation, gets a ticket, and awaits ``_finish``, which sends the first
requests at once.  The replies are then handled in one of two ways:

* By the *pump*, a background task.  It sleeps in trio until a socket is readable or a timer is due, feeds the state
  machine, and wakes the tasks whose operations are complete.  It also reconnects to lost servers.
* By the waiting task itself, if it is *alone*: no other task has work.  It then blocks trio's loop and polls the
  reactor directly.

The pump alone would be correct, but slow.  Each operation brings several replies, and a pass through trio's scheduler
for each costs more than handling the reply.  Waiting alone is safe because of these rules:

1. The wait ends when a timer of the state machine is due, when the descriptor given to ``yield_to`` has input, and
   after ``_ALONE_MAX_S`` at the latest.  The task then sleeps in trio, and the pump takes over.
2. A series of operations that never sleep still yields to trio every ``_ALONE_MAX_S``.  Otherwise a busy program could
   keep the pump from renewing a lease.
3. Whoever has changed the state machine calls ``_after_activity``, which sends its messages and delivers its results.
   Outside the pump, ``_wake_pump`` must follow, because the pump chose how long to sleep before that change.

An operation has no timeout here.  It waits until enough servers are back, and a long wait is logged.  Callers that must
give up use ``timeouts``.  Only if the servers refuse this client's keys do waiting tasks get an error, KeysRefused.

Another background task reloads cluster.toml.  New keys for a server cause a reconnect.  After a resize, which replaces
the whole set of servers, the driver either moves to the new set or raises Moved.
"""

import logging
import math
import os
import select
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Sized
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import trio

from qunfs.base.concurrency import next_tick, tick
from qunfs.client.driver import busy_polling
from qunfs.client.driver.interface import ClientStateMachine
from qunfs.client.driver.redial import RedialSchedule
from qunfs.client.driver.resize_probe import ResizeProbe
from qunfs.client.driver.run_queue import run_queue, runs_concurrently
from qunfs.client.driver.timeouts import LinkMonitor, move_on_if_stalled
from qunfs.client.driver.wall_clock import WALL
from qunfs.cluster import FILE_NAME, Cluster
from qunfs.cluster.model import Client as Principal
from qunfs.cluster.reload_check import renewed_servers
from qunfs.cluster.watcher import LOOK_S, ConfigWatcher
from qunfs.net.causes import KEYS_REFUSED, MALFORMED
from qunfs.net.connection import Connection, send_each
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.errors import KeysRefused, LocalError, MalformedMessage, Moved, OperationGivenUp
from qunfs.protocol.model.quorum import mask_of

log = logging.getLogger("qunfs.client")

REDIAL_FIRST_S: Final = 0.1
REDIAL_MAX_S: Final = 1.0
"""Maximum delay between reconnection attempts, so that operations resume within 2 s of a server's return."""
WAIT_REPORT_S: Final = 3.0
"""How long operations may wait for servers before a warning is logged.  It repeats at every tenfold wait."""
_RESIZE_POLL_S: Final = 0.2
"""Interval at which a client checks, during a cluster resize, whether to move to the new set of servers."""
_CONNECT_S: Final = 2.0
"""How long a starting client waits for servers that neither accept nor refuse its connection."""
_PUMP_MAX_S: Final = 0.5
"""Maximum sleep of the background I/O task.  Dead connections are detected and retried only when it polls."""
_ALONE_MAX_S: Final = 0.02
"""How long the only busy task may block trio's loop.  An operation takes less, even if servers share its cores."""
_AWAKE_S: Final = 0.0003
"""How long to busy-poll for a reply before sleeping, if a CPU is free.  Nearby replicas reply within this time."""
_ALONE_TASKS: Final = 1
"""Other runnable tasks allowed while a task blocks trio's loop.  With FUSE, one is about to read the next request."""


class _Waiter:
    """A task that is waiting for an operation to complete."""

    __slots__ = ("completion", "error", "event", "task")

    def __init__(self) -> None:
        self.event: trio.Event | None = None
        self.task: trio.lowlevel.Task | None = None
        """The waiting task.  Like ``event``, it is set only if the task sleeps in trio instead of polling."""
        self.completion: Completion | None = None
        self.error: OperationGivenUp | None = None
        """Why the task was woken without a completion, unless it has given up or the client is closed."""


class ClientNetworkDriver[M: ClientStateMachine](ABC):
    """One client's connections to the first ``servers`` servers of a cluster.  A subclass adds the operations."""

    _noun = "server"
    """The word for a server in log messages."""
    _awake_s = _AWAKE_S
    follows = False
    """Whether operations continue at the new servers after a resize.  If not, :meth:`running` raises Moved."""
    _reconnects_for_resize = True
    """Whether to reconnect when a resize begins, so that the servers see that this client knows of it."""
    on_wait: Callable[[bool, bool], None] | None = None
    """Called in a task with True before it waits for an operation and False after, and with whether that is short."""

    def __init__(self, cluster: Cluster, principal: Principal, client: M, servers: int) -> None:
        self._cluster = cluster
        self._principal = principal
        self._client = client
        self._servers = range(servers)
        self._is_closed = False
        self._is_left_behind = False
        """True once a resize has replaced the servers, if this client does not follow it."""
        self._resize_probe: ResizeProbe | None = None
        self._reactor = Reactor(self, cluster.client_tls(principal.name), cluster.peers)
        self._connections: dict[int, Connection] = {}
        self._down: dict[int, str] = {}
        """Map from each server that is known to be unreachable to the reason."""
        self._redial = RedialSchedule(REDIAL_FIRST_S, REDIAL_MAX_S)
        self._reached: dict[int, float] = {}
        """Map from server to the time at which it was connected."""
        self._rekeyed: set[int] = set()
        """Servers whose keys have changed and that have not been connected since."""
        self._unaware: set[int] = set()
        """Servers that have not been connected since this client got new keys.  They may get cluster.toml later."""
        self._waiters: dict[int, _Waiter] = {}
        """Map from ticket to the task that waits for that operation."""
        self._links = LinkMonitor()
        self._oldest_began = math.inf
        """The start of the oldest operation when :meth:`stalled` last looked, or infinity if there was none."""
        self._oldest_since = 0.0
        """Time since which that operation is the oldest."""
        self._bytes_closed = 0
        """Bytes that were sent or received on connections that are now closed."""
        self._report_after_s = WAIT_REPORT_S
        self._tasks: trio.Nursery | None = None
        """The nursery of the background tasks, inside :meth:`running`."""
        self._pumps: dict[ClientNetworkDriver[Any], trio.CancelScope] = {}
        self._all_tried = trio.Event()
        self._sleeps_until: float | None = None
        """Time until which the pump sleeps, or None while it is awake."""
        self._sleep = trio.CancelScope()
        self._slice_ends = 0.0
        """Time from which the next operation must yield to trio, even if it has not had to wait."""
        self._yield_fd: int | None = None
        self._asked_last = -1
        """The server to which the latest request went."""
        self._has_processor = True
        """True if this process has more CPUs than there are connected servers on this machine."""
        self._delays_sending = False
        """True while outgoing messages are held back, to be batched with those of tasks that were just woken."""
        self._runnable: Sized = ()
        """trio's runnable tasks, once the pump has started.  A client may be created outside trio."""
        self._polls: dict[Connection | None, select.poll] = {None: self._poll_of(self._reactor.fileno())}
        """Map from a connection to the poll object that waits for its input.  The key None waits for any connection."""

    @asynccontextmanager
    async def running(self, outlasts_cancellation: bool = False, connect_s: float = _CONNECT_S) -> AsyncIterator[None]:
        """Keep the client connected inside an ``async with`` block, and close it afterwards.

        With ``outlasts_cancellation``, a cancelled block can still use the connections to clean up.  The block starts
        after at most ``connect_s`` seconds, even if some servers have neither accepted nor refused the connection.
        """
        try:
            async with trio.open_nursery() as nursery:
                self._tasks = nursery
                self._start_pump(self, outlasts_cancellation)
                nursery.start_soon(self.watch_file)
                nursery.start_soon(self._watch_servers)
                try:
                    await self.first_connections(connect_s)
                    yield
                finally:
                    self._tasks = None
                    for pumping in self._pumps.values():
                        pumping.cancel()
                nursery.cancel_scope.cancel()
        finally:
            self.close()

    def start_task(self, task: Callable[..., Awaitable[object]], *arguments: object) -> None:
        """Run a task in the background until the block of :meth:`running` ends."""
        assert self._tasks is not None
        self._tasks.start_soon(task, *arguments)

    def _start_pump(self, client: ClientNetworkDriver[Any], outlasts_cancellation: bool) -> None:
        """Keep this client connected while it runs, or another that belongs to it and is closed afterwards."""
        if self._tasks is None:
            raise OperationGivenUp("this client is closed: use it inside the block that has opened it")
        pumping = self._pumps[client] = trio.CancelScope(shield=outlasts_cancellation)

        @trio.lowlevel.enable_ki_protection  # Ctrl-C must reach the caller's block, not this task.
        async def pump() -> None:
            try:
                with pumping:
                    await client.pump()
            finally:
                if client is not self:
                    client.close()

        self._tasks.start_soon(pump)

    # ---- for subclasses

    @abstractmethod
    def why_waiting(self, now: float, /) -> str:
        """Return a description of what the overdue operations are waiting for."""

    async def _watch_servers(self) -> None:  # noqa: B027 - optional for subclasses
        """Do the subclass's background work, until the client closes."""

    def _renewed(self, server: int, now: float) -> None:  # noqa: B027 - optional for subclasses
        """Handle a change of a server's keys."""

    def _moved(self, now: float) -> None:  # noqa: B027 - optional for subclasses
        """Handle a move to the new servers of a resize, none of which is connected yet."""

    def _malformed(self, server: int, why: str) -> None:  # noqa: B027 - optional for subclasses
        """Handle a malformed message from a server."""

    def _wire_bytes(self) -> int:
        return self._bytes_closed + sum(c.bytes_in + c.bytes_out for c in self._connections.values())

    # ---- for services

    def yield_to(self, fd: int | None) -> None:
        """Set a descriptor, such as /dev/fuse, whose input ends a wait for replies that blocks trio's loop."""
        self._yield_fd = fd
        self._polls = {c: self._poll_of(c.fileno()) for c in self._connections.values()}
        self._polls[None] = self._poll_of(self._reactor.fileno())

    def fileno(self) -> int:
        """Return a file descriptor that is readable when a server has sent something."""
        return self._reactor.fileno()

    def take_replies(self) -> bool:
        """Handle pending replies without yielding to trio.  Return False if trio must run, because a task was woken.

        If several tasks wait, do nothing and return False: the pump sends their next requests together.
        """
        if len(self._waiters) > 1:
            return False
        self._reactor.poll(0)
        self._run_timers()
        self._after_activity()
        self._wake_pump()
        return all(waiter.completion is None for waiter in self._waiters.values())

    def waiting(self, longer_than_s: float = WAIT_REPORT_S) -> str | None:
        """Describe the operations that have waited longer than ``longer_than_s``, and why, or return None."""
        now = time.monotonic()
        overdue = self._client.overdue(now - longer_than_s)
        if not overdue:
            return None
        waiting = f"{len(overdue)} operation(s) waiting, the oldest for {now - min(overdue):.0f} s: "
        return waiting + self.why_waiting(now)

    def stalled(self, seconds: float = WAIT_REPORT_S) -> str | None:
        """Like :meth:`waiting`, but return None while operations advance, however slowly.  Call it regularly.

        An operation's time begins when those before it have ended, since they share its connections.
        """
        now = time.monotonic()
        links = self._links
        links.sample(self._reactor, self._cluster.quorums, now)
        began = min(self._client.overdue(now), default=math.inf)
        if began != self._oldest_began:
            was_idle = self._oldest_began == math.inf
            self._oldest_since = began if was_idle else now
            self._oldest_began = began
        if links.left_s(self._oldest_since, seconds) > 0:
            return None
        return self.waiting(seconds)

    @property
    def cluster(self) -> Cluster:
        """The cluster configuration that this client currently uses."""
        return self._cluster

    @property
    def principal(self) -> Principal:
        """This client's entry in the cluster configuration."""
        return self._principal

    @property
    def is_running(self) -> bool:
        """Whether this is inside the block of :meth:`running`."""
        return self._tasks is not None

    def unreached(self) -> list[int]:
        """Return the servers that are not connected."""
        return [s for s in self._servers if s not in self._connections]

    def why_unreached(self) -> dict[int, str]:
        """Return a map from each unconnected server to the reason for its last connection failure, where known."""
        return {server: self._down[server] for server in self.unreached() if server in self._down}

    def take_over(self, new: Cluster) -> None:
        """Apply a new version of the cluster configuration.  Raises LocalError, and changes nothing, if it cannot.

        The connection to a server with new keys is closed, because the MACs that the client has cached for it are no
        longer valid.  The client reconnects until the server answers with the new keys.
        """
        if new.version < self._cluster.version:  # The servers have supplied a newer one while this one was read.
            raise LocalError(f"version {new.version} is older than version {self._cluster.version}")
        principal = new.client(self._principal.name)
        if principal.index != self._principal.index:
            raise LocalError(f"client {principal.name} was removed and a new client has its name: mount again")
        if new.server_set != self._cluster.server_set:
            self._move(new, principal)
            return
        renewed = renewed_servers(self._cluster, new)
        now = time.monotonic()
        self._reactor.renew(new.client_tls(principal.name), new.peers)
        if self._reconnects_for_resize and new.resize is not None and self._cluster.resize is None:
            self._reconnect_all()
        if principal.certificate_der != self._principal.certificate_der:
            self._unaware = set(self._servers)
        self._cluster = new
        self._principal = principal
        for server in renewed:
            self._rekeyed.add(server)
            self._renewed(server, now)
        self._redial.hurry(now)  # The new file may have the address or the keys that were lacking.
        self._reactor.wake()

    def _reconnect_all(self) -> None:
        """Close all connections, so that reconnecting reports the new version of cluster.toml to the servers.

        Servers see a client's version only when it connects, and a resize waits until all clients have the new one.
        """
        for server, connection in list(self._connections.items()):
            self._down[server] = "reconnecting"
            connection.close(self._down[server])

    def _move(self, new: Cluster, principal: Principal) -> None:
        """Switch to the new set of servers after a cluster resize, or, unless ``follows``, prepare to raise Moved."""
        if new.server_set < self._cluster.server_set:
            raise LocalError("it names the servers from before a resize; restore the file")
        if not self.follows:
            self._is_left_behind = True
            return
        tls = new.client_tls(principal.name)
        self._down = {server: self._down.get(server, "replaced by a resize") for server in self._servers}
        # Do this twice, because a cancelled local connection attempt falls back to TCP.  No event from it may arrive
        # after the move.
        for _ in range(2):
            self._reactor.renew(tls, new.peers, everyone=True)
            self._reactor.poll(0)
        self._after_activity()
        self._cluster = new
        self._principal = principal
        self._servers = range(new.n)
        self._down = {}
        self._reached = {}
        self._rekeyed = set()
        self._links.forget()
        self._redial.restart(self._servers)
        self._moved(time.monotonic())
        self._after_activity()
        self._reactor.wake()
        log.info("client %s continues with %d new %ss", principal.name, new.n, self._noun)

    def give_up(self, task: trio.lowlevel.Task) -> bool:
        """Make a task that is waiting for servers raise OperationGivenUp.  Return whether it was waiting."""
        for waiter in self._waiters.values():
            if waiter.task is task and waiter.event is not None and waiter.completion is None:
                waiter.event.set()
                return True
        return False

    # ---- callbacks from the reactor

    def on_connected(self, connection: Connection) -> None:
        """Handle a new connection to a server."""
        server = connection.peer.index
        self._connections[server] = connection
        self._polls[connection] = self._poll_of(connection.fileno())
        self._reached[server] = time.monotonic()
        self._unaware.discard(server)
        servers_here = sum(other.shares_processors for other in self._connections.values())
        self._has_processor = servers_here < len(os.sched_getaffinity(0))
        if self._down.pop(server, None) is not None:
            log.info("%s %d is back", self._noun, server)
        # A connection that was made with the old keys is already closed.
        if server in self._rekeyed and not connection.closed:
            self._rekeyed.discard(server)
            self._renewed(server, time.monotonic())
        self._client.connected(server, time.monotonic())
        self._check_all_tried()

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        """Pass a batch of server replies to the state machine."""
        now = time.monotonic()
        self._client.wall_ns = WALL.now()
        receive = self._client.receive
        heard = self._links.heard
        malformed: set[int] = set()
        for connection, payload in batch:
            server = connection.peer.index
            if server in malformed:  # Ignore the rest of a server's batch after a malformed message.
                continue
            heard.add(server)
            try:
                receive(server, payload, now)
            except MalformedMessage as error:
                malformed.add(server)
                log.warning("%s sent a malformed message: %s", connection.peer, error)
                self._malformed(server, str(error))
                connection.close(f"{MALFORMED}: {error}")

    def on_closed(self, connection: Connection, reason: str) -> None:
        """Handle a closed connection, and schedule a reconnect."""
        self._bytes_closed += connection.bytes_in + connection.bytes_out
        self._polls.pop(connection, None)
        server = connection.peer.index
        if self._connections.get(server) is connection:
            del self._connections[server]
            self._lost(server, reason)
            self._client.disconnected(server, time.monotonic())

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Handle a failed connection attempt, and schedule a retry."""
        self._lost(peer.index, reason)

    def _lost(self, server: int, reason: str) -> None:
        """Record that a server is unreachable, log that unless it was known, and schedule a connection attempt."""
        if server not in self._down:
            log.warning("%s %d cannot be reached: %s", self._noun, server, reason)
        self._down[server] = reason
        now = time.monotonic()
        connected_s = now - self._reached.pop(server, now)
        self._wake_pump_by(self._redial.failed(server, now, connected_s))
        self._check_all_tried()

    def _check_all_tried(self) -> None:
        if len(self._connections.keys() | self._down.keys()) == len(self._servers):
            self._all_tried.set()

    # ---- waiting for an operation

    async def _finish(self, ticket: int, is_short: bool = True) -> Any:
        """Wait for an operation and return its result.  Only if ``is_short`` may the wait block trio's loop."""
        if self._is_closed:
            raise OperationGivenUp("this client is closed: use it inside the block that has opened it")
        waiter = self._waiters[ticket] = _Waiter()
        if self.on_wait:
            self.on_wait(True, is_short)
        self._after_activity()
        has_timeout = self._links.watch()
        try:
            is_alone = len(self._waiters) == 1 and not self._delays_sending and len(self._runnable) <= _ALONE_TASKS
            if is_short and is_alone and waiter.completion is None and not runs_concurrently.get():
                self._wait_alone(waiter)
            self._wake_pump()
            if waiter.completion is None:
                waiter.event = trio.Event()
                waiter.task = trio.lowlevel.current_task()
                await waiter.event.wait()
            else:
                await self._yield_to_trio()
        finally:
            del self._waiters[ticket]
            if self.on_wait:
                self.on_wait(False, is_short)
            if waiter.completion is None and not self._is_closed:  # The task was cancelled, or has given up.
                self._client.cancel(ticket, time.monotonic())
                self._after_activity()
                self._wake_pump()
        completion = waiter.completion
        if completion is None:
            raise waiter.error or OperationGivenUp()
        if completion.error is not None:
            raise completion.error
        # A timeout bounds each request and not their sum, so a success restarts it.
        if has_timeout and not isinstance(completion.result, Exception):
            self._links.watch(restart=True)
        return completion.result

    def _wake_pump(self) -> None:
        """Wake the background I/O task in time for the next timer.  If awake, it checks the timers before it sleeps."""
        if self._sleeps_until is not None:
            self._wake_pump_by(self._client.next_tick())

    def _wake_pump_by(self, due: float | None) -> None:
        """Make the pump wake at time ``due`` at the latest, if it is asleep."""
        if self._sleeps_until is not None and due is not None and due < self._sleeps_until:
            # Move the deadline, since a reactor wake-up could be consumed by another task that polls first.
            self._sleep.deadline -= self._sleeps_until - due
            self._sleeps_until = due

    def _must_yield(self) -> bool:
        """Return whether a locally answered operation must take the ordinary path, which yields to trio.

        A loop of such operations must not keep the background I/O task from renewing a lease.
        """
        return self._is_closed or time.monotonic() >= self._slice_ends

    async def _yield_to_trio(self) -> None:
        """Let other trio tasks run if they have not for ``_ALONE_MAX_S``, since some may be waiting unnoticed."""
        if time.monotonic() < self._slice_ends:
            await trio.lowlevel.checkpoint_if_cancelled()
            return
        await trio.lowlevel.checkpoint()
        self.note_checkpoint()

    def note_checkpoint(self) -> None:
        """Record that other tasks have had a chance to run, so that operations need not yield to them for a while."""
        self._slice_ends = time.monotonic() + _ALONE_MAX_S

    def _wait_alone(self, waiter: _Waiter) -> None:
        """Block trio's loop and handle replies until the operation completes, other work arrives, or a timer is due.

        Blocking lasts for ``_ALONE_MAX_S`` at most.  Servers on this machine compete for its CPUs, so sleep until the
        server that was contacted last has replied.  Replies from other machines are parsed as they arrive, while the
        rest are in transit.
        """
        until = time.monotonic() + _ALONE_MAX_S
        last = self._connections.get(self._asked_last)
        is_local = last is not None and last.shares_processors
        ready = self._polls[last if is_local else None]
        awake_s = self._awake_s if self._may_stay_awake() else 0.0
        next_tick = self._client.next_tick
        handle_events = self._reactor.poll
        while waiter.completion is None:
            due = next_tick()
            if due is None or due > until:
                due = until
            left = due - time.monotonic()
            if left <= 0:
                return
            events = busy_polling.poll(ready, left, awake_s)
            handle_events(0.0)
            self._after_activity()
            for fd, _ in events:
                if fd == self._yield_fd:
                    return
            ready = self._polls[None]

    def _may_stay_awake(self) -> bool:
        """Return whether busy-polling for replies is worthwhile."""
        return self._has_processor

    def _poll_of(self, fd: int) -> select.poll:
        """Return a poll object that waits for input on ``fd`` or on the descriptor given to :meth:`yield_to`."""
        ready = select.poll()
        ready.register(fd, select.POLLIN)
        if self._yield_fd is not None:
            ready.register(self._yield_fd, select.POLLIN)
        return ready

    def _after_activity(self, may_delay: bool = False) -> None:
        """Send the state machine's outgoing messages, and wake the tasks whose operations are complete.

        With ``may_delay``, if several tasks are woken, the caller flushes the messages after those tasks have submitted
        their next operations.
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

    # ---- the pump

    async def pump(self) -> None:
        """Connect to the servers, then handle replies and timers until cancelled."""
        self._runnable = run_queue()
        for server in self._servers:
            self._dial(server)
        while True:
            await self._sleep_until_due()
            self._reactor.poll(0)
            self._run_timers()
            self._after_activity(may_delay=True)
            if self._delays_sending:
                await self._send_together()

    async def _send_together(self) -> None:
        """Let the woken tasks submit their next operations, then flush.  One batched send is cheaper than several."""
        try:
            await trio.lowlevel.checkpoint()
            await trio.lowlevel.checkpoint()  # Yield twice, since trio may run this task before the woken ones.
        finally:
            self._delays_sending = False
            self._reactor.flush()

    async def _sleep_until_due(self) -> None:
        """Sleep until a socket is readable, or a timer or a connection attempt is due."""
        due = self._client.next_tick()
        now = time.monotonic()
        wait = min(next_tick(_PUMP_MAX_S) - trio.current_time(), self._redial.next_due() - now)
        if due is not None:
            wait = min(wait, due - now)
        self._sleeps_until = now + wait
        with trio.move_on_at(trio.current_time() + wait) as self._sleep:
            await trio.lowlevel.wait_readable(self._reactor.fileno())
        self._sleeps_until = None

    def _run_timers(self) -> None:
        """Run the state machine's timers, make the connection attempts that are due, and log long waits."""
        now = time.monotonic()
        due = self._client.next_tick()
        if due is not None and due <= now:
            self._client.wall_ns = WALL.now()
            self._client.tick(now)
        for server in self._redial.take_due(now, self._connections):
            self._dial(server)
        if self._links.timeouts:
            self._links.sample(self._reactor, self._cluster.quorums, now)
        self._report_waiting()

    # ---- background work and life cycle

    async def watch_file(self) -> None:
        """Reload cluster.toml whenever it changes, and follow a resize, until cancelled.

        Reloading is slow, so it runs in a thread.  Raises Moved after a resize if the client does not follow it.
        """
        who = f"client {self._principal.name}"
        watcher = ConfigWatcher(who, log, lambda new: trio.from_thread.run_sync(self.take_over, new), is_client=True)
        while not self._is_left_behind:
            await tick(LOOK_S if self._cluster.resize is None else _RESIZE_POLL_S)
            if watcher.is_due(self._cluster):
                await trio.to_thread.run_sync(watcher.reload, self._cluster)
            self._fail_if_refused()  # After the reload, since the file may have had new keys for this client.
            if self._may_be_sealed_out():
                # The next iteration retries, and the log already reports what operations are waiting for.
                with suppress(LocalError, OSError):
                    await self._look_for_new_servers()
        raise Moved

    def _fail_if_refused(self) -> None:
        """Make all waiting tasks raise KeysRefused if the servers that refuse this client's keys leave no quorum.

        The client keeps connecting, so it works again if they admit it later.
        """
        refusing = {server for server, why in self._down.items() if any(alert in why for alert in KEYS_REFUSED)}
        if not self._cluster.quorums.blocks_quorums(mask_of(list(refusing - self._unaware))):
            return
        why = (
            f"the servers refuse the keys of client {self._principal.name}: if it was removed, use another client; "
            f"if it is new or has new keys, accept its bundle here, and the newest {FILE_NAME} at the servers"
        )
        for driver in self._pumps:
            driver.fail_waiting(why)

    def fail_waiting(self, why: str) -> None:
        """Make the tasks that are waiting for servers raise KeysRefused."""
        for waiter in self._waiters.values():
            if waiter.event is not None:
                waiter.error = KeysRefused(why)
                waiter.event.set()

    def _may_be_sealed_out(self) -> bool:
        """Return whether a cluster resize may have closed (sealed) the old servers to this client.

        Once a quorum of them is sealed, more servers are unreachable than can be faulty.
        """
        cluster = self._cluster
        is_on_old_set = cluster.resize is not None and not cluster.is_new_set and not self._principal.moves
        return is_on_old_set and cluster.quorums.exceeds_faulty(mask_of(self.unreached()))

    async def _look_for_new_servers(self) -> None:
        """Move to the new servers of a resize if they admit this client, although cluster.toml does not say so yet."""
        if self._resize_probe is None or self._resize_probe.cluster.version != self._cluster.version:
            self._resize_probe = ResizeProbe(self._cluster.sets()[-1], self._principal.name)
        if await trio.to_thread.run_sync(self._resize_probe.is_open, abandon_on_cancel=True):
            self.take_over(self._resize_probe.cluster)

    def _report_waiting(self) -> None:
        text = self.waiting(self._report_after_s)
        if text is not None:
            log.warning("%s", text)
            self._report_after_s *= 10
        elif self._report_after_s > WAIT_REPORT_S and self.waiting() is None:
            log.info("operations have resumed")
            self._report_after_s = WAIT_REPORT_S

    def _dial(self, server: int) -> None:
        entry = self._cluster.servers[server]
        self._reactor.dial(Peer("server", server), entry.host, entry.port, self._cluster.local_directory(server))

    async def first_connections(self, timeout_s: float) -> None:
        """Wait until every server is connected or known to be down, or until the timeout."""
        self._links.watch()  # Register the caller's timeout first, because the one below hides it.
        with move_on_if_stalled(timeout_s):
            self._links.watch()
            await self._all_tried.wait()

    def close(self) -> None:
        """Close all connections.  Tasks that are still waiting get OperationGivenUp."""
        self._is_closed = True
        for waiter in self._waiters.values():
            if waiter.event is not None:
                waiter.event.set()
        self._reactor.close()
