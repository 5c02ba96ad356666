"""A process's event loop: one epoll set for all sockets, with one batch of frames and one flush per wake-up.

A wake-up is one call of ``poll``.  It waits, reads every ready socket, and then notifies the handler in this order: new
connections, all received frames in one call, closed connections and failed connection attempts.  Then each connection
with output gets one TLS write and one send.  This batching is what sustains high load: the handler can put all frames
of a wake-up into one storage transaction, and the replies to a peer share one TLS record.  There is no trio task for
each connection, because a pass through trio costs more than handling a reply.

Listeners and unauthenticated inbound connections are in a nested epoll set, from which a wake-up takes only a few
events.  Handshakes are the most expensive work that a peer without a key can cause.

Only the wait blocks.  Everything runs in the caller's thread, except :meth:`Reactor.wake` and DNS lookups.  Handler
methods may call anything except ``poll``.  Connections that close meanwhile are reported in the next wake-up.

To *dial* is to open an outbound connection.  A *caller* is the other end of an inbound one.
"""

import contextlib
import errno
import logging
import os
import random
import resource
import select
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Final, Protocol

from qunfs.net import name_lookups
from qunfs.net.addresses import Address
from qunfs.net.causes import NO_ANSWER
from qunfs.net.connection import RECEIVE, Connection, call_back, flush_each
from qunfs.net.dialling import Dial
from qunfs.net.handshake import Dialled, Handshake
from qunfs.net.host_port import format_address
from qunfs.net.limits import DEFAULT_NETWORK_LIMITS, NetworkLimits
from qunfs.net.listeners import TcpListeners
from qunfs.net.tcp import Traffic
from qunfs.net.tls import UNKNOWN_CERTIFICATE, Peer, PeerDirectory, TlsChannel, TlsIdentity, make_contexts
from qunfs.net.unix_sockets import LocalListener, call_locally, is_trusted
from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits

_log = logging.getLogger(__name__)

_EVENTS_MAX: Final = 1024
_WARN_EVERY_S: Final = 60.0
"""Minimum interval between warnings about unknown certificates, which anyone on the network can cause."""
TOO_MANY: Final = "too many connections"
STALL_CHECK_S: Final = 0.4
"""Interval between checks for connections stalled by a network outage (:mod:`qunfs.net.tcp`).

The checks run in ``poll``, so call that at least once a second.
"""


