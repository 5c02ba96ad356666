"""Generate private keys, and write private files durably."""

import contextlib
import fcntl
import os
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from qunfs.base.paths import creating, descriptor_of, give_to_owner, replacing, sync_directory

PRIVATE: Final = ("mac.key", "key.pem", "cert.pem")
"""Names of a server's or client's key files.  The certificate marks a set as complete, so it comes last."""


def new_certificate(directory: Path, common_name: str) -> bytes:
    """Write a new key and a self-signed certificate to a private directory, and return the certificate as DER."""
    from qunfs.net.certificates import self_signed

    certificate_pem, key_pem = self_signed(common_name)
    write_new(directory / "cert.pem", certificate_pem)
    write_new(directory / "key.pem", key_pem)
    return ssl.PEM_cert_to_DER_cert(certificate_pem)


def new_mac_key(directory: Path) -> bytes:
    """Write a new X25519 key to a private directory, and return its public key."""
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

    mac = X25519PrivateKey.generate()
    write_new(directory / "mac.key", mac.private_bytes_raw().hex() + "\n")
    return mac.public_key().public_bytes_raw()


def write_new(path: Path, text: str | bytes, mode: int = 0o600) -> None:
    """Create a file with exactly this mode, and sync it.  If root calls this, the directory's owner gets the file."""
    with creating(path, mode) as file:
        os.fchmod(file.fileno(), mode)
        file.write(text.encode() if isinstance(text, str) else text)
        give_to_owner(path)


def replace(path: Path, text: str | bytes, mode: int = 0o600, writer: str = "") -> None:
    """Replace a file atomically.  Concurrent writers must pass different ``writer`` tags for their temporary files."""
    with replacing(path, f"draft{writer}") as draft:
        draft.unlink(missing_ok=True)  # A crash may have left one behind.
        write_new(draft, text, mode)


def ensure_directory(path: Path, mode: int = 0o700) -> None:
    """Durably create a directory if it is missing.  If root calls this, the parent's owner gets it."""
    path.mkdir(mode=mode, exist_ok=True)
    if not any(path.iterdir()):  # A crash may have come between creating it and changing its owner.
        give_to_owner(path)
    sync_directory(path.parent)


@contextlib.contextmanager
def lock_directory(directory: Path, waits: bool = True) -> Iterator[None]:
    """Lock a cluster directory against other changes of its keys and cluster.toml.

    Raises OSError.  Unless it ``waits``, that is BlockingIOError if another process holds the lock.
    """
    with descriptor_of(directory, os.O_RDONLY | os.O_DIRECTORY) as opened:
        fcntl.flock(opened, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
        yield
