"""Connection setup: connect, run the TLS handshake, identify the peer and exchange a greeting.

The accepting side sends a greeting once it has identified the peer.  Only then does the connecting side consider the
connection established. (In TLS 1.3 the client finishes first, and would not know that it is about to be refused; RFC
8446 section 4.4.)

On a Unix socket, TLS is used only for this setup.  The greeting announces that, and the connecting side, having
authenticated the server, replies that all further data is plaintext.  The accepting side accepts no plaintext until it
has received that reply over TLS.
"""

import errno
import os
import socket
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

from qunfs.net import tcp
from qunfs.net.addresses import Address
from qunfs.net.causes import OTHER_PEER
from qunfs.net.connection import RECEIVE, RECEIVE_AND_SEND, Connection, Owner
from qunfs.net.frames import FrameDecoder, frame_header
from qunfs.net.tls import Peer, PeerDirectory, TlsChannel
from qunfs.net.version_negotiation import greeted_untrusted, greeting
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.protocol_numbers import PROTOCOL

GREETING: Final = greeting(PROTOCOL, False)
"""The accepting side's first frame over TCP, once the cluster has finished upgrading to this release."""

_PLAIN: Final = b"plain from here on"
"""The last frame that the connecting side of a Unix socket sends over TLS."""

_RECEIVE_BYTES: Final = 16 * 1024


class Dialled(NamedTuple):
    """The target of an outbound connection: the expected peer, and its host and port."""

    peer: Peer
    host: str
    port: int


class HandshakeOwner(Owner, Protocol):
    """The interface that a handshake needs from its reactor."""

    peers: PeerDirectory

    def watch_caller(self, fd: int, events: int, callback: Callable[[int], None]) -> None:
        """Register a descriptor like ``watch``, for an inbound connection that is not yet authenticated."""

    def refusal_of(self, peer: Peer) -> str:
        """Return the refusal to send to this peer instead of a greeting, or "" if it is admitted."""

    def may_connect(self, peer: Peer) -> bool:
        """Return whether this peer may open one more connection."""

    def identified(self, handshake: Handshake) -> None:
        """Note that an outbound handshake has reached the expected peer, which has not yet admitted us."""

    def established(self, handshake: Handshake, connection: Connection) -> None:
        """Handle a completed handshake.  Unless it is cancelled, either this or :meth:`broken` is called, once."""

    def broken(self, handshake: Handshake, reason: str) -> None:
        """Handle a failed handshake.  Called once."""