class Handler(Protocol):
    """The callbacks through which a reactor reports events, always from within ``poll``."""

    def on_connected(self, connection: Connection) -> None:
        """Handle a new, authenticated connection."""

    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        """Handle all frames of this wake-up, in order per connection.  Some connections may already be closed."""

    def on_closed(self, connection: Connection, reason: str) -> None:
        """Handle a connection that either side has closed.  Called once for each ``on_connected``."""

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Handle a failed connection attempt.  Each ``dial`` leads to one call of this or ``on_connected``."""


class Reactor:
    """An epoll event loop that owns all connections of one server or client identity in this process."""

    def __init__(
        self,
        handler: Handler,
        tls: TlsIdentity,
        peers: PeerDirectory,
        limits: Limits = DEFAULT_LIMITS,
        *,
        network: NetworkLimits = DEFAULT_NETWORK_LIMITS,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create the reactor.  Raises LocalError if the certificate or key in ``tls`` is unusable."""
        self.peers = peers
        self.network = network
        self.frame_bytes_max = limits.frame_bytes_max
        self.batch: list[tuple[Connection, bytes]] = []
        self.unflushed: list[Connection] = []
        self.input_of: Counter[Peer] = Counter()
        self.events = 1
        self.strangers_refused = 0
        """Number of inbound connections that were refused or failed before being established, for metrics."""
        self.gate: Callable[[Peer], str] | None = None
        """Optional admission hook.  It returns the reason for refusing an authenticated peer, or "" to admit it."""
        self._handler = handler
        self._clock = clock
        self._dialling, self._accepting = make_contexts(tls, peers)
        self._callbacks: dict[int, Callable[[int], None]] = {}
        self._listeners: list[TcpListeners | LocalListener] = []
        self._connections: set[Connection] = set()
        self._connections_of: Counter[Peer] = Counter()
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._connections_max = min(network.connections_per_peer_max, descriptors // 4)
        self._handshakes: dict[Handshake, None] = {}
        """Pending handshakes.  Insertion order is also deadline order, because all have the same timeout."""
        self._inbound: dict[Handshake, None] = {}
        """Pending inbound handshakes, oldest first."""
        self._dials: dict[Handshake, Dial] = {}
        """The dial of each pending handshake with a host that has several addresses."""
        self._new: list[Connection] = []
        self._pending_closes: list[Callable[[], None]] = []
        """Pending handler calls for closed connections and failed connection attempts."""
        self._readers: list[Callable[[], None]] = []
        """Callbacks from ``add_reader`` that are due in this wake-up."""
        self._looked_up: SimpleQueue[tuple[Handshake, name_lookups.Lookup]] = SimpleQueue()
        self._next_stall_check = self._next_warning = 0.0
        self._polling = False
        self._closing = self._closed = False
        self._wake_lock = threading.Lock()
        self._epoll = select.epoll()
        self._unauthenticated = select.epoll()
        """The nested epoll set, for listeners and unauthenticated inbound connections."""
        self._unauthenticated_callbacks: dict[int, Callable[[int], None]] = {}
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._spare_fd = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)
        self.watch(self._wake_fd, RECEIVE, self._on_wake)
        self.watch(self._unauthenticated.fileno(), RECEIVE, self._on_unauthenticated)

    # Public interface

    def fileno(self) -> int:
        """Return the epoll descriptor, which is readable when ``poll`` has work other than timeouts."""
        return self._epoll.fileno()

    def listen(self, host: str, port: int, directory: Path | None = None) -> int:
        """Listen on a host's local addresses, and on a Unix socket in ``directory`` if given.  Return the TCP port.

        If ``port`` is 0, the system chooses one.  Raises LocalError if an address cannot be bound, in which case the
        directory is left unchanged.
        """
        listeners = TcpListeners(host, port, self._watch_listener, self.unwatch)
        # The Unix socket comes first, so that a client that waits for the TCP port finds it too.
        listeners.open(partial(self.listen_locally, directory))
        self._listeners.append(listeners)
        return listeners.port

    def listen_locally(self, directory: Path | None) -> None:
        """Listen on a Unix socket in ``directory``.  A failure is only logged, since clients can use TCP."""
        if directory is None:
            return
        try:
            listener = LocalListener(directory)
        except OSError as error:
            _log.info("no local socket in %s: %s", directory, error.strerror or error)
            return
        self._listeners.append(listener)
        self._watch_listener(listener.socket)

    def dial(self, peer: Peer, host: str, port: int, directory: Path | None = None) -> None:
        """Start connecting to a peer.  ``on_connected`` or ``on_dial_failed`` follows, and the caller must retry.

        ``directory`` holds the peer's Unix socket if it is on this machine.  If that cannot be used, TCP is.
        """
        dialled = Dialled(peer, host, port)
        sock = None if directory is None else call_locally(directory)
        if sock is None:
            self._dial_tcp(dialled)
        else:
            self._start(self._outbound_channel(), dialled, local=True).go_on(sock)

    def _dial_tcp(self, dialled: Dialled) -> None:
        _, host, port = dialled
        handshake = self._start(self._outbound_channel(), dialled)
        if addresses := name_lookups.numeric((host, port)):
            handshake.connect(addresses)
            return
        last = name_lookups.known((host, port))
        name_lookups.start((host, port), partial(self._on_looked_up, handshake))
        if last is not None and last.is_slow and last.addresses:  # The new result then serves the next dial.
            self._connect(handshake, last.addresses)

    def poll(self, timeout_s: float) -> None:
        """Run one wake-up: wait for events (forever if ``timeout_s`` < 0), read, call the handler, and flush."""
        if self.unflushed:
            self.flush()
        ready = self._epoll.poll(self._wait_s(timeout_s) if self._handshakes else timeout_s, _EVENTS_MAX)
        if len(ready) > self.network.connections_read_per_wakeup:
            ready = self._limit_per_peer(ready)
        self.events = len(ready)
        self._polling = True
        try:
            call_back(self._callbacks, ready)
            if self._handshakes:
                self._end_late_handshakes()
            if self._clock() >= self._next_stall_check:
                self._check_for_stalls()
            if self._new or self._pending_closes or self._readers:
                self._notify_handler()
            elif self.batch:
                batch = self.batch
                self.batch = []
                self._handler.on_frames(batch)
            if self.unflushed:
                self.flush()
        finally:
            self._polling = False
        if self._pending_closes or self._new:
            self.wake()

    def renew(self, tls: TlsIdentity, peers: PeerDirectory, *, everyone: bool = False) -> None:
        """Switch to a new certificate and peer directory.

        Connections are closed if their peer was removed or has a new certificate, and all are with ``everyone``.  If
        the protocol number changes, inbound connections are closed so that their peers get a new greeting.  Raises
        LocalError, without changing anything, if the certificate or key in ``tls`` is unusable.
        """
        self._dialling, self._accepting = make_contexts(tls, peers)
        has_new_protocol = peers.protocol != self.peers.protocol
        changed_peers = self.peers.changed_in(peers)
        self.peers = peers
        for connection in list(self._connections):
            if everyone or connection.peer in changed_peers:
                connection.close("its keys are no longer in cluster.toml")
            elif has_new_protocol and not connection.protocol:  # Only inbound connections have protocol 0.
                connection.close("the cluster has another protocol now")
        if everyone or has_new_protocol:
            for handshake in list(self._handshakes if everyone else self._inbound):
                handshake.fail("our keys or protocol changed during the handshake")

    def flush(self) -> None:
        """Flush the queued output of all connections without blocking."""
        unflushed = self.unflushed
        self.unflushed = []
        flush_each(unflushed)

    def wake(self) -> None:
        """Make the current or next ``poll`` return soon.  No other method may be called from another thread."""
        with self._wake_lock:
            if not self._closed:
                with contextlib.suppress(BlockingIOError):
                    os.eventfd_write(self._wake_fd, 1)

    def add_reader(self, fd: int, callback: Callable[[], None]) -> None:
        """Call ``callback`` once per :meth:`poll`, before ``on_frames``, while a descriptor is readable."""
        self.watch(fd, RECEIVE, lambda _events: self._readers.append(callback))

    def remove_reader(self, fd: int) -> None:
        """Undo ``add_reader``.  The descriptor must still be open."""
        self.unwatch(fd)

    def traffic(self) -> dict[int, Traffic]:
        """Return a client's traffic with each server that has accepted a TCP connection, even during the handshake."""
        found = [(one.dialled.peer, one.traffic()) for one in self._handshakes if one.dialled]
        found += [(one.peer, one.traffic()) for one in self._connections]
        return {peer.index: traffic for peer, traffic in found if traffic.acknowledged}

    def close(self) -> None:
        """Close all connections and listeners.  The handler gets no more calls, except from a running ``poll``."""
        self._closing = True
        self._dials.clear()
        for connection in list(self._connections):
            connection.close("shutting down")
        for handshake in list(self._handshakes):
            handshake.fail("shutting down")
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()
        self._pending_closes.clear()
        with self._wake_lock:
            if not self._closed:
                self._closed = True
                os.close(self._wake_fd)
                os.close(self._spare_fd)
                self._unauthenticated.close()
                self._epoll.close()

    # Interface for connections and handshakes

    def watch(self, fd: int, events: int, callback: Callable[[int], None]) -> None:
        """Register ``callback`` for these epoll events on a descriptor."""
        self._epoll.register(fd, events)
        self._callbacks[fd] = callback

    def watch_caller(self, fd: int, events: int, callback: Callable[[int], None]) -> None:
        """Register a listener or unauthenticated inbound socket.  Only a few of them are served per :meth:`poll`."""
        self._unauthenticated.register(fd, events)
        self._unauthenticated_callbacks[fd] = callback

    def rewatch(self, fd: int, events: int) -> None:
        """Change the epoll events for which a descriptor is registered."""
        self._epoll.modify(fd, events)

    def unwatch(self, fd: int) -> None:
        """Unregister a descriptor."""
        if self._unauthenticated_callbacks.pop(fd, None) is not None:
            self._unauthenticated.unregister(fd)
        else:
            del self._callbacks[fd]
            self._epoll.unregister(fd)

    def refusal_of(self, peer: Peer) -> str:
        """Return the refusal to send to a peer instead of a greeting, or "" if it is admitted."""
        if not self.may_connect(peer):
            return f"{TOO_MANY} of {peer}: the limit is {self._connections_max}, and each mount needs up to two"
        return "" if self.gate is None else self.gate(peer)

    def may_connect(self, peer: Peer) -> bool:
        """Return whether this peer may open one more connection."""
        return self._connections_of[peer] < self._connections_max

    def output_of(self, peer: Peer) -> int:
        """Return the number of unsent bytes on all connections to a peer."""
        return sum(connection.backlog() for connection in self._connections if connection.peer == peer)

    def identified(self, handshake: Handshake) -> None:
        """Give up a host's other addresses, now that this handshake has found the peer."""
        dial = self._dials.pop(handshake, None)
        if dial is not None:
            self._cancel_others(dial, handshake)

    def established(self, handshake: Handshake, connection: Connection) -> None:
        """Register the connection that a handshake has produced."""
        self._forget(handshake)
        self._connections.add(connection)
        self._count(connection.peer, 1)
        self._new.append(connection)

    def broken(self, handshake: Handshake, reason: str) -> None:
        """Handle a failed handshake: count it if inbound, otherwise fall back to TCP or report it to the handler."""
        dial = self._dials.get(handshake)
        self._forget(handshake)
        if dial is not None:
            final_reason = dial.failed(handshake, reason, self._clock())
            if final_reason is None:
                return
            reason = final_reason
            self._cancel_others(dial, handshake)
        if handshake.dialled is None:
            self.strangers_refused += 1
            _log.debug("refused a connection: %s", reason)
            if UNKNOWN_CERTIFICATE in reason and self._clock() >= self._next_warning:
                self._next_warning = self._clock() + _WARN_EVERY_S
                _log.warning(
                    "refused a certificate from %s: it is not, or no longer, in cluster.toml", handshake.caller
                )
        elif handshake.local and not self._closing and self._clock() < handshake.deadline:
            _log.info("%s refuses a local connection: %s", handshake.dialled.peer, reason)
            self._dial_tcp(handshake.dialled)
        else:
            peer, host, port = handshake.dialled
            where = "its Unix socket" if handshake.local else format_address(host, port)
            self._queue_close(partial(self._handler.on_dial_failed, peer, f"{peer} at {where}: {reason}"))

    def ended(self, connection: Connection, reason: str) -> None:
        """Unregister a closed connection, and queue the handler's ``on_closed``."""
        self._connections.discard(connection)
        self._count(connection.peer, -1)
        self._queue_close(partial(self._handler.on_closed, connection, reason))

    # Internals

    def _count(self, peer: Peer, more: int) -> None:
        self._connections_of[peer] += more
        for connection in self._connections:
            if connection.peer == peer:
                connection.sharers = self._connections_of[peer]

    def _limit_per_peer(self, ready: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Return the events, with only a random few of each peer's readable connections.  The others stay readable."""
        random.shuffle(ready)
        peers = {one.fileno(): one.peer for one in self._connections}
        counts = Counter[Peer]()
        kept = []
        for fd, events in ready:
            if events & RECEIVE and fd in peers:
                counts[peers[fd]] += 1
                if counts[peers[fd]] > self.network.connections_read_per_wakeup:
                    continue
            kept.append((fd, events))
        return kept

    def _outbound_channel(self) -> TlsChannel:
        return TlsChannel(self._dialling, accepting=False, version=self.peers.version)

    def _start(self, channel: TlsChannel, dialled: Dialled | None, *, local: bool = False) -> Handshake:
        deadline = self._clock() + self.network.handshake_seconds_max
        handshake = Handshake(self, channel, deadline, dialled, local=local)
        self._handshakes[handshake] = None
        return handshake

    def _connect(self, handshake: Handshake, addresses: Sequence[Address]) -> None:
        if len(addresses) > 1:
            self._dials[handshake] = Dial(handshake, addresses, partial(self._start_another, handshake.dialled))
            self._dials[handshake].begin()
        else:
            handshake.connect(addresses)

    def _start_another(self, dialled: Dialled | None, dial: Dial) -> Handshake:
        handshake = self._start(self._outbound_channel(), dialled)
        self._dials[handshake] = dial
        return handshake

    def _cancel_others(self, dial: Dial, handshake: Handshake) -> None:
        for other in dial.handshakes():
            if other is not handshake:
                self._forget(other)
                other.cancel()

    def _forget(self, handshake: Handshake) -> None:
        self._dials.pop(handshake, None)
        self._handshakes.pop(handshake, None)
        self._inbound.pop(handshake, None)

    def _queue_close(self, notify: Callable[[], None]) -> None:
        self._pending_closes.append(notify)
        if not self._polling:
            self.wake()

    def _notify_handler(self) -> None:
        """Deliver this wake-up's events to the handler.  Closes that it causes are reported in the next one."""
        new = self._new
        batch = self.batch
        closes = self._pending_closes
        readers = self._readers
        self._new = []
        self.batch = []
        self._pending_closes = []
        self._readers = []
        for connection in new:
            self._handler.on_connected(connection)
        for callback in readers:
            callback()
        if batch:
            self._handler.on_frames(batch)
        for notify in closes:
            notify()

    def _wait_s(self, timeout_s: float) -> float:
        """Return ``timeout_s``, shortened to the earliest handshake deadline, or to the end of a head start."""
        until = next(iter(self._handshakes)).deadline
        if self._dials:
            until = min(until, self._next_stall_check)
        remaining_s = max(0.0, until - self._clock())
        return remaining_s if timeout_s < 0 else min(timeout_s, remaining_s)

    def _end_late_handshakes(self) -> None:
        now = self._clock()
        for handshake in list(self._handshakes):
            if handshake.deadline > now:
                break
            if handshake.has_begun():
                handshake.fail(f"{NO_ANSWER} within {self.network.handshake_seconds_max:g} s")
            else:
                handshake.fail(name_lookups.PENDING)

    def _check_for_stalls(self) -> None:
        """Close connections that an outage has stalled, and hurry or abort stalled handshakes.

        Also move the listeners if the addresses of this server's own host name have changed.
        """
        now = self._clock()
        self._next_stall_check = now + STALL_CHECK_S
        for connection in list(self._connections):
            connection.end_if_cut()
        for listener in self._listeners:
            if isinstance(listener, TcpListeners):
                listener.follow(now)
        for dial in set(self._dials.values()):
            dial.try_all()
        for handshake in list(self._handshakes):
            if handshake.deadline - self.network.handshake_seconds_max > now - STALL_CHECK_S:
                break
            if handshake.has_begun():
                handshake.hurry()
            elif handshake.dialled is not None:  # A network outage delays the name server too.
                last = name_lookups.known((handshake.dialled.host, handshake.dialled.port))
                if last is not None and last.addresses:
                    self._connect(handshake, last.addresses)

    def _watch_listener(self, listener: socket.socket) -> None:
        self.watch_caller(listener.fileno(), RECEIVE, partial(self._on_accept, listener))

    def _on_unauthenticated(self, _events: int) -> None:
        call_back(
            self._unauthenticated_callbacks, self._unauthenticated.poll(0, self.network.handshake_steps_per_wakeup)
        )

    def _on_accept(self, listener: socket.socket, _events: int) -> None:
        for _ in range(self.network.accepts_per_wakeup_max):
            try:
                sock, _ = listener.accept()
            except OSError as error:
                if error.errno in (errno.EMFILE, errno.ENFILE):
                    self._accept_and_close(listener)
                return
            local = listener.family == socket.AF_UNIX
            if local and not is_trusted(sock):
                sock.close()
                self.strangers_refused += 1
                continue
            if len(self._inbound) >= self.network.handshakes_inbound_max:
                # Drop the oldest on the same transport, so that a TCP flood does not push out local peers.
                oldest = next((other for other in self._inbound if other.local == local), next(iter(self._inbound)))
                oldest.fail("too many handshakes")
            handshake = self._start(TlsChannel(self._accepting, accepting=True), None, local=local)
            self._inbound[handshake] = None
            handshake.accept(sock)

    def _accept_and_close(self, listener: socket.socket) -> None:
        """Accept and close a connection using the spare descriptor, when the process has run out of them.

        Otherwise epoll would report the pending connection forever.
        """
        os.close(self._spare_fd)
        with contextlib.suppress(OSError):
            listener.accept()[0].close()
        self._spare_fd = os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)

    def _on_looked_up(self, handshake: Handshake, lookup: name_lookups.Lookup) -> None:
        """Queue the result of a name lookup.  Runs in the lookup's thread."""
        self._looked_up.put((handshake, lookup))
        self.wake()

    def _on_wake(self, _events: int) -> None:
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self._wake_fd)
        with contextlib.suppress(Empty):
            while True:
                handshake, lookup = self._looked_up.get_nowait()
                if handshake.has_begun():
                    continue
                if lookup.failure:
                    handshake.fail(lookup.failure)
                else:
                    self._connect(handshake, lookup.addresses)
