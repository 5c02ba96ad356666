"""File handles: an export, its root and an object, with a MAC so that no client can make one up.

They depend on nothing but the key, so they survive restarts and renames and are the same at every server.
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

from qunfs.base.paths import read_small, sync_directory
from qunfs.cluster.keys import write_new
from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import LocalError
from qunfs.vfs.errors import StatusError

KEY_NAME: Final = "nfs.key"
HANDLE_BYTES: Final = 36
_KEY_BYTES: Final = 32
_FIELDS: Final = struct.Struct(">QQQ")
_MAC_BYTES: Final = HANDLE_BYTES - _FIELDS.size


class Handles:
    """Makes and checks the handles of some exported paths."""

    def __init__(self, key: bytes, paths: Iterable[bytes]) -> None:
        self._key = key
        self.fsid: Final[dict[bytes, int]] = {}
        """To clients each export is a file system of its own."""
        self.add(paths)

    def add(self, paths: Iterable[bytes]) -> None:
        for path in paths:
            self.fsid[path] = int.from_bytes(blake2b(path, digest_size=8, key=self._key).digest())
        self._paths = {fsid: path for path, fsid in self.fsid.items()}

    def make(self, path: bytes, root: int, obj: int) -> bytes:
        """The handle of an object that was reached from an export."""
        fields = _FIELDS.pack(self.fsid[path], root, obj)
        return fields + self._mac(fields)

    def open_untrusted(self, handle: bytes) -> tuple[bytes, int, int]:
        """What a handle was made of.  Raises StatusError."""
        if len(handle) != HANDLE_BYTES:
            raise StatusError(nfsstat3.NFS3ERR_BADHANDLE)
        fsid, root, obj = _FIELDS.unpack_from(handle)
        if fsid not in self._paths or not hmac.compare_digest(handle, self.make(self._paths[fsid], root, obj)):
            raise StatusError(nfsstat3.NFS3ERR_STALE)
        return self._paths[fsid], root, obj

    def _mac(self, fields: bytes) -> bytes:
        return blake2b(fields, digest_size=_MAC_BYTES, key=self._key).digest()


def load_key(directory: Path) -> bytes:
    """The key in a cluster's directory, which the first server makes.  Raises LocalError."""
    path = directory / KEY_NAME
    try:
        if not path.exists():
            _make_key(path)
        key = bytes.fromhex(read_small(path).decode("utf-8-sig"))
    except OSError as error:
        if error.errno != errno.EINVAL:
            remedy = f"run the server as the owner of {directory}" if error.errno == errno.EACCES else "mend that first"
            raise LocalError(f"{path}: {error.strerror}; {remedy}") from error
        key = b""  # huge, or not a file
    except ValueError:
        key = b""
    if len(key) != _KEY_BYTES:
        raise LocalError(f"{path}: not a key; copy it from another NFS server, or remove it and mount all clients anew")
    return key


def _make_key(path: Path) -> None:
    draft = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        write_new(draft, secrets.token_hex(_KEY_BYTES) + "\n")
        with contextlib.suppress(FileExistsError):  # another server was faster
            os.link(draft, path)
        sync_directory(path.parent)
    finally:
        draft.unlink(missing_ok=True)
