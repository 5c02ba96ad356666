"""Online compaction: copy a live database into a new file, in short slices.  LMDB never shrinks a file by itself.

The rows are appended to a new database in the subdirectory ``rewrite``, which packs its pages full.  Rows that change
after they were copied are copied again.  When both databases hold the same rows, the new one is flushed and renamed
over the old one.

Until that rename, only the old database counts, and the subdirectory may be removed at any time.  The write-ahead log
matches both databases, because the row with the last applied record is copied like any other.

A damaged database is replaced in the same way, but while it is closed, and in one go.
"""

import contextlib
import os
import shutil
import stat
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.batches import batched_by_size
from qunfs.base.paths import sync_directory
from qunfs.base.trees import remove_tree
from qunfs.protocol.model.errors import QunfsError, StorageError
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import RESERVE_BYTES, LmdbRows
from qunfs.server.pages import Row

FOLDER: Final = "rewrite"
SLICE_ROWS: Final = 2048
SLICE_BYTES: Final = 256 << 10
"""Maximum bytes copied in one step (slice), which takes a few milliseconds, plus the wait for the disk."""
_ROWS_PER_CHANGED: Final = 8
"""Cost of recopying a changed row, in appended rows.  A changed row dirties a page, while appended rows share one."""
_LEFT_FREE: Final = RESERVE_BYTES
"""Disk space that a rewrite leaves free for other uses."""
_PER_ROW_BYTES: Final = 16
_IF_DAMAGED: Final = "check the disk, and rebuild this server with --from-nothing"
_NOT_IN_PLACE: Final = "is a link, or was moved; link the whole directory instead"
_BATCH_BYTES: Final = 4 << 20
"""Bytes that one transaction appends to the replacement of a closed database."""
_DATA = "data.mdb"
_LOCK = "lock.mdb"


class RewriteAborted(QunfsError):
    """A rewrite was aborted.  The live database is unchanged."""


def _stored_bytes(row: Row) -> int:
    return len(row[0]) + len(row[1]) + _PER_ROW_BYTES


