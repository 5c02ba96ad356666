"""Read a stopped replica's data directory without changing it, even on a read-only file system.

Replaying the log and converting an older format both write rows.  Here those rows stay in memory.
"""

import fcntl
import os
import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import lmdb

from qunfs.protocol.model.errors import DataLost, StorageError
from qunfs.protocol.store.interface import patched
from qunfs.protocol.store.versions import _NOTE
from qunfs.server import _checksums
from qunfs.server._damaged_rows import find_damage
from qunfs.server.disk_rows import _APPLIED, _MARK
from qunfs.server.journal import Journal


class ReadOnlyRows:
    """The rows of a data directory.  ``VersionStore(rows, genesis)`` replays the log, and reads objects from them.

    Reading a row with a wrong checksum raises DataLost, unless :meth:`skip_damage` has been called.
    """

    def __init__(self, directory: Path, transaction: "lmdb.Transaction[bytes]") -> None:
        self._directory, self._transaction = directory, transaction
        self._changed: dict[bytes, bytes | None] = {}
        self._keys: list[bytes] = []
        self._has_checksums, self._skips_damage = _checksums.has_checksums(transaction), False
        self.log_damage: str | None = None
        """Why :meth:`recovered` could not read the whole log, or None."""

    def note(self, name: bytes) -> bytes:
        """Return one of the replica's notes, or empty bytes.  Notes are never in the log, so this is cheap."""
        return self.get(_NOTE + name) or b""

    def get(self, key: bytes) -> bytes | None:
        if key in self._changed:
            return self._changed[key]
        return dict(self._stored(key, key + b"\0")).get(key) if self._has_checksums else self._transaction.get(key)

    def skip_damage(self, progress: Callable[[], None] = lambda: None) -> int:
        """Verify all rows, and return how many are damaged.  Those are corrected, or their objects count as damaged."""
        if not self._has_checksums:
            return 0
        damage = find_damage(self._transaction, False, progress)
        self._skips_damage = True
        self.apply(list(damage.changes.items()))
        return damage.rows

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        keys = self._keys[bisect_left(self._keys, start) : None if stop is None else bisect_left(self._keys, stop)]
        return patched(self._stored(start, stop), 0, [(key, self._changed[key]) for key in keys])

    def _stored(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        cursor = self._transaction.cursor()
        if self._skips_damage:
            return _checksums.sound_rows(cursor, start, stop)
        return _checksums.scan(cursor, start, stop) if self._has_checksums else self._plain_rows(cursor, start, stop)

    def _plain_rows(
        self, cursor: "lmdb.Cursor[bytes]", start: bytes, stop: bytes | None
    ) -> Iterator[tuple[bytes, bytes]]:
        for key, value in cursor.iternext() if cursor.set_range(start) else ():
            if key < start:  # Damaged pages could otherwise lead in a circle.
                raise DataLost(f"the rows in {self._directory} are out of order")
            if stop is not None and key >= stop:
                return
            start = key + b"\0"
            yield key, value

    def append(self, record: bytes, waiting: int) -> bool:  # noqa: ARG002 - The Rows interface has these parameters.
        return False

    def has_room(self, size: int) -> bool:  # noqa: ARG002 - The Rows interface has this parameter.
        return False

    def apply(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        self._changed.update(rows)
        self._keys = sorted(self._changed)

    def recovered(self) -> Sequence[bytes]:
        """Return the log records that the database lacks, up to any damage."""
        directory, self.log_damage = self._directory, "it is missing, unreadable or another database's"
        # A crash while data is set aside can leave the database and its log one directory apart.
        for path in filter(
            Path.is_file, [one / "journal" for one in (directory, directory.parent, directory / "old.part")]
        ):
            with (
                suppress(OSError, StorageError, struct.error),
                closing(Journal(path, False, read_only=True)) as journal,
            ):
                applied, identity = _MARK.unpack(self.get(_APPLIED) or b"")
                if journal.identity == identity:
                    payloads, self.log_damage = journal.read(applied)
                    return payloads
        return []


class InUse(StorageError):
    """A server has the data directory open."""


@contextmanager
def open_read_only(directory: Path) -> Iterator[ReadOnlyRows]:
    """Open a data directory for reading.  No server can start on it meanwhile.

    Raises InUse if a server runs on it, DataLost if its database is damaged, and StorageError if there is none or it
    cannot be read.
    """
    try:
        with ExitStack() as stack:
            with suppress(FileNotFoundError):  # A copy may lack the lock file.
                lock = os.open(directory / "owner.lock", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
                stack.callback(os.close, lock)
                fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            size = (directory / "data.mdb").stat().st_size
            database = stack.enter_context(lmdb.open(os.fsencode(directory), readonly=True, lock=False, create=False))
            # Touching a mapped page beyond the end of the file would kill the process.
            if (database.info()["last_pgno"] + 1) * database.stat()["psize"] > size:
                raise DataLost(f"the data in {directory} has been cut short")
            yield ReadOnlyRows(directory, stack.enter_context(database.begin()))
    except BlockingIOError as error:
        raise InUse(f"{directory} is in use by another server process: stop that one first") from error
    except (lmdb.CorruptedError, lmdb.InvalidError, lmdb.PageNotFoundError) as error:
        raise DataLost(f"the data in {directory} is damaged ({error})") from error
    except (lmdb.Error, OSError) as error:
        raise StorageError(f"cannot read {directory} ({error}): check its owner and the disk") from error
