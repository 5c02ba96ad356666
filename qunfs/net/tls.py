"""Peer authentication with pinned certificates, and TLS 1.3 over memory buffers.

Each principal (server or client) of a cluster has one self-signed certificate, which all others know byte for byte.
There is no CA and no host name check: a peer's certificate must be in the :class:`PeerDirectory`, which identifies it.
TLS runs between two :class:`ssl.MemoryBIO` and never touches a socket, so a handshake cannot block the reactor.
"""

import contextlib
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, Self

from qunfs.net.causes import STRANGER
from qunfs.net.version_negotiation import PeerVersions, caller_untrusted, name_to_call, require_spoken
from qunfs.protocol.model.errors import LocalError, MalformedMessage
from qunfs.protocol.model.protocol_numbers import PROTOCOL

_READ_BYTES: Final = 16 * 1024
"""Maximum plaintext of one TLS record (RFC 8446 section 5.1).  SSL_read never returns more at once."""
_NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME.  Certificates are pinned, so their dates could only shut out a wrong clock."""

UNKNOWN_CERTIFICATE: Final = "certificate verify failed"
"""Part of the reason for a failed handshake, if the peer's certificate is not pinned."""
_USUAL_CAUSES: Final = {
    UNKNOWN_CERTIFICATE: " (its keys are not those that cluster.toml names here)",
    "tlsv1 alert unknown ca": " (its cluster.toml does not name the keys of this machine)",
}
"""Map from an OpenSSL error to its usual cause, which is appended to the message."""


class Peer(NamedTuple):
    """The identity of a server or client.  Servers are numbered from 0 and clients from 1.

    A client's number also appears in its timestamps.
    """

    kind: Literal["server", "client"]
    index: int  # type: ignore[assignment]  # Shadows tuple.index, which is never called on a peer.

    def __str__(self) -> str:
        return f"{self.kind} {self.index}"


@dataclass(frozen=True, slots=True)
class TlsIdentity:
    """A server's or client's own TLS credentials: the paths of its certificate and private key, in PEM format."""

    peer: Peer
    certificate: Path
    key: Path


class PeerDirectory:
    """Map from the pinned certificate (DER) of each server and client in a cluster to its owner."""

    def __init__(self, certificates: Mapping[Peer, bytes], version: int = 1, protocol: int = PROTOCOL) -> None:
        """Index the certificates.  ``version`` and ``protocol`` come from cluster.toml.

        Raises LocalError if two peers have the same certificate.
        """
        self.version = version
        self.protocol = protocol
        self._peers = {der: peer for peer, der in certificates.items()}
        if len(self._peers) < len(certificates):
            raise LocalError("two principals of the cluster have the same certificate; give each its own")

    def certificates(self) -> bytes:
        """Return all certificates concatenated, as OpenSSL's ``cadata`` expects them."""
        return b"".join(self._peers)

    def changed_in(self, other: Self) -> set[Peer]:
        """Return the peers that ``other`` lacks or lists with a different certificate."""
        theirs = other._peers
        return {peer for der, peer in self._peers.items() if theirs.get(der) != peer}

    def identify_untrusted(self, certificate_der: bytes | None) -> Peer:
        """Return the owner of a certificate.  Raises MalformedMessage if it is not one of the cluster's."""
        peer = self._peers.get(certificate_der or b"")
        if peer is None:
            raise MalformedMessage(f"the peer's {STRANGER}")
        return peer


