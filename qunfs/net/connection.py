"""An established connection that sends and receives frames.

Output is queued.  Each flush makes one TLS write (none on a Unix socket) and one send(2).
"""

import contextlib
import errno
import select
import socket
from collections import Counter
from collections.abc import Callable
from typing import Final, Protocol

from qunfs.net.frames import FrameDecoder, frame_header
from qunfs.net.limits import NetworkLimits
from qunfs.net.tcp import CUT, TCP_NOTSENT_LOWAT, Traffic, is_cut, is_within_machine, limit_rate, traffic
from qunfs.net.tls import Peer, TlsChannel
from qunfs.net.version_negotiation import PeerVersions
from qunfs.protocol.model.errors import MalformedMessage

RECEIVE: Final = select.EPOLLIN
RECEIVE_AND_SEND: Final = select.EPOLLIN | select.EPOLLOUT
PAUSED: Final = select.EPOLLET
"""Epoll mask while reading is paused.  Edge-triggered, so a hangup behind unread data is reported only once."""
_RECEIVE_BYTES_MIN: Final = 4096
"""Minimum recv(2) size for a peer with many connections.

The usual size is divided among them, so that together they deliver little more than a single connection.
"""


class Owner(Protocol):
    """The interface that a connection needs from its reactor."""

    network: NetworkLimits
    frame_bytes_max: int
    batch: list[tuple[Connection, bytes]]
    """Frames received in the current iteration (wake-up) of the event loop."""
    unflushed: list[Connection]
    """Connections with queued output that has not been flushed yet."""
    input_of: Counter[Peer]
    """Bytes of incomplete frames on all connections of each peer."""
    events: int
    """Number of epoll events that the current wake-up handles."""

    def output_of(self, peer: Peer) -> int:
        """Return the number of unsent bytes on all connections to a peer."""

    def watch(self, fd: int, events: int, callback: Callable[[int], None]) -> None:
        """Register ``callback`` for these epoll events on a descriptor."""

    def rewatch(self, fd: int, events: int) -> None:
        """Change the epoll events for which a descriptor is registered."""

    def unwatch(self, fd: int) -> None:
        """Unregister a descriptor."""

    def ended(self, connection: Connection, reason: str) -> None:
        """Handle the closing of a connection.  Called once per connection."""


