"""Check a database before LMDB is trusted with it, and again while it is in use.  Replace it if it is damaged.

A start checks all pages first.  That would take too long for a large database, so one that was closed cleanly and has a
sound header is scanned while the replica serves.  If a bad page crashes LMDB before the scan reaches it, the marker
``unclean`` makes the next start check everything.  So no page can crash two starts.

Slower scans follow each start, and are repeated once a day.  A scan works in slices, and each slice reads the list of
free pages anew.  If much of the file is unused, that would delay requests, so only the first slice does.
"""

import logging
import math
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.system_errors import process_remedy
from qunfs.protocol.model.errors import DataLost, StorageError
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.replica.reaping import FULL_SCAN_EVERY
from qunfs.server.checksums import RowDamaged
from qunfs.server.damaged_rows import Replacement, Survey
from qunfs.server.database_rewrite import SLICE_BYTES, SLICE_ROWS, replace_database
from qunfs.server.lmdb_rows import LmdbRows
from qunfs.server.pages import Pages

log = logging.getLogger("qunfs.server")

_VERIFIED_BYTES_MAX: Final = 16 << 20
"""Size up to which a database is read whole whenever it is opened, since that takes very little time."""
_FIRST_SCAN_PAUSE: Final = 4
"""Pause after a slice of the first scan, as a multiple of the time that the slice took."""
_SCAN_PAUSE_S: Final = 1.0
_UNUSED_BYTES_MAX: Final = 64 << 20
"""Unused space up to which the list of free pages is short enough to be read for every slice."""


def can_be_checked_later(directory: Path) -> bool:
    """Return whether a database is too large to read whole at each start, and has a sound header."""
    with pages_in(directory) as pages:
        if pages is None:
            return False
        size = (pages.tree.leaves + pages.tree.overflows) * pages.page_bytes
        return size > _VERIFIED_BYTES_MAX and pages.check_header()


def repair_objects(directory: Path, can_repair: bool, initial: Collection[int] = ()) -> bool:
    """Read all of a replica's closed database, replace it if it is damaged, and return whether it was.

    See :class:`Replacement`.  Raises DataLost if the replica cannot do without what is lost, and StorageError if the
    disk fails or has no space for a copy.
    """
    with pages_in(directory) as pages:
        if pages is None:
            return False
        survey = Survey(pages)
        if survey.is_sound:
            return False
        if len(survey.damaged) == survey.count > 0:
            raise RowDamaged("no row has a right checksum")
        replacement = Replacement(survey, can_repair, initial)
        if replacement.is_fatal:
            raise RowDamaged("rows are lost that the other servers cannot supply")
        _log_damage(directory, survey)
        replace_database(directory, replacement.rows(), True, survey.size())
        return True


def repair_structure(directory: Path) -> None:
    """Do the same as :func:`repair_objects` for the registers' database, which must not lose any row."""
    with pages_in(directory, has_checksums=False) as pages:
        if pages is None:
            return
        survey = Survey(pages)
        if survey.is_sound:
            return
        if survey.gaps or survey.lacks_rows:
            raise RowDamaged("rows are lost")
        _log_damage(directory, survey)
        replace_database(directory, survey.scan(), False, survey.size())


def _log_damage(directory: Path, survey: Survey) -> None:
    log.error(
        "the database in %s is damaged, with %d bad row(s) and %d lost range(s) of rows, and its sound rows are "
        "copied to a new file: check the disk",
        directory,
        len(survey.damaged),
        len(survey.gaps),
    )


@contextmanager
def pages_in(directory: Path, has_checksums: bool = True) -> Iterator[Pages | None]:
    """Open a directory's database, or yield None if it has yet to be created."""
    path = directory / "data.mdb"
    try:
        if not lookups.exists(path) or not path.stat().st_size:
            yield None
            return
        with path.open("rb", buffering=0) as file:
            yield Pages(file.fileno(), has_checksums)
    # RowDamaged would make the server restart and check the file again, so raise the fatal DataLost.
    except RowDamaged as error:
        raise DataLost(f"the data in {directory} is damaged ({error}): rebuild this server from the others") from error
    except OSError as error:
        remedy = process_remedy(error) or "check its owner and the disk"
        raise StorageError(f"cannot read {path} ({error}): {remedy}") from error


class PageScan:
    """A background scan that reads every page, so that damage is found in objects that nobody uses.

    The first scan hurries unless the database ``is_checked``, because until its end LMDB may meet a bad page first.
    """

    def __init__(self, table: LmdbRows, is_checked: bool, clock: Callable[[], float] = time.monotonic) -> None:
        self._table = table
        self._is_checked = is_checked
        self._clock = clock
        self._next: bytes | None = None
        """The first key that the running scan has not read, or None between scans."""
        self._began = -math.inf
        self._due = -math.inf

    def step(self, limits: Limits) -> float:
        """Read a few pages if that is due, and return the seconds until the next time.  Raises RowDamaged."""
        now = self._clock()
        if now < self._due:
            return self._due - now
        self._due = now + _SCAN_PAUSE_S
        if self._next is None:
            if now < self._began + FULL_SCAN_EVERY * limits.bury_after_s:
                return _SCAN_PAUSE_S
            self._began = now
        unused = self._table.allocated_bytes() - self._table.live_bytes()
        checks_header = self._next is None or unused <= _UNUSED_BYTES_MAX
        _, self._next = self._table.read_slice(self._next or b"", SLICE_ROWS, SLICE_BYTES, checks_header)
        self._is_checked |= self._next is None
        if self._is_checked:
            return _SCAN_PAUSE_S
        pause_s = _FIRST_SCAN_PAUSE * (self._clock() - now)
        self._due = self._clock() + pause_s
        return pause_s
