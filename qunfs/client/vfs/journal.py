"""The write-back journal, ``FOLDER/journal``: updates that a mount has acknowledged but may not have sent yet.

::

    qunfs mount journal 3 BOOT      header line: the format, then the machine's boot id or the word "sealed"
    length, CRC-32, record ...      see qunfs/client/delegation/write_back_queue.py

``FOLDER`` is the mount's contents folder.  The queue of updates (``Backlog``) writes the records, and the next mount
sends what it finds here.  This module does not interpret the records.

A running mount never syncs the journal.  After a power cut, the journal could therefore hold updates that were applied
long ago, and replaying them would undo later ones.  So a journal is valid only until the machine restarts or the disk
is remounted, unless it is *sealed*: synced, and marked as such in its header.  A mount seals its journal at shutdown.
If the mount was killed, ``qunfs umount`` does that (:func:`seal_abandoned`).
"""

import contextlib
import errno
import fcntl
import logging
import os
import re
import struct
import zlib
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import Final

import msgpack

from qunfs.base import lookups
from qunfs.base.boot import boot_id
from qunfs.base.paths import OwnerRights, chown_remedy, sync_directory
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.vfs.power_cuts import has_lost_cache
from qunfs.client.vfs.sync_tracker import sync_file_system
from qunfs.protocol.model.errors import LocalError, QunfsError

log = logging.getLogger(__name__)

NAME: Final = "journal"
_KIND: Final = b"qunfs mount journal "
FORMAT: Final = _KIND + b"3 "
_SEALED: Final = b"sealed"
_UNSYNCED: Final = re.compile(FORMAT + rb"[0-9a-f-]{36}|\0\0.*|")
"""Pattern for the header of an unsynced journal after a restart.  A power cut may also leave zeros, or nothing."""
_HEAD: Final = struct.Struct(">II")
"""The header of each record: its length in bytes, and its CRC-32."""
_CREATE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW


