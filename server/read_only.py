"""Read a stopped replica's data directory without changing it, even on a read-only file system.

Replaying the log writes rows.  Here those rows stay in memory.  LMDB is not used, so no damage can crash the reader.
"""

import fcntl
import os
import struct
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from qunfs.base import lookups
from qunfs.protocol.model.errors import DataLost, StorageError
from qunfs.protocol.store.interface import patched
from qunfs.protocol.store.layout import NOTE
from qunfs.server.checksums import RowDamaged
from qunfs.server.damaged_rows import Replacement, Survey
from qunfs.server.disk_rows import APPLIED, MARK
from qunfs.server.pages import Pages, Row
from qunfs.server.write_ahead_log import OtherRelease, WriteAheadLog


class ReadOnlyRows:
    """The rows of a data directory.  ``VersionStore(rows, genesis)`` replays the log, and reads objects from them.

    Reading a page with any damage raises DataLost, unless :meth:`skip_damage` has been called.
    """

    def __init__(self, directory: Path, pages: Pages) -> None:
        self._directory = directory
        self._pages = pages
        self._stored: Callable[[bytes, bytes | None], Iterator[Row]] = pages.scan
        self._changed: dict[bytes, bytes | None] = {}
        self._keys: list[bytes] = []
        self.lacks_rows = False
        """True if :meth:`skip_damage` has found rows lost that no damaged object accounts for."""
        self.log_damage: str | None = None
        """Why :meth:`recovered` could not read the whole log, or None."""
        self.log_error: Exception | None = None
        """The error that kept :meth:`recovered` from a log which may be intact, or None."""
        self.records: list[bytes] | None = None
        """The log records that :meth:`recovered` returns, or None until it has read them."""

    def note(self, name: bytes) -> bytes:
        """Return one of the replica's notes, or empty bytes.  Notes are never in the log, so this is cheap."""
        return self.get(NOTE + name) or b""

    def get(self, key: bytes) -> bytes | None:
        if key in self._changed:
            return self._changed[key]
        return dict(self._stored(key, key + b"\0")).get(key)

    def skip_damage(self, progress: Callable[[], None] = lambda: None, initial: Collection[int] = ()) -> Survey:
        """Read all pages, and return the findings.  Damaged rows are corrected, or their objects marked."""
        survey = Survey(self._pages, progress)
        self._stored = survey.scan
        if not survey.is_sound:
            replacement = Replacement(survey, can_repair=False, initial=initial)
            self.lacks_rows = replacement.is_fatal
            self.apply(list(replacement.changes.items()))
        return survey

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        keys = self._keys[bisect_left(self._keys, start) : None if stop is None else bisect_left(self._keys, stop)]
        return patched(self._stored(start, stop), 0, [(key, self._changed[key]) for key in keys])

    def append(self, record: bytes, waiting: int) -> bool:  # noqa: ARG002 - The Rows interface has these parameters.
        return False

    def has_space(self, size: int) -> bool:  # noqa: ARG002 - The Rows interface has this parameter.
        return False

    def apply(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        self._changed.update(rows)
        self._keys = sorted(self._changed)

    def recovered(self) -> Sequence[bytes]:
        """Return the log records that the database lacks, up to any damage."""
        if self.records is None:
            self.records = self._read_log()
        return self.records

    def _read_log(self) -> list[bytes]:
        directory = self._directory
        self.log_damage = "it is missing, unreadable or another database's"
        # A crash while data is set aside can leave the database and its log one directory apart.
        paths = [place / "journal" for place in (directory, directory.parent, directory / "old.part")]
        for path in filter(lookups.is_file, paths):
            try:
                with closing(WriteAheadLog(path, False, read_only=True)) as wal:
                    applied, identity = MARK.unpack(self.get(APPLIED) or b"")
                    if wal.identity == identity:
                        payloads, self.log_damage = wal.read(applied)
                        return payloads
            except (OSError, OtherRelease) as error:
                self.log_error = error
            except StorageError, struct.error:
                continue
        return []


class InUse(StorageError):
    """A server has the data directory open."""


@contextmanager
def open_read_only(directory: Path, has_checksums: bool = True) -> Iterator[ReadOnlyRows]:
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
            pages = Pages(stack.enter_context((directory / "data.mdb").open("rb", buffering=0)).fileno(), has_checksums)
            pages.check_header()
            yield ReadOnlyRows(directory, pages)
    except BlockingIOError as error:
        raise InUse(f"{directory} is in use by another server process: stop that one first") from error
    except RowDamaged as error:
        raise DataLost(f"the data in {directory} is damaged ({error})") from error
    except OSError as error:
        raise StorageError(f"cannot read {directory} ({error}): check its owner and the disk") from error
