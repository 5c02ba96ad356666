"""NFS file handles: the ids of an export, its root and an object, with a MAC that prevents forgery.

A handle depends on no server state but the key, so it survives restarts and renames.  It is valid at every server of
the cluster that has the same key and exports the same path.
"""

import contextlib
import errno
import hmac
import os
import secrets
import struct
from collections.abc import Iterable
from hashlib import blake2b
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.paths import read_small, sync_directory
from qunfs.base.text_files import decode
from qunfs.client.vfs.errors import StatusError
from qunfs.cluster.keys import write_new
from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import LocalError

KEY_NAME: Final = "nfs.key"
HANDLE_BYTES: Final = 36
_KEY_BYTES: Final = 32
_FIELDS: Final = struct.Struct(">QQQ")
"""The start of a handle: the export's fsid, the id of the exported directory, and the object's id."""
_MAC_BYTES: Final = HANDLE_BYTES - _FIELDS.size


class Handles:
    """Encoder and verifier of file handles for a set of exported paths."""

    def __init__(self, key: bytes, paths: Iterable[bytes]) -> None:
        self._key = key
        self.fsid: Final[dict[bytes, int]] = {}
        """Map from an exported path to its fsid.  Clients see each export as a separate file system."""
        self.add(paths)

    def add(self, paths: Iterable[bytes]) -> None:
        for path in paths:
            self.fsid[path] = int.from_bytes(blake2b(path, digest_size=8, key=self._key).digest())
        self._paths = {fsid: path for path, fsid in self.fsid.items()}

    def make(self, path: bytes, root: int, obj: int) -> bytes:
        """Return the handle of an object that was reached through the export at ``path``."""
        fields = _FIELDS.pack(self.fsid[path], root, obj)
        return fields + self._mac(fields)

    def open_untrusted(self, handle: bytes) -> tuple[bytes, int, int]:
        """Verify a handle, and return its export path, root id and object id.  Raises StatusError."""
        if len(handle) != HANDLE_BYTES:
            raise StatusError(nfsstat3.NFS3ERR_BADHANDLE)
        fsid, root, obj = _FIELDS.unpack_from(handle)
        if fsid not in self._paths or not hmac.compare_digest(handle, self.make(self._paths[fsid], root, obj)):
            raise StatusError(nfsstat3.NFS3ERR_STALE)
        return self._paths[fsid], root, obj

    def _mac(self, fields: bytes) -> bytes:
        return blake2b(fields, digest_size=_MAC_BYTES, key=self._key).digest()


def load_key(directory: Path) -> bytes:
    """Load the file handle key from a cluster directory, creating it on first use.  Raises LocalError."""
    path = directory / KEY_NAME
    try:
        if not lookups.exists(path):
            _make_key(path)
        key = bytes.fromhex(decode(read_small(path)).text)
    except OSError as error:
        if error.errno != errno.EINVAL:
            remedy = f"run the server as the owner of {directory}" if error.errno == errno.EACCES else "fix that first"
            raise LocalError(f"{path}: {error.strerror}; {remedy}") from error
        key = b""  # The file is too large, or is not a regular file.
    except ValueError:
        key = b""
    if len(key) != _KEY_BYTES:
        raise LocalError(f"{path}: not a key; copy it from another NFS server, or remove it and remount all clients")
    return key


def _make_key(path: Path) -> None:
    """Create the key file atomically.  Unlike a rename, the hard link cannot replace a key that already exists."""
    draft = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        write_new(draft, secrets.token_hex(_KEY_BYTES) + "\n")
        with contextlib.suppress(FileExistsError):  # Another server may have created the key first.
            os.link(draft, path)
        sync_directory(path.parent)
    finally:
        draft.unlink(missing_ok=True)