class JournalFile:
    """The journal of a contents folder whose lock the caller holds.  The file exists only while updates are queued."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / NAME
        self._fd: int | None = None
        """The descriptor for appending, or None until :meth:`rewrite` has created the file."""
        self._is_sealed = False

    @cached_property
    def _as_owner(self) -> OwnerRights:
        return OwnerRights(self._path.parent)

    @property
    def _shown(self) -> str:
        """The journal's present path, for messages."""
        return os.path.realpath(self._path)

    def backlog(self, formats: tuple[bytes, ...] = (FORMAT,)) -> Backlog:
        """Return the queue of updates that an earlier mount left.  Raises LocalError if the journal is unusable.

        The queue is empty if there is no journal, or if the journal is unsealed and may have been through a power cut.
        The file must have one of the ``formats``.
        """
        try:
            line, _, data = self._path.read_bytes().partition(b"\n")
        except FileNotFoundError:
            return Backlog(self)
        except OSError as error:
            remedy = ""
            if isinstance(error, PermissionError):
                remedy = f"; {chown_remedy(self._path.parent, os.geteuid())}"
            raise LocalError(f"{self._shown} cannot be read: {error.strerror}{remedy}") from error
        if line.startswith(formats):
            line = FORMAT + line[len(FORMAT) :]
        elif line.startswith(_KIND):
            remedy = "mount once with the newer of the two, or remove it to discard its updates"
            raise LocalError(f"{self._shown} is from another release of qunfs: {remedy}")
        self._is_sealed = line == FORMAT + _SEALED
        if not self._is_sealed and (line != FORMAT + boot_id().encode() or has_lost_cache(self._path.parent)):
            if not _UNSYNCED.fullmatch(line):
                raise self._damaged()
            log.warning(
                "%s is from before the machine restarted or its disk was mounted: the last changes may be lost",
                self._shown,
            )
            return Backlog(self)
        records = self._records(data)
        try:
            return Backlog(self, records)
        except (ValueError, TypeError, LookupError, QunfsError) as error:
            raise self._damaged() from error

    def is_sealed(self) -> bool:
        """Return whether the journal, as last read or written, stays valid after a restart of the machine."""
        return self._is_sealed

    def _damaged(self) -> LocalError:
        return LocalError(f"{self._shown} is damaged: remove it to discard the last changes of its mount")

    def _records(self, data: bytes) -> list[bytes]:
        """Parse and verify the records.  Drop an incomplete last record, which was never acknowledged."""
        records = []
        at = 0
        while at + _HEAD.size <= len(data):
            length, checksum = _HEAD.unpack_from(data, at)
            at += _HEAD.size + length
            if at > len(data):
                if _begins_with_record(data[at - length :]):  # The record is complete, so its length field is corrupt.
                    raise self._damaged()
                break
            records.append(data[at - length : at])
            if not length or zlib.crc32(records[-1]) != checksum:
                raise self._damaged()
        if self._is_sealed and at != len(data):
            raise self._damaged()
        return records

    def append(self, record: bytes) -> bool:
        """Append a record and return whether that succeeded.  After a failure, call :meth:`rewrite`."""
        data = _framed(record)
        try:
            return self._fd is not None and os.write(self._fd, data) == len(data)
        except OSError:
            return False

    def rewrite(self, records: Sequence[bytes], seal: bool = False) -> bool:
        """Atomically replace all records, and return whether that succeeded.

        With ``seal``, also sync the file and mark it as valid after a restart of the machine.
        """
        try:
            fd = None
            if records:
                fd = self._replace(FORMAT + (_SEALED if seal else boot_id().encode()) + b"\n", records, seal)
            elif lookups.exists(self._path):
                self._path.unlink()
            if self._fd is not None:
                os.close(self._fd)
            self._fd = fd
            # A new sealed journal must survive a power cut, and a sealed one that was replaced must not reappear.
            if seal or self._is_sealed:
                sync_directory(self._path.parent)
            self._is_sealed = seal
        except OSError as error:
            log.warning("%s cannot be written: %s", self._shown, error.strerror)
            return False
        return True

    def _replace(self, line: bytes, records: Sequence[bytes], sync: bool) -> int:
        """Write a new journal with the header ``line``, rename it into place, and return its open descriptor."""
        new = self._path.with_suffix(".new")
        with self._as_owner:
            new.unlink(missing_ok=True)  # A crash may have left it, with another owner.
            fd = os.open(new, _CREATE_FLAGS, 0o600)
        try:
            data = line + b"".join(map(_framed, records))
            while data:
                data = data[os.write(fd, data) :]
            if sync:
                os.fsync(fd)
            new.replace(self._path)
        except OSError:
            os.close(fd)
            with contextlib.suppress(OSError):
                new.unlink()
            raise
        return fd

    def close(self, records: Sequence[bytes]) -> bool:
        """Save the records durably for the next mount and close the file.  Return whether they were written."""
        is_written = self.rewrite(records, seal=bool(records))
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None
        return is_written


def seal_abandoned(folder: Path) -> None:
    """Make what a killed mount has left in a folder survive a restart of the machine.

    Raises LocalError if the journal is unreadable, and OSError if the folder is in use or cannot be synced.
    """
    # A running mount holds the lock on this file (see content_store.py).
    lock = os.open(folder / "store", os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        journal = JournalFile(folder)
        backlog = journal.backlog()
        if backlog.entries and not journal.is_sealed():
            sync_file_system(lock)  # The updates may commit local contents, which must be on the disk first.
            if not journal.close(backlog.close()):
                raise OSError(errno.EIO, "the journal cannot be written")
    finally:
        os.close(lock)


def _begins_with_record(data: bytes) -> bool:
    """Return whether ``data`` starts with a complete record.  Records are msgpack, which is self-delimiting."""
    try:
        msgpack.unpackb(data)
    except ValueError as error:  # ExtraData means that more bytes follow a complete value.
        return isinstance(error, msgpack.ExtraData)
    return True


def _framed(record: bytes) -> bytes:
    return _HEAD.pack(len(record), zlib.crc32(record)) + record
