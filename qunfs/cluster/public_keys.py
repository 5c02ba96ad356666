"""Create the certificates of cards, and check public keys that come from other people.

OpenSSL looks up trusted certificates by name, so one with another server's name makes that server unreachable.  A
card's certificate is therefore named after its key.  Its imports are slow, so short commands import it late.
"""

import hashlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from qunfs.cluster.keys import write_new
from qunfs.cluster.model import CARD_NAME, Client, Cluster, Server
from qunfs.net.certificates import build_certificate
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError

_PROBE: Final = X25519PrivateKey.generate()
"""A throwaway key.  Two encodings of one public key give the same secret in an exchange with it."""
_MALFORMED: Final = (ValueError, TypeError, KeyError, UnsupportedAlgorithm, x509.InvalidVersion)


def _card_certificate(key: Ed25519PublicKey, signer: Ed25519PrivateKey) -> x509.Certificate:
    """Return a key's certificate.  Its fields are part of the card format, so they must not change."""
    name = CARD_NAME + hashlib.sha256(key.public_bytes_raw()).hexdigest()[:48]
    return build_certificate(name, 1, key, signer)


def new_card_certificate(directory: Path) -> bytes:
    """Write a new key and a certificate named after it to a private directory, and return the certificate as DER."""
    key = Ed25519PrivateKey.generate()
    certificate = _card_certificate(key.public_key(), key)
    write_new(directory / "key.pem", key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    write_new(directory / "cert.pem", certificate.public_bytes(Encoding.PEM))
    return certificate.public_bytes(Encoding.DER)


def check_card_certificate(der: bytes) -> None:
    """Raise ValueError unless a certificate is exactly what :func:`new_card_certificate` creates for its key."""
    try:
        certificate = x509.load_der_x509_certificate(der)
        certificate.verify_directly_issued_by(certificate)
        key = certificate.public_key()
    except (*_MALFORMED, InvalidSignature) as error:
        raise ValueError("its certificate is malformed, or not signed with its own key") from error
    is_as_expected = False
    if isinstance(key, Ed25519PublicKey):
        # Only the signature, in the last 64 bytes, depends on the signer.
        expected = _card_certificate(key, Ed25519PrivateKey.generate())
        is_as_expected = expected.public_bytes(Encoding.DER)[:-64] == der[:-64]
    if not is_as_expected:
        raise ValueError("its certificate is not named after its key, or has other fields than a card's")


def mac_identity(mac_public: bytes) -> bytes:
    """Try a MAC key, and return a value that is equal for all encodings of that key.  Raises ValueError."""
    try:
        return _PROBE.exchange(X25519PublicKey.from_public_bytes(mac_public))
    except ValueError as error:
        raise ValueError("its MAC key is not a usable X25519 key") from error


def require_distinct(cluster: Cluster, remedy: str, replaced: Sequence[Server] = ()) -> None:
    """Raise LocalError if keys are unusable, or two members share a key, a certificate's name or an address.

    The keys of the ``replaced`` servers must not be in use either.
    """
    sets = cluster.sets()
    owners = dict[tuple[str, object], str]()

    def add(who: str, member: Server | Client, used_in: Sequence[Cluster]) -> None:
        try:
            values = _unique_values(member, used_in)
        except _MALFORMED as error:
            raise LocalError(f"{who} has unusable keys: {error}; {remedy}") from error
        for value in values:
            if value in owners:
                raise LocalError(f"{who} has the same {value[0]} as {owners[value]}; {remedy}")
            owners[value] = who

    for server in replaced:
        add(f"the present server {server.index}", server, ())
    for client in (*cluster.clients, *(cluster.resize.keys if cluster.resize else ())):
        add(f"client {client.name}", client, sets)
    for server_set in sets:
        noun = "new server" if server_set.is_new_set else "server"
        for server in server_set.servers:
            add(f"{noun} {server.index} ({format_address(server.host, server.port)})", server, [server_set])


def _unique_values(member: Server | Client, used_in: Sequence[Cluster]) -> list[tuple[str, object]]:
    """Return what no other member may have, as (description, value) pairs."""
    certificate = x509.load_der_x509_certificate(member.certificate_der)
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    # OpenSSL ignores case and spacing in names.  Each server set has its own trust store, so sets may share names.
    name = frozenset("".join(str(part.value).lower().split()) for part in certificate.subject)
    values: list[tuple[str, object]] = [("certificate", member.certificate_der), ("key", key)]
    values += [("certificate name", (one.server_set, name)) for one in used_in]
    if isinstance(member, Server):
        if member.has_card:
            check_card_certificate(member.certificate_der)
        values.append(("MAC key", mac_identity(member.mac_public)))
        values += [("address", (host.lower(), port)) for host, port in member.addresses if used_in]
    return values
