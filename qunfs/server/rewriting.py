"""Writing a database anew, in slices, while it is in use: LMDB uses free pages again but never gives them back.

The rows are appended to a database in the folder ``rewrite``, which fills its pages.  Those that change behind the
place that has been reached are copied again.  When both databases hold the same, the new one is brought to the disk
and renamed over the old one.  Up to that rename the old one is all that counts, and the folder may be removed at any
time; the log fits both, since the row that says how much of it they have is copied like any other.
"""

import contextlib
import os
import shutil
import stat
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.protocol.model.errors import QunfsError, StorageError
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import RESERVE_BYTES, LmdbRows

FOLDER: Final = "rewrite"
SLICE_ROWS: Final = 2048
SLICE_BYTES: Final = 256 << 10
"""A slice ends with either, and takes a few milliseconds besides the wait for the disk."""
_ROWS_PER_CHANGED: Final = 8
"""A changed row costs a page, and an appended one a small part of one."""
_LEFT_FREE: Final = RESERVE_BYTES
"""The disk keeps so much for everybody else."""
_PER_ROW_BYTES: Final = 16
_DATA, _LOCK = "data.mdb", "lock.mdb"


class NotRewritten(QunfsError):
    """A rewrite was given up.  The database is as it was."""


class _Copy(LmdbRows):
    """The new database."""

    _appending_bytes: int | None = None

    def append(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        """Add rows, in key order, behind all that are there."""
        self._appending_bytes = sum(len(key) + len(value) + _PER_ROW_BYTES for key, value in rows)
        try:
            self.apply(rows)
        finally:
            self._appending_bytes = None

    def _cost(self, rows: int, size: int) -> int:
        """A page of appended rows is at least half full.  What is allocated beyond that would stay with the file."""
        return super()._cost(rows, size) if self._appending_bytes is None else 2 * self._appending_bytes

    def _change(self, changed: list[tuple[bytes, bytes]], removed: list[bytes]) -> None:
        transaction = self._begin()
        with transaction.cursor() as cursor:
            cursor.putmulti(changed, append=self._appending_bytes is not None)
        for key in removed:
            transaction.delete(key)
        self._commit(transaction)


def remove_leftovers(directory: Path) -> None:
    """Of a rewrite that was cut short; for whoever owns the directory."""
    shutil.rmtree(directory / FOLDER, ignore_errors=True)


class Rewrite:
    """One rewrite, of rows that have nothing waiting in their log when it begins.

    Whatever goes wrong with the new database raises NotRewritten.  A StorageError is about the one in use.
    """

    def __init__(self, rows: DiskRows, slice_rows: int = SLICE_ROWS) -> None:
        self._rows, self._old, self._slice_rows = rows, rows.table, slice_rows
        self._directory = self._old.directory
        self._new: _Copy | None = None
        self._next: bytes | None = b""
        """The key from which on nothing has been copied; None when the end has been reached."""
        self._changed: set[bytes] = set()
        """Keys before that one whose copies are outdated."""
        self._haste = 1
        """By how much slices of changed rows are larger: it doubles until they keep up with the checkpoints."""
        self._copied = 0
        with self._giving_up():
            self._require_in_place()
            remove_leftovers(self._directory)
            if os.path.lexists(self._directory / FOLDER):  # rows that lie there would pass for copies
                raise NotRewritten(f"{self._directory / FOLDER} is in the way; remove it")
            self._require_free(self._old.live_bytes() + RESERVE_BYTES + _LEFT_FREE)
            self._new = _Copy(self._directory / FOLDER, self._old.durability)
        self._old.on_apply = self._note

    def progress(self) -> float:
        """The share of the rows that have been copied."""
        return min(1.0, self._copied / max(1, self._old.entries()))

    def step(self) -> bool:
        """Do a slice; whether the new database has taken the old one's place."""
        new = self._new
        assert new is not None
        with self._giving_up():
            self._require_free(_LEFT_FREE)
            self._copy_changed(new)
            self._copy_next(new)
            if new.durability == "async":  # as it goes, or the last slice would wait for all
                new.sync()
            if self._changed or self._next is not None:
                return False
            self._prepare(new)
            held = os.open(self._directory / _DATA, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._take_place(new)
        finally:
            _close_aside(held)
        return True

    def close(self) -> None:
        """Give up, unless it is done; a second call does nothing."""
        if self._new is not None:
            self._old.on_apply = None
            self._new.close()
            self._new = None
        remove_leftovers(self._directory)

    def _note(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        reached = self._next
        if self._changed:
            self._haste *= 2
        self._changed.update([key for key, _ in rows if reached is None or key < reached])

    def _copy_changed(self, new: _Copy) -> None:
        rows: list[tuple[bytes, bytes | None]] = []
        size, rows_max = 0, self._haste * self._slice_rows // _ROWS_PER_CHANGED
        while self._changed and len(rows) < rows_max and size < self._haste * SLICE_BYTES:
            key = self._changed.pop()
            rows.append((key, value := self._old.get(key)))
            size += len(value or b"")
        if rows:
            new.apply(sorted(rows))

    def _copy_next(self, new: _Copy) -> None:
        if self._next is None:
            return
        rows: list[tuple[bytes, bytes]] = []
        size, start, self._next = 0, self._next, None
        for row in self._old.scan(start):
            if len(rows) >= self._slice_rows or size >= SLICE_BYTES:
                self._next = row[0]
                break
            rows.append(row)
            size += len(row[0]) + len(row[1])
        if rows:
            new.append(rows)
        self._copied += len(rows)

    def _prepare(self, new: _Copy) -> None:
        """See that the new database can do all that the old one has promised."""
        if new.entries() != self._old.entries():
            raise NotRewritten(f"the copy has {new.entries()} rows instead of {self._old.entries()}; this is a bug")
        if new.room() < RESERVE_BYTES // 2 or not new.is_sure(*self._rows.promised()):
            raise NotRewritten(f"the disk of {self._directory} has filled up; free space there")
        new.sync()
        self._require_in_place()
        for name in (_DATA, _LOCK):
            with contextlib.suppress(PermissionError, FileNotFoundError):
                old = (self._directory / name).stat()
                (new.directory / name).chmod(stat.S_IMODE(old.st_mode))
                os.chown(new.directory / name, old.st_uid, old.st_gid)  # where root runs another user's replica

    def _take_place(self, new: _Copy) -> None:
        """The lock file goes along: it says which transaction is the newest.  After a crash LMDB makes it anew."""
        with self._giving_up():
            (new.directory / _DATA).replace(self._directory / _DATA)
        self._old.exchange(new)
        try:
            (new.directory / _LOCK).replace(self._directory / _LOCK)
            sync_directory(self._directory)  # before the log begins anew on the strength of the new file
        except OSError as error:
            raise self._old.fail(error) from error
        finally:
            self.close()

    def _require_in_place(self) -> None:
        if not self._old.is_at(self._directory / _DATA):
            raise NotRewritten(f"{self._directory / _DATA} is a link, or was moved; link the whole folder instead")

    def _require_free(self, needed: int) -> None:
        free = shutil.disk_usage(self._directory).free
        if free < needed:
            missing_mb = -(-(needed - free) // 10**6)
            raise NotRewritten(f"no room for a second copy in {self._directory}; free {missing_mb} MB or more there")

    @contextlib.contextmanager
    def _giving_up(self) -> Iterator[None]:
        try:
            yield
        except (NotRewritten, StorageError, OSError) as error:
            self.close()
            if isinstance(error, NotRewritten) or self._old.failure is not None:
                raise
            cause = error.__cause__ or error
            raise NotRewritten(f"cannot write in {self._directory} ({cause}); free space or repair the disk") from error


def _close_aside(file: int) -> None:
    """The last to close a removed file waits while its blocks are freed."""
    try:
        threading.Thread(target=os.close, args=(file,), daemon=True).start()
    except RuntimeError:  # no more threads are allowed
        os.close(file)