class _NewDatabase(LmdbRows):
    """The new database that a rewrite fills."""

    _appending_bytes: int | None = None

    def append(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        """Append rows, which must be in key order and sort after all existing rows."""
        self._appending_bytes = sum(map(_stored_bytes, rows))
        try:
            self.apply(rows)
        finally:
            self._appending_bytes = None

    def _cost(self, rows: int, size: int) -> int:
        """Return an upper bound on the bytes needed, with a tighter one for appends.

        A page of appended rows is at least half full, and any excess preallocation would stay in the file.
        """
        if self._appending_bytes is None:
            return super()._cost(rows, size)
        return 2 * self._appending_bytes

    def _change(self, changed: list[tuple[bytes, bytes]], removed: list[bytes]) -> None:
        transaction = self._begin()
        with transaction.cursor() as cursor:
            cursor.putmulti(changed, append=self._appending_bytes is not None)
        for key in removed:
            transaction.delete(key)
        self._commit(transaction)


def remove_leftovers(directory: Path) -> None:
    """Delete the files of an interrupted rewrite.  The caller must own the data directory."""
    remove_tree(directory / FOLDER, ignore_errors=True)


def _require_free(directory: Path, needed: int) -> None:
    free = shutil.disk_usage(directory).free
    if free < needed:
        missing_mb = -(-(needed - free) // 10**6)
        raise RewriteAborted(f"no space for a second copy in {directory}; free {missing_mb} MB or more there")


def _make_way(directory: Path, needed: int) -> None:
    """Require that a new database of ``needed`` bytes can be created."""
    remove_leftovers(directory)
    if os.path.lexists(directory / FOLDER):  # Leftover rows there would be mistaken for copied rows.
        raise RewriteAborted(f"{directory / FOLDER} is in the way; remove it")
    _require_free(directory, needed)


def _copy_permissions(directory: Path) -> None:
    for name in (_DATA, _LOCK):
        with contextlib.suppress(PermissionError, FileNotFoundError):
            old = (directory / name).stat()
            (directory / FOLDER / name).chmod(stat.S_IMODE(old.st_mode))
            # This matters when root runs another user's replica.
            os.chown(directory / FOLDER / name, old.st_uid, old.st_gid)


def replace_database(directory: Path, rows: Iterable[Row], has_checksums: bool, size: int) -> None:
    """Replace a closed database by one with these rows, which are in key order and took ``size`` bytes in it.

    Raises StorageError, and then leaves it as it was.
    """
    try:
        if lookups.is_symlink(directory / _DATA):
            raise RewriteAborted(f"{directory / _DATA} {_NOT_IN_PLACE}")
        _make_way(directory, size + RESERVE_BYTES)
        with contextlib.closing(_NewDatabase(directory / FOLDER, "sync", has_checksums=has_checksums)) as new:
            for batch in batched_by_size(rows, _stored_bytes, _BATCH_BYTES):
                new.append(batch)
        _copy_permissions(directory)
        (directory / FOLDER / _DATA).replace(directory / _DATA)
        sync_directory(directory)
    except (RewriteAborted, OSError) as error:
        raise StorageError(
            f"cannot rewrite the database in {directory}: {error}; then start the server again"
        ) from error
    finally:
        remove_leftovers(directory)


class DatabaseRewrite:
    """One compaction of a replica's database.  The write-ahead log must have no unapplied records at the start.

    Any failure of the new database raises RewriteAborted.  A StorageError means that the live database has failed.
    """

    def __init__(self, rows: DiskRows, slice_rows: int = SLICE_ROWS) -> None:
        self._rows = rows
        self._old = rows.table
        self._slice_rows = slice_rows
        self._directory = self._old.directory
        self._new: _NewDatabase | None = None
        self._next: bytes | None = b""
        """The first key that has not been copied yet, or None once the scan has reached the end."""
        self._changed: set[bytes] = set()
        """Keys that have changed since they were copied."""
        self._recopy_factor = 1
        """Multiplier for how many changed rows a step recopies.  It doubles until that keeps up with checkpoints."""
        self._copied = 0
        with self._abort_on_error():
            self._require_in_place()
            _make_way(self._directory, self._old.live_bytes() + RESERVE_BYTES + _LEFT_FREE)
            self._new = _NewDatabase(self._directory / FOLDER, self._old.durability)
        self._old.on_apply = self._mark_changed

    def progress(self) -> float:
        """Return the fraction of the rows that have been copied."""
        return min(1.0, self._copied / max(1, self._old.entries()))

    def step(self) -> bool:
        """Copy the next few rows, and return whether the new database has now replaced the old one."""
        new = self._new
        assert new is not None
        with self._abort_on_error():
            _require_free(self._directory, _LEFT_FREE)
            self._copy_changed(new)
            self._copy_next(new)
            # Flush after each slice, or the last one would have to wait for all the data.
            if new.durability == "async":
                new.sync()
            if self._changed or self._next is not None:
                return False
            self._prepare(new)
            # Keep the old file open, or replacing it would block while its space is freed.
            old_file = os.open(self._directory / _DATA, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._replace_old(new)
        finally:
            _close_in_background(old_file)
        return True

    def close(self) -> None:
        """Abort the rewrite if it is unfinished, and delete its temporary files.  A second call does nothing."""
        if self._new is not None:
            self._old.on_apply = None
            self._new.close()
            self._new = None
        remove_leftovers(self._directory)

    def _mark_changed(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Mark the already copied keys in ``rows`` for recopying.  The live database calls this before each write."""
        reached = self._next
        if self._changed:
            self._recopy_factor *= 2
        self._changed.update([key for key, _ in rows if reached is None or key < reached])

    def _copy_changed(self, new: _NewDatabase) -> None:
        rows: list[tuple[bytes, bytes | None]] = []
        size = 0
        rows_max = self._recopy_factor * self._slice_rows // _ROWS_PER_CHANGED
        while self._changed and len(rows) < rows_max and size < self._recopy_factor * SLICE_BYTES:
            key = self._changed.pop()
            value = self._old.get(key)
            rows.append((key, value))
            size += len(value or b"")
        if rows:
            new.apply(sorted(rows))

    def _copy_next(self, new: _NewDatabase) -> None:
        if self._next is None:
            return
        rows, self._next = self._old.read_slice(self._next, self._slice_rows, SLICE_BYTES)
        if rows:
            new.append(rows)
        self._copied += len(rows)

    def _prepare(self, new: _NewDatabase) -> None:
        """Check that the new database is complete and has enough reserved space, flush it, and set its permissions."""
        if new.entries() != self._old.entries():
            raise RewriteAborted(f"the copy has {new.entries()} rows instead of {self._old.entries()}; {_IF_DAMAGED}")
        if new.free_space() < RESERVE_BYTES // 2 or not new.reserve(*self._rows.promised()):
            raise RewriteAborted(f"the disk of {self._directory} has filled up; free space there")
        new.sync()
        self._require_in_place()
        _copy_permissions(self._directory)

    def _replace_old(self, new: _NewDatabase) -> None:
        """Rename the new database over the old one and switch to it.

        The lock file moves too, because it identifies the newest transaction.  After a crash, LMDB recreates it.
        """
        with self._abort_on_error():
            (new.directory / _DATA).replace(self._directory / _DATA)
        self._old.exchange(new)
        try:
            (new.directory / _LOCK).replace(self._directory / _LOCK)
            # The rename must be durable before the log is restarted in reliance on the new file.
            sync_directory(self._directory)
        except OSError as error:
            raise self._old.fail(error) from error
        finally:
            self.close()

    def _require_in_place(self) -> None:
        if not self._old.is_at(self._directory / _DATA):
            raise RewriteAborted(f"{self._directory / _DATA} {_NOT_IN_PLACE}")

    @contextlib.contextmanager
    def _abort_on_error(self) -> Iterator[None]:
        """Abort the rewrite on an error, and raise RewriteAborted unless the live database has failed."""
        try:
            yield
        except (RewriteAborted, StorageError, OSError) as error:
            self.close()
            if isinstance(error, RewriteAborted) or self._old.failure is not None:
                raise
            cause = error.__cause__ or error
            raise RewriteAborted(
                f"cannot write in {self._directory} ({cause}); free space or repair the disk"
            ) from error


def _close_in_background(file: int) -> None:
    """Close a file in a background thread, because the last close of a deleted file blocks while its space is freed."""
    try:
        threading.Thread(target=os.close, args=(file,), daemon=True).start()
    except RuntimeError:  # The thread limit has been reached.
        os.close(file)
