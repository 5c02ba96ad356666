"""Find and read the private keys of a server or a client.  ``keys.py`` generates and writes them.

cluster.toml *pins* each member's certificate: it contains the exact bytes, and no other certificate is accepted.  A key
change therefore has two steps that cannot be atomic together.  The new keys are staged in a subdirectory, and move into
place once cluster.toml names them.  After a crash in between, the pinned certificate shows which keys are current.
"""

import contextlib
import hashlib
import os
import ssl
import stat
from pathlib import Path
from typing import Final

from qunfs.base.formatting import quoted
from qunfs.base.paths import SMALL_BYTES_MAX, read_small
from qunfs.net.tls import Peer, TlsIdentity
from qunfs.protocol.model.errors import LocalError

FRESH: Final = "new"
"""Subdirectory of a server's or client's directory in which new keys are staged until they replace the old ones."""


def keys_directory(own: Path, pinned_der: bytes) -> Path:
    """Return the directory with the current keys of the server or client whose certificate is ``pinned_der``.

    That is ``own``, or its staging directory if a key change was interrupted after cluster.toml had been replaced.
    """
    staged = own / FRESH
    if os.path.isdir(staged) and not holds_keys(own, pinned_der) and holds_keys(staged, pinned_der):
        return staged
    return own


def holds_keys(directory: Path, pinned_der: bytes) -> bool:
    """Return whether a directory has the keys for a certificate.  Checking cert.pem suffices: it is written last."""
    try:
        return ssl.PEM_cert_to_DER_cert(read_small(directory / "cert.pem").decode("ascii")) == pinned_der
    except OSError, ValueError:
        return False


def read_key(path: Path, may_be_pipe: bool = False) -> bytes:
    """Read the key that encrypts file contents from a private file.  Raises LocalError."""
    with contextlib.suppress(ValueError):
        key = bytes.fromhex(read_private(path, may_be_pipe))
        if len(key) == 32:
            return key
    raise LocalError(f"{path}: not 64 hexadecimal digits; copy it from another client")


def fingerprint_of(key: bytes) -> bytes:
    """Return a hash that identifies a key without revealing it."""
    return hashlib.blake2b(key, digest_size=16, person=b"qunfs contents").digest()


def read_private(path: Path, may_be_pipe: bool = False) -> str:
    """Return a private file's text.  Raises LocalError if it is missing or accessible to other users."""
    try:
        mode = path.stat().st_mode
        if mode & 0o077:
            raise LocalError(f"{path}: open to other users; run: chmod 600 {quoted(path)}")
        if may_be_pipe and stat.S_ISFIFO(mode):
            with path.open("rb") as pipe:
                return pipe.read(SMALL_BYTES_MAX).decode("ascii")
        return read_small(path).decode("ascii")
    except PermissionError as error:
        remedy = "run this as the owner of the files, or make this user their owner (chown -R)"
        raise LocalError(f"{path}: {error.strerror}; {remedy}") from error
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; copy it from where the cluster was made") from error
    except UnicodeDecodeError as error:
        raise LocalError(f"{path}: not a text file; copy it from where the cluster was made") from error


def tls_identity(directory: Path, peer: Peer, pinned_der: bytes) -> TlsIdentity:
    """Return a member's TLS files.  Raises LocalError unless they are private and have the pinned certificate."""
    directory = keys_directory(directory, pinned_der)
    identity = TlsIdentity(peer, directory / "cert.pem", directory / "key.pem")
    read_private(identity.key)
    try:
        stored_der = ssl.PEM_cert_to_DER_cert(read_private(identity.certificate))
    except ValueError as error:
        raise LocalError(
            f"{identity.certificate}: not a PEM certificate; copy it from where the cluster was made"
        ) from error
    if stored_der != pinned_der:
        raise LocalError(
            f"{identity.certificate}: not the certificate of {peer} in cluster.toml; restore the right one"
        )
    return identity