class Connection:
    """A connection to an authenticated peer.

    ``bytes_in`` and ``bytes_out`` count bytes on the socket, including TLS overhead.  The peer can disconnect at any
    time, so sending on a closed connection does nothing.  The handler is notified of the close once, whichever side
    caused it.
    """

    __slots__ = (
        "_channel",
        "_decoder",
        "_fd",
        "_frame_bytes_max",
        "_held_bytes",
        "_output_batch_bytes",
        "_owner",
        "_queue",
        "_queued_bytes",
        "_receive",
        "_receive_bytes",
        "_recv",
        "_send",
        "_socket",
        "_unsent",
        "bytes_in",
        "bytes_out",
        "caller",
        "closed",
        "local",
        "peer",
        "protocol",
        "sharers",
        "shares_processors",
    )

    def __init__(
        self, owner: Owner, sock: socket.socket, channel: TlsChannel | None, decoder: FrameDecoder, peer: Peer
    ) -> None:
        """Wrap an authenticated socket.  ``channel`` is None for a local peer, whose traffic is unencrypted."""
        self.peer = peer
        self.local = channel is None
        self.shares_processors = self.local or is_within_machine(sock)
        """True if the peer runs on this machine, whatever the transport."""
        self.closed = False
        self.bytes_in = 0
        self.bytes_out = 0
        self.sharers = 1
        """Number of connections that this peer has.  They share the per-peer limits."""
        self.caller: PeerVersions | None = None
        """On an inbound connection, the peer's self-reported versions of cluster.toml, protocol and release."""
        self.protocol = 0
        """The protocol number in the peer's greeting on an outbound connection, and 0 on an inbound one."""
        self._owner = owner
        self._socket = sock
        self._fd = sock.fileno()
        self._recv: Callable[[int], bytes] = sock.recv
        self._send: Callable[[bytes | memoryview], int] = sock.send
        self._receive_bytes = owner.network.receive_bytes
        self._output_batch_bytes = owner.network.output_batch_bytes
        self._frame_bytes_max = owner.frame_bytes_max
        self._channel = channel
        self._decoder = decoder
        self._held_bytes = 0
        """This connection's part of the owner's ``input_of``."""
        self._queue: list[bytes] = []
        self._queued_bytes = 0
        self._unsent: memoryview | None = None
        self._receive = RECEIVE
        """Epoll events to wait for while there is no unsent output."""
        owner.watch(self._fd, RECEIVE, self._on_ready)

    @property
    def file_version(self) -> int | None:
        """The version of cluster.toml that the peer reports using, on an inbound connection."""
        return None if self.caller is None else self.caller.file_version

    def fileno(self) -> int:
        """Return the socket's file descriptor."""
        return self._fd

    def send(self, *parts: bytes) -> None:
        """Queue the concatenated ``parts`` as one frame, to be sent by the next flush.

        Raises LocalError if the payload is too large for a frame.
        """
        if self.closed:
            return
        payload = parts[0] if len(parts) == 1 else b"".join(parts)
        frame = frame_header(len(payload), self._frame_bytes_max) + payload
        if not self._queue:
            self._owner.unflushed.append(self)
        self._queue.append(frame)
        self._queued_bytes += len(frame)
        if self._queued_bytes * self.sharers > self._output_batch_bytes:
            self.flush()
            self._check_backlog()

    def send_now(self, head: bytes, body: bytes) -> None:
        """Send one frame immediately.  On an idle Unix socket, this avoids copying a large ``body``."""
        if self.closed or not self.local or self.backlog():
            self.send(head, body)
            self.flush()
            return
        head = frame_header(len(head) + len(body), self._frame_bytes_max) + head
        try:
            sent = self._socket.sendmsg([head, body])
        except BlockingIOError:
            sent = 0
        except OSError as error:
            self._cannot_send(error)
            return
        self.bytes_out += sent
        if sent < len(head) + len(body):
            if sent < len(head):
                self._unsent = memoryview(head[sent:] + body)
            else:
                self._unsent = memoryview(body)[sent - len(head) :]
            self._owner.rewatch(self._fd, self._receive | select.EPOLLOUT)

    def widen(self, buffer_bytes: int) -> None:
        """Set a Unix socket's send buffer size, up to the system limit.  TCP sizes its buffers automatically."""
        if self.local and not self.closed:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)

    def limit_unsent(self, unsent_bytes: int) -> None:
        """Make a TCP socket accept no more data while this much waits in the kernel.  Data in flight does not count."""
        if not (self.local or self.closed):
            self._socket.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, unsent_bytes)

    def traffic(self) -> Traffic:
        """Return a TCP socket's round trip and byte counts."""
        return traffic(self._socket, self.bytes_out)

    def limit_rate(self, bytes_per_s: float) -> None:
        """Limit the rate at which a TCP socket sends.  Infinity lifts the limit."""
        limit_rate(self._socket, bytes_per_s)

    def flush(self) -> None:
        """Encrypt the queued frames, unless the peer is local, and send as much as the socket accepts."""
        if self.closed or (self._unsent is not None and not self._send_rest(self._unsent)) or not self._queue:
            return
        plaintext = b"".join(self._queue)
        self._queue.clear()
        self._queued_bytes = 0
        try:
            ciphertext = plaintext if self._channel is None else self._channel.seal(plaintext)
            sent = self._send(ciphertext)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            self._cannot_send(error)
            return
        self.bytes_out += sent
        if sent < len(ciphertext):
            self._unsent = memoryview(ciphertext)[sent:]
            self._owner.rewatch(self._fd, self._receive | select.EPOLLOUT)

    def pause(self, paused: bool) -> None:
        """Stop or resume reading from the socket.  Sending is not affected."""
        if not self.closed:
            self._receive = PAUSED if paused else RECEIVE
            self._owner.rewatch(self._fd, self._receive if self._unsent is None else self._receive | select.EPOLLOUT)

    def close(self, reason: str) -> None:
        """Send as much queued output as possible without blocking, then close the connection."""
        self.flush()
        if self.closed:
            return
        if self._unsent is None and self._channel is not None:
            with contextlib.suppress(OSError):  # The TLS close_notify is best effort.
                self.bytes_out += self._send(self._channel.seal_end())
        self._end(reason)

    def end_if_cut(self) -> None:
        """Close a TCP connection whose packets are no longer acknowledged, as in a network partition."""
        if not self.local and not self.closed and is_cut(self._socket):
            self._end(CUT)

    def resume(self, payloads: list[bytes]) -> None:
        """Deliver the frames that arrived with the end of the handshake: ``payloads``, and any buffered in TLS."""
        self._owner.batch += [(self, payload) for payload in payloads]
        if self._channel is None:
            return
        try:
            held = self._decoder.feed_untrusted(self._channel.open_untrusted(b""))
            self._owner.batch += [(self, payload) for payload in held]
        except MalformedMessage as error:
            self._end(str(error))

    def _on_ready(self, events: int) -> None:
        """Handle epoll events: send leftover output, and add received frames to the reactor's batch."""
        if events != RECEIVE:
            if events & select.EPOLLOUT:
                self.flush()
            if not events & ~select.EPOLLOUT or self.closed or self._receive == PAUSED:
                return
        received = 0
        batch = self._owner.batch
        channel = self._channel
        before = len(batch)
        size = self._receive_bytes
        if self.sharers > 1:
            # The peer's connections divide the receive size among them.  But its idle connections must not slow down
            # a large frame, so the rest of a frame that has begun is limited only by the number of ready sockets.
            rest = min(self._decoder.missing_bytes(), size // self._owner.events)
            size = max(_RECEIVE_BYTES_MIN, size // self.sharers, rest)
        try:
            while True:
                ciphertext = self._recv(size)
                received += len(ciphertext)
                if not ciphertext:
                    self._end(self._eof_reason())
                    break
                plaintext = ciphertext if channel is None else channel.open_untrusted(ciphertext)
                for payload in self._decoder.feed_untrusted(plaintext):
                    batch.append((self, payload))
                if channel is not None and channel.ended:
                    self._end("closed by the peer")
                    break
                if len(ciphertext) < size or self._has_used_its_share(received, len(batch) - before):
                    break
        except BlockingIOError:
            pass
        except OSError as error:
            self._end(_lost(error))
        except MalformedMessage as malformed:
            self._end(str(malformed))
        self.bytes_in += received
        # Incomplete frames take memory, so they count against a limit that all connections of the peer share.
        held = self._decoder.held_bytes()
        if held != self._held_bytes and not self.closed:
            self._owner.input_of[self.peer] += held - self._held_bytes
            self._held_bytes = held
            if self._owner.input_of[self.peer] > self._owner.network.input_bytes_max:
                self._end(f"{held} bytes of a frame: too many for one of {self.sharers} connections")

    def _eof_reason(self) -> str:
        """Return the close reason for an end of stream.  A clean close needs a close_notify, except locally."""
        if self._decoder.inside_frame():
            return "lost in the middle of a frame"
        return "closed by the peer" if self._channel is None else "lost without a TLS shutdown"

    def _has_used_its_share(self, received: int, frames: int) -> bool:
        """Return whether this connection has used up its share of what a peer may send per event loop iteration."""
        network = self._owner.network
        return (
            self.sharers * frames >= network.frames_per_wakeup
            or self.sharers * received >= network.receive_bytes_per_wakeup_max
        )

    def _send_rest(self, unsent: memoryview) -> bool:
        """Send the output left over from a partial send, and return whether the socket accepted all of it."""
        try:
            sent = self._send(unsent)
        except BlockingIOError:
            return False
        except OSError as error:
            self._cannot_send(error)
            return False
        self.bytes_out += sent
        if sent < len(unsent):
            self._unsent = unsent[sent:]
            return False
        self._unsent = None
        self._owner.rewatch(self._fd, self._receive)
        return True

    def _cannot_send(self, error: OSError) -> None:
        """Handle a send error, normally by closing the connection.

        If a local peer has closed its end, only drop the output, because its last replies may still be unread.
        """
        if self._channel is not None or error.errno not in (errno.EPIPE, errno.ECONNRESET):
            self._end(_lost(error))
            return
        if self._unsent is not None:
            self._unsent = None
            self._owner.rewatch(self._fd, self._receive)
        self._queue.clear()
        self._queued_bytes = 0

    def backlog(self) -> int:
        """Return the number of unsent bytes on this connection."""
        return self._queued_bytes + (0 if self._unsent is None else len(self._unsent))

    def _check_backlog(self) -> None:
        """Close the connection if too much unsent output has piled up for the peer."""
        backlog = self.backlog()
        most = self._owner.network.output_bytes_max
        if backlog <= most // self._owner.network.connections_per_peer_max:
            return
        if backlog > max(most // self.sharers, 2 * self._frame_bytes_max) or self._owner.output_of(self.peer) > most:
            self._end(f"too slow: {backlog} bytes of output wait for it")

    def _end(self, reason: str) -> None:
        if self.closed:
            return
        self.closed = True
        self._owner.unwatch(self._fd)
        self._owner.input_of[self.peer] -= self._held_bytes
        self._socket.close()
        self._queue.clear()
        self._unsent = None
        self._owner.ended(self, reason)


def call_back(callbacks: dict[int, Callable[[int], None]], ready: list[tuple[int, int]]) -> None:
    """Call the registered callback of each ready descriptor with its epoll events."""
    for fd, events in ready:
        callback = callbacks.get(fd)
        if callback is not None:  # An earlier callback may have unregistered this descriptor.
            callback(events)


def send_each(connections: dict[int, Connection], outgoing: list[tuple[int, bytes]]) -> int:
    """Queue each (peer index, payload) pair on that peer's connection, skipping peers that have none.

    Return the index of the last peer for which a payload was queued, or -1.
    """
    last = -1
    for index, payload in outgoing:
        connection = connections.get(index)
        if connection is not None:
            connection.send(payload)
            last = index
    return last


def flush_each(connections: list[Connection]) -> None:
    """Flush the queued output of each connection without blocking."""
    for connection in connections:
        connection.flush()


def _lost(error: OSError) -> str:
    return f"lost: {error.strerror or error}"