class Handshake:
    """One outbound or inbound connection attempt.  It ends by calling ``established`` or ``broken`` on its owner."""

    __slots__ = (
        "_addresses",
        "_channel",
        "_connecting_to",
        "_decoder",
        "_owner",
        "_peer",
        "_second",
        "_socket",
        "_step",
        "caller",
        "deadline",
        "dialled",
        "has_connected",
        "local",
        "over",
    )

    def __init__(
        self, owner: HandshakeOwner, channel: TlsChannel, deadline: float, dialled: Dialled | None, *, local: bool
    ) -> None:
        """Create the handshake.  The owner has the clock and enforces ``deadline``.  ``local`` means a Unix socket."""
        self.deadline = deadline
        self.dialled = dialled
        self.caller = "this machine"
        """Where an inbound connection comes from, for the log."""
        self.local = local
        self.over = self.has_connected = False
        self._peer: Peer | None = None
        self._owner = owner
        self._channel = channel
        self._decoder = FrameDecoder(owner.frame_bytes_max)
        self._addresses: list[Address] = []
        self._socket: socket.socket | None = None
        self._connecting_to: Address | None = None
        """The address to which a connect(2) is still pending."""
        self._second: socket.socket | None = None
        """A second, parallel connection attempt to that address."""
        self._step: Callable[[socket.socket], None] = self._shake
        """The method that handles the socket's next event, and so the state of the handshake."""

    def accept(self, sock: socket.socket) -> None:
        """Start the handshake on an accepted socket."""
        try:
            if not self.local:
                self.caller = sock.getpeername()[0]
            self._adopt(sock, RECEIVE)
        except OSError as error:
            sock.close()
            self.fail(error.strerror or str(error))

    def go_on(self, sock: socket.socket) -> None:
        """Start the handshake on an outbound socket that is already connected."""
        self._step = self._finish_connect
        self._adopt(sock, RECEIVE_AND_SEND)

    def connect(self, addresses: Sequence[Address]) -> None:
        """Try the addresses in order until one accepts the connection."""
        self._addresses = list(addresses)
        self._connect_next("no address")

    def has_begun(self) -> bool:
        """Return whether the handshake has a socket or has ended, so that it no longer waits for an address."""
        return self.over or self._socket is not None

    def traffic(self) -> tcp.Traffic:
        """Return a TCP socket's round trip and byte counts."""
        return tcp.traffic(self._socket) if self._socket else tcp.Traffic()

    def hurry(self) -> None:
        """Avoid waiting for TCP's retransmission backoff in a slow handshake.

        While connecting, start a parallel attempt.  Once connected, fail if packets are going unacknowledged.
        """
        if self._connecting_to is not None:
            self._connect_in_parallel(self._connecting_to)
        elif self._socket is not None and not self.local and tcp.is_cut(self._socket):
            self.fail(tcp.CUT)

    def fail(self, reason: str) -> None:
        """Abort the handshake and notify the owner, unless it has already ended."""
        if self.over:
            return
        self.cancel()
        self._owner.broken(self, reason)

    def cancel(self) -> None:
        """Abort the handshake without notifying the owner."""
        self._end()
        self._drop_socket()

    def _end(self) -> None:
        """Mark the handshake as over, and clear ``_step``.

        The bound method there is a reference cycle, which would keep the TLS buffers alive long after the connection.
        """
        self.over = True
        self._step = _nothing

    def _connect_next(self, reason: str) -> None:
        """Connect to the next address.  If none is left, fail with the last error, which is ``reason`` at first."""
        self._drop_socket()
        self._step = self._finish_connect
        while self._addresses:
            address = self._addresses.pop(0)
            try:
                sock = _start_connect(address)
            except OSError as error:
                reason = error.strerror or str(error)
                continue
            self._adopt(sock, RECEIVE_AND_SEND)
            self._connecting_to = address
            return
        self.fail(reason)

    def _connect_in_parallel(self, address: Address) -> None:
        """Start a parallel connection attempt.  The first stays open, because the route may just be slow."""
        self._drop_second()
        try:
            self._second = _start_connect(address)
        except OSError:
            return  # The first attempt will report the error.
        self._owner.watch(self._second.fileno(), RECEIVE_AND_SEND, self._on_second)

    def _on_second(self, events: int) -> None:
        """Switch to the parallel connection attempt, which has finished before the first."""
        second = self._second
        connecting_to = self._connecting_to
        if second is None:
            return
        self._second = None
        self._owner.unwatch(second.fileno())
        self._drop_socket()
        self._adopt(second, RECEIVE_AND_SEND)
        self._connecting_to = connecting_to
        self._on_ready(events)

    def _adopt(self, sock: socket.socket, events: int) -> None:
        sock.setblocking(False)
        if not self.local:
            tcp.set_up(sock)
        watch = self._owner.watch_caller if self.dialled is None else self._owner.watch
        watch(sock.fileno(), events, self._on_ready)
        self._socket = sock

    def _drop_second(self) -> None:
        if self._second is not None:
            self._owner.unwatch(self._second.fileno())
            self._second.close()
            self._second = None

    def _drop_socket(self) -> None:
        self._connecting_to = None
        self._drop_second()
        if self._socket is not None:
            self._owner.unwatch(self._socket.fileno())
            self._socket.close()
            self._socket = None

    def _on_ready(self, _events: int) -> None:
        if self._socket is None:
            return
        try:
            self._step(self._socket)
        except BlockingIOError:
            pass  # The wake-up was spurious.
        except OSError as error:
            self.fail(error.strerror or str(error))
        except MalformedMessage as error:
            self.fail(str(error))

    def _finish_connect(self, sock: socket.socket) -> None:
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            self._connect_next(os.strerror(code))
            return
        try:
            sock.getpeername()
        except OSError:
            return  # Not connected yet: the event was for an earlier socket with this descriptor number.
        self._connecting_to = None
        self.has_connected = True
        self._drop_second()
        self._owner.rewatch(sock.fileno(), RECEIVE)
        self._step = self._shake
        self._advance_untrusted(sock, b"")

    def _shake(self, sock: socket.socket) -> None:
        self._advance_untrusted(sock, _receive_untrusted(sock))

    def _await_greeting(self, sock: socket.socket) -> None:
        received = _receive_untrusted(sock)
        # On a Unix socket, decrypt only one record, so that any data after it stays unconsumed.
        plaintext = self._channel.open_one_untrusted(received) if self.local else self._channel.open_untrusted(received)
        payloads = self._decoder.feed_untrusted(plaintext)
        if payloads and self.dialled is not None:
            protocol = greeted_untrusted(payloads[0], self._owner.peers.protocol, self.local)
            if self.local:
                self._go_plain(sock, len(payloads) > 1)
            self._establish(sock, self.dialled.peer, payloads[1:], protocol)
        elif self._channel.ended:
            raise MalformedMessage("closed instead of a greeting")

    def _go_plain(self, sock: socket.socket, more: bool) -> None:
        """Notify the authenticated local peer that all further data is plaintext."""
        if more or self._decoder.inside_frame() or self._channel.rest() or self._channel.ended:
            raise MalformedMessage("sent more than a greeting")
        _send(sock, self._channel.seal(frame_header(len(_PLAIN), self._owner.frame_bytes_max) + _PLAIN))

    def _await_plain(self, sock: socket.socket) -> None:
        plaintext = self._channel.open_one_untrusted(_receive_untrusted(sock))
        if not plaintext and not self._channel.ended:
            return
        if self._decoder.feed_untrusted(plaintext) != [_PLAIN] or self._decoder.inside_frame() or self._peer is None:
            raise MalformedMessage("did not confirm the switch to plaintext on the Unix socket")
        # Check again: the peer may have completed other connections since the greeting.
        if not self._owner.may_connect(self._peer):
            raise MalformedMessage(f"too many connections of {self._peer}")
        self._establish(sock, self._peer, self._decoder.feed_untrusted(self._channel.rest()))

    def _advance_untrusted(self, sock: socket.socket, ciphertext: bytes) -> None:
        """Advance the TLS handshake.  Raises MalformedMessage if the peer is not the expected one."""
        try:
            complete = self._channel.handshake_untrusted(ciphertext)
        except MalformedMessage:
            _send(sock, self._channel.outgoing())  # Send the TLS alert, which gives the peer the reason.
            raise
        if not complete:
            _send(sock, self._channel.outgoing())
            return
        peer = self._owner.peers.identify_untrusted(self._channel.peer_certificate())
        if self.dialled is None:
            self._greet(sock, peer)
            return
        if peer != self.dialled.peer:
            raise MalformedMessage(f"{OTHER_PEER} {peer}")
        self._owner.identified(self)
        _send(sock, self._channel.outgoing())
        self._step = self._await_greeting

    def _greet(self, sock: socket.socket, peer: Peer) -> None:
        refusal = self._owner.refusal_of(peer)
        words = refusal.encode() or greeting(self._owner.peers.protocol, self.local)
        _send(sock, self._channel.seal(frame_header(len(words), self._owner.frame_bytes_max) + words))
        if refusal:
            self.fail(refusal)
        elif self.local:
            self._peer = peer
            self._step = self._await_plain
        else:
            self._establish(sock, peer, [])

    def _establish(self, sock: socket.socket, peer: Peer, payloads: list[bytes], protocol: int = 0) -> None:
        if self._owner.peers.identify_untrusted(self._channel.peer_certificate()) != peer:
            # The cluster's keys were reloaded after the peer was identified.
            raise MalformedMessage(f"{peer} got new keys during the handshake")
        self._end()
        self._socket = None
        self._owner.unwatch(sock.fileno())
        channel = None if self.local else self._channel
        connection = Connection(self._owner, sock, channel, self._decoder, peer)
        connection.caller = self._channel.caller_untrusted()
        connection.protocol = protocol
        self._owner.established(self, connection)
        connection.resume(payloads)


def _nothing(_sock: socket.socket) -> None:
    """Do nothing.  Used as the step of a finished handshake."""


def _start_connect(address: Address) -> socket.socket:
    """Start a non-blocking connect, and return the socket.  Raises OSError."""
    sock = socket.socket(address[0], socket.SOCK_STREAM)
    sock.setblocking(False)
    code = sock.connect_ex(address[1])
    if code not in (0, errno.EINPROGRESS):
        sock.close()
        raise OSError(code, os.strerror(code))
    return sock


def _receive_untrusted(sock: socket.socket) -> bytes:
    data = sock.recv(_RECEIVE_BYTES)
    if not data:
        raise MalformedMessage("closed the connection during the handshake")
    return data


def _send(sock: socket.socket, ciphertext: bytes) -> None:
    """Send handshake data in one go.  A new socket always accepts it all, unless the peer misbehaves."""
    try:
        sent = sock.send(ciphertext) if ciphertext else 0
    except BlockingIOError:
        sent = 0
    if sent < len(ciphertext):
        raise MalformedMessage("does not read during the handshake")
