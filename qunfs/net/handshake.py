"""A connection on its way: connect, TLS, who is it, greeting.

The side that accepts sends a greeting once it has identified the peer; only then does the dialling side take the
connection for established.  (In TLS 1.3 the dialling side finishes first and would not know that it is about to be
refused, RFC 8446 section 4.4.)

On a Unix socket TLS ends there.  The greeting says so, the dialling side, now that it knows who greets it, answers that
everything from then on is plain, and the accepting side believes nothing plain before it has that answer through TLS.
"""

import errno
import os
import socket
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol

from qunfs.net import tcp
from qunfs.net.connection import RECEIVE, RECEIVE_AND_SEND, Connection, Owner
from qunfs.net.frames import FrameDecoder, frame_header
from qunfs.net.introductions import greeted_untrusted, greeting
from qunfs.net.tls import Peer, PeerDirectory, TlsChannel
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.protocols import PROTOCOL

GREETING: Final = greeting(PROTOCOL, False)
"""This is the first frame of the accepting side once an upgrade to this release is finished."""

_PLAIN: Final = b"plain from here on"
"""The last frame that the dialling side of a Unix socket sends through TLS."""

_RECEIVE_BYTES: Final = 16 * 1024

Address = tuple[socket.AddressFamily, Any]
"""A socket's family and address."""


class Dialled(NamedTuple):
    """Whom we called, and under which name of host and port."""

    peer: Peer
    host: str
    port: int


class HandshakeOwner(Owner, Protocol):
    """What a handshake needs of its reactor."""

    peers: PeerDirectory

    def watch_caller(self, fd: int, events: int, callback: Callable[[int], None]) -> None:
        """As ``watch``, for somebody who calls and is not known yet."""

    def refusal_of(self, peer: Peer) -> str:
        """Return what this peer is told in place of a greeting, or an empty string if it is welcome."""

    def may_connect(self, peer: Peer) -> bool:
        """Whether this peer may have one more connection."""

    def established(self, handshake: "Handshake", connection: Connection) -> None:
        """The connection is ready; called once, and then not :meth:`broken`."""

    def broken(self, handshake: "Handshake", reason: str) -> None:
        """It came to nothing; called once."""


