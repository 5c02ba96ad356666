"""``FOLDER/unsaved``: the replicated files with writes that are only in a mount's memory.

::

    qunfs unsaved 1 BOOT        a line, filled up to 64 bytes: the format and the machine's boot id
    object, user, group         again and again; object 0 is a free place

If the mount is killed, a shell that has not heard close(2) fail may go on through the next one.  That mount learns here
what was lost (loss_notes.py).  The file is never synced, because no such shell outlives a restart of the machine.
"""

import contextlib
import logging
import os
import struct
from pathlib import Path
from typing import Final

from qunfs.base.paths import give_to_owner
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.power_cuts import boot_id
from qunfs.vfs.write_errors import FILES_MAX

log = logging.getLogger(__name__)

NAME: Final = "unsaved"
_HEAD_BYTES: Final = 64
_PLACE: Final = struct.Struct(">QII")
_FREE: Final = bytes(_PLACE.size)
_RESERVED: Final = 1024
"""Places that are written at the start, so that a disk which fills up later still has them."""


class Unsaved:
    """Of a contents folder whose lock the caller holds."""

    def __init__(self, folder: Path) -> None:
        self._path, self._fd = folder / NAME, -1
        self._places: dict[int, int] = {}
        self._free: list[int] = []
        self._has_failed = False
        self.left: Final[dict[int, Credentials]] = {}
        """Those of the last mount and their writers, until they are dropped."""
        try:
            self._fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
            give_to_owner(self._path)
            self._begin(os.pread(self._fd, _offset(FILES_MAX), 0))
        except OSError as error:
            self._warn(error)

    def _begin(self, old: bytes) -> None:
        head = f"qunfs unsaved 1 {boot_id()}".encode().ljust(_HEAD_BYTES - 1) + b"\n"
        if not old.startswith(head):
            old = b""
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, head + _FREE * _RESERVED, 0)
        for place in reversed(range((len(old) - _HEAD_BYTES) // _PLACE.size)):
            obj, uid, gid = _PLACE.unpack_from(old, _offset(place))
            if obj and obj not in self._places:
                self._places[obj] = place
                self.left[obj] = Credentials(uid, gid)
            else:
                self._free.append(place)

    def add(self, obj: int, writer: Credentials) -> None:
        """Before a write is acknowledged."""
        if obj not in self._places:
            if len(self._places) >= FILES_MAX:
                self.drop(next(iter(self._places)))
            self._places[obj] = self._free.pop() if self._free else len(self._places)
            self._write(self._places[obj], _PLACE.pack(obj, writer.uid, writer.gid))

    def drop(self, obj: int) -> None:
        """Its writes are committed, the replicas know of their loss, or it is no more."""
        if (place := self._places.pop(obj, None)) is not None:
            self.left.pop(obj, None)
            self._free.append(place)
            self._write(place, _FREE)

    def _write(self, place: int, record: bytes) -> None:
        try:
            os.pwrite(self._fd, record, _offset(place))
        except OSError as error:
            self._warn(error)

    def _warn(self, error: OSError) -> None:
        """Replicated files must stay writable when this machine's disk fails."""
        if not self._has_failed:
            log.warning("%s: %s; after a kill, the next mount will not know what was lost", self._path, error.strerror)
        self._has_failed = True

    def close(self) -> None:
        """A clean end leaves no file."""
        if self._fd >= 0:
            os.close(self._fd)
            if not self._places:
                with contextlib.suppress(OSError):
                    self._path.unlink()


def _offset(place: int) -> int:
    return _HEAD_BYTES + place * _PLACE.size
