"""A principal's private files: made, and written so that they are there or not."""

import os
import ssl
from pathlib import Path
from typing import Final

from qunfs.base.paths import creating, give_to_owner, replacing

PRIVATE: Final = ("mac.key", "key.pem", "cert.pem")
"""What a principal's keys may consist of; the certificate, by which they are known, comes last."""


def new_certificate(directory: Path, common_name: str) -> bytes:
    """A key and a self-signed certificate in a private directory; the certificate as DER."""
    from qunfs.net.certificates import self_signed

    certificate_pem, key_pem = self_signed(common_name)
    write_new(directory / "cert.pem", certificate_pem)
    write_new(directory / "key.pem", key_pem)
    return ssl.PEM_cert_to_DER_cert(certificate_pem)


def new_mac_key(directory: Path) -> bytes:
    """An X25519 key in a private directory; its public half."""
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

    mac = X25519PrivateKey.generate()
    write_new(directory / "mac.key", mac.private_bytes_raw().hex() + "\n")
    return mac.public_key().public_bytes_raw()


def write_new(path: Path, text: str | bytes, mode: int = 0o600) -> None:
    """A new file with exactly this mode, on disk when this returns; if root writes, for the directory's owner."""
    with creating(path, mode) as file:
        os.fchmod(file.fileno(), mode)
        file.write(text.encode() if isinstance(text, str) else text)
        give_to_owner(path)


def replace(path: Path, text: str | bytes, mode: int = 0o600, writer: str = "") -> None:
    """A file in place of another one, in one step.  ``writer`` tells apart those who may do so at the same time."""
    with replacing(path, f"draft{writer}") as draft:
        draft.unlink(missing_ok=True)  # left by a crash
        write_new(draft, text, mode)