class Handshake:
    """One attempt, dialled or accepted; ends in ``established`` or ``broken`` of its owner."""

    __slots__ = (
        "_addresses",
        "_called",
        "_channel",
        "_decoder",
        "_owner",
        "_peer",
        "_second",
        "_socket",
        "_step",
        "deadline",
        "dialled",
        "local",
        "over",
    )

    def __init__(
        self, owner: HandshakeOwner, channel: TlsChannel, deadline: float, dialled: Dialled | None, *, local: bool
    ) -> None:
        """``deadline`` is for the owner, who alone has a clock; ``local`` means a Unix socket."""
        self.deadline = deadline
        self.dialled = dialled
        self.local = local
        self.over = False
        self._peer: Peer | None = None
        self._owner = owner
        self._channel = channel
        self._decoder = FrameDecoder(owner.frame_bytes_max)
        self._addresses: list[Address] = []
        self._socket: socket.socket | None = None
        self._called: Address | None = None
        """Where it has called and has no answer yet."""
        self._second: socket.socket | None = None
        """A later call to that address."""
        self._step: Callable[[socket.socket], None] = self._shake

    def accept(self, sock: socket.socket) -> None:
        """Go on with an accepted socket."""
        try:
            self._adopt(sock, RECEIVE)
        except OSError as error:
            sock.close()
            self.fail(error.strerror or str(error))

    def go_on(self, sock: socket.socket) -> None:
        """Go on with a socket that is connected to whom we called."""
        self._step = self._finish_connect
        self._adopt(sock, RECEIVE_AND_SEND)

    def connect(self, addresses: Sequence[Address]) -> None:
        """Call the addresses in turn until one answers."""
        self._addresses = list(addresses)
        self._connect_next("no address")

    def has_begun(self) -> bool:
        """Whether it has had an address or a socket."""
        return self.over or self._socket is not None

    def hurry(self) -> None:
        """It takes long: do not sit out the pauses that TCP makes when packets are lost."""
        if self._called is not None:
            self._call_again(self._called)
        elif self._socket is not None and not self.local and tcp.is_cut(self._socket):
            self.fail(tcp.CUT)

    def fail(self, reason: str) -> None:
        """Give up."""
        if self.over:
            return
        self._end()
        self._drop_socket()
        self._owner.broken(self, reason)

    def _end(self) -> None:
        """A method of its own in ``_step`` is a cycle, which would keep the TLS buffers long after the connection."""
        self.over, self._step = True, _nothing

    def _connect_next(self, reason: str) -> None:
        """Call the next address; ``reason`` is why the one before did not do."""
        self._drop_socket()
        self._step = self._finish_connect
        while self._addresses:
            address = self._addresses.pop(0)
            try:
                sock = _call(address)
            except OSError as error:
                reason = error.strerror or str(error)
                continue
            self._adopt(sock, RECEIVE_AND_SEND)
            self._called = address
            return
        self.fail(reason)

    def _call_again(self, address: Address) -> None:
        """The first call stays open beside the latest: the way may only be long."""
        self._drop_second()
        try:
            self._second = _call(address)
        except OSError:
            return  # the first one tells why
        self._owner.watch(self._second.fileno(), RECEIVE_AND_SEND, self._on_second)

    def _on_second(self, events: int) -> None:
        """The later call is answered first, and takes the place of the other."""
        second, called = self._second, self._called
        if second is None:
            return
        self._second = None
        self._owner.unwatch(second.fileno())
        self._drop_socket()
        self._adopt(second, RECEIVE_AND_SEND)
        self._called = called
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
        self._called = None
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
            pass  # nothing has arrived after all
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
            return  # not there yet: the event was for the descriptor's previous use
        self._called = None
        self._drop_second()
        self._owner.rewatch(sock.fileno(), RECEIVE)
        self._step = self._shake
        self._advance_untrusted(sock, b"")

    def _shake(self, sock: socket.socket) -> None:
        self._advance_untrusted(sock, _receive_untrusted(sock))

    def _await_greeting(self, sock: socket.socket) -> None:
        received = _receive_untrusted(sock)
        # On a Unix socket one record alone, so that nothing of what is behind it is taken in.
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
        """Tell the peer, who has been identified, that everything from now on is plain."""
        if more or self._decoder.inside_frame() or self._channel.rest() or self._channel.ended:
            raise MalformedMessage("sent more than a greeting")
        _send(sock, self._channel.seal(frame_header(len(_PLAIN), self._owner.frame_bytes_max) + _PLAIN))

    def _await_plain(self, sock: socket.socket) -> None:
        plaintext = self._channel.open_one_untrusted(_receive_untrusted(sock))
        if not plaintext and not self._channel.ended:
            return
        if self._decoder.feed_untrusted(plaintext) != [_PLAIN] or self._decoder.inside_frame() or self._peer is None:
            raise MalformedMessage("does not speak as local peers do")
        if not self._owner.may_connect(self._peer):  # it has used its other calls since it was greeted
            raise MalformedMessage(f"too many connections of {self._peer}")
        self._establish(sock, self._peer, self._decoder.feed_untrusted(self._channel.rest()))

    def _advance_untrusted(self, sock: socket.socket, ciphertext: bytes) -> None:
        """One step of TLS.  Raises MalformedMessage when the peer is not who it should be."""
        try:
            complete = self._channel.handshake_untrusted(ciphertext)
        except MalformedMessage:
            _send(sock, self._channel.outgoing())  # the alert tells the peer why
            raise
        if not complete:
            _send(sock, self._channel.outgoing())
            return
        peer = self._owner.peers.identify_untrusted(self._channel.peer_certificate())
        if self.dialled is None:
            self._greet(sock, peer)
            return
        if peer != self.dialled.peer:
            raise MalformedMessage(f"shows the certificate of {peer}")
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
            raise MalformedMessage(f"{peer} has other keys by now")  # since it was identified
        self._end()
        self._socket = None
        self._owner.unwatch(sock.fileno())
        channel = None if self.local else self._channel
        connection = Connection(self._owner, sock, channel, self._decoder, peer)
        connection.caller, connection.protocol = self._channel.caller_untrusted(), protocol
        self._owner.established(self, connection)
        connection.resume(payloads)


def _nothing(_sock: socket.socket) -> None:
    """The step of a handshake that is over."""


def _call(address: Address) -> socket.socket:
    """A socket that is being connected.  Raises OSError."""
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
        raise MalformedMessage("hung up during the handshake")
    return data


def _send(sock: socket.socket, ciphertext: bytes) -> None:
    """Send a flight of a handshake; a fresh socket takes it whole unless the peer plays games."""
    try:
        sent = sock.send(ciphertext) if ciphertext else 0
    except BlockingIOError:
        sent = 0
    if sent < len(ciphertext):
        raise MalformedMessage("does not read during the handshake")
