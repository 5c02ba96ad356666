"""Generate the self-signed certificates that a cluster pins.

A separate module, so that only commands that create keys, such as ``qunfs init``, pay for its imports.
"""

from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

_NOT_BEFORE = datetime(2000, 1, 1, tzinfo=UTC)
_NOT_AFTER = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""Expiry date meaning "never" (RFC 5280 section 4.1.2.5).  Trust comes from pinning, not from dates."""


def build_certificate(
    common_name: str, serial_number: int, key: Ed25519PublicKey, signer: Ed25519PrivateKey
) -> x509.Certificate:
    """Return a certificate that names itself as its issuer.

    Its fields must not change: the certificate in a server's card is checked by building it again.
    """
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key)
        .serial_number(serial_number)
        .not_valid_before(_NOT_BEFORE)
        .not_valid_after(_NOT_AFTER)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .sign(signer, None)
    )


def self_signed(common_name: str) -> tuple[str, str]:
    """Generate an Ed25519 key and a self-signed certificate, and return (certificate PEM, private key PEM)."""
    key = Ed25519PrivateKey.generate()
    certificate = build_certificate(common_name, x509.random_serial_number(), key.public_key(), key)
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return certificate.public_bytes(Encoding.PEM).decode("ascii"), key_pem.decode("ascii")