def make_contexts(identity: TlsIdentity, peers: PeerDirectory) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return (client, server) TLS 1.3 contexts that present our certificate and require a pinned one.

    Raises LocalError if our certificate or key is unusable, or this release no longer supports the cluster's protocol.
    """
    require_spoken(peers.protocol)
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    dialling.check_hostname = False
    accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    accepting.num_tickets = 0
    accepting.sni_callback = _note_name
    for context in (dialling, accepting):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= _NO_CHECK_TIME
        try:
            # Pass a password, or OpenSSL would prompt for one on the terminal.
            context.load_cert_chain(identity.certificate, identity.key, password="")
            context.load_verify_locations(cadata=peers.certificates())
        except (OSError, ValueError) as error:
            raise LocalError(
                f"{identity.certificate}, {identity.key}: unusable as TLS certificate and key ({error}); restore them"
            ) from error
    return dialling, accepting


def _note_name(tls: ssl.SSLObject | ssl.SSLSocket, name: str | None, _context: ssl.SSLContext) -> None:
    """Keep the server name (SNI) that the connecting peer has sent, for :meth:`TlsChannel.caller_untrusted`."""
    vars(tls)["called_as"] = name


class TlsChannel:
    """One end of a TLS connection that does no I/O itself: it converts between ciphertext and plaintext."""

    __slots__ = ("_drain", "_feed", "_incoming", "_read", "_tls", "_write", "ended")

    def __init__(self, context: ssl.SSLContext, *, accepting: bool, version: int | None = None) -> None:
        """Create the channel.  The connecting side passes its cluster.toml ``version``, to be sent as SNI."""
        outgoing = ssl.MemoryBIO()
        self._incoming = ssl.MemoryBIO()
        name = None if version is None else name_to_call(version)
        self._tls = context.wrap_bio(self._incoming, outgoing, server_side=accepting, server_hostname=name)
        bare: Any = getattr(self._tls, "_sslobj", self._tls)
        """The C object inside the SSLObject, called directly because the wrapper only forwards read and write."""
        self._read: Callable[[int], bytes] = bare.read
        self._write: Callable[[bytes], int] = bare.write
        self._feed: Callable[[bytes], int] = self._incoming.write
        self._drain: Callable[[], bytes] = outgoing.read
        self.ended = False
        """True once the peer has sent a TLS close_notify."""

    def handshake_untrusted(self, ciphertext: bytes) -> bool:
        """Advance the handshake, and return whether it is complete.  The caller must then send :meth:`outgoing`.

        Raises MalformedMessage if the peer is refused, refuses us or does not speak TLS 1.3.
        """
        self._feed(ciphertext)
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise _malformed(error) from error
        return True

    def peer_certificate(self) -> bytes | None:
        """Return the peer's verified certificate (DER).  Valid only after the handshake."""
        return self._tls.getpeercert(binary_form=True)

    def caller_untrusted(self) -> PeerVersions | None:
        """Return the versions that the connecting peer reports.  Valid only after the handshake."""
        return caller_untrusted(vars(self._tls).get("called_as") or "")

    def outgoing(self) -> bytes:
        """Remove and return the ciphertext that is waiting to be sent."""
        return self._drain()

    def seal(self, plaintext: bytes) -> bytes:
        """Encrypt plaintext, and return it after any ciphertext that was already waiting to be sent."""
        self._write(plaintext)
        return self._drain()

    def seal_end(self) -> bytes:
        """Return the ciphertext of a TLS close_notify."""
        # unwrap() raises because it wants the peer's close_notify, which we do not wait for.
        with contextlib.suppress(ssl.SSLError):
            self._tls.unwrap()
        return self._drain()

    def open_untrusted(self, ciphertext: bytes) -> bytes:
        """Decrypt ciphertext, and return the plaintext of the complete records.  Set ``ended`` on close_notify.

        Raises MalformedMessage if the ciphertext is not authentic.
        """
        self._feed(ciphertext)
        try:
            plaintext = self._read(_READ_BYTES)
            if plaintext and not self._incoming.pending:
                return plaintext
        except ssl.SSLWantReadError:
            return b""
        except ssl.SSLError as error:
            raise _malformed(error) from error
        return self._open_rest_untrusted(plaintext)

    def open_one_untrusted(self, ciphertext: bytes) -> bytes:
        """Decrypt only the next record, or return b"" if it is incomplete.  :meth:`rest` has the bytes after it.

        Sets ``ended`` on close_notify.  Raises MalformedMessage if the ciphertext is not authentic.
        """
        self._feed(ciphertext)
        try:
            plaintext = self._read(_READ_BYTES)
        except ssl.SSLWantReadError:
            return b""
        except ssl.SSLError as error:
            raise _malformed(error) from error
        self.ended = not plaintext
        return plaintext

    def rest(self) -> bytes:
        """Remove and return the received bytes that TLS has not consumed.  OpenSSL does not read ahead."""
        return self._incoming.read()

    def _open_rest_untrusted(self, plaintext: bytes) -> bytes:
        """Decrypt the remaining records, and append them to the first one's ``plaintext`` (empty on close_notify)."""
        records = [plaintext]
        try:
            while records[-1] and self._incoming.pending:
                records.append(self._read(_READ_BYTES))
            self.ended = not records[-1]
        except ssl.SSLWantReadError:
            pass  # The last record is incomplete.
        except ssl.SSLError as error:
            raise _malformed(error) from error
        return b"".join(records)


def _malformed(error: ssl.SSLError) -> MalformedMessage:
    reason = (error.reason or "protocol error").lower().replace("_", " ")
    return MalformedMessage(f"TLS: {reason}{_USUAL_CAUSES.get(reason, '')}")
