"""Convert a replica's database, or read it without converting it.

Every database of an earlier format lacks checksums, so one rewrite serves for all.  The old file is only read: the rows
that change (:mod:`objects`) and the replayed log stay in memory.  The new file takes its place by a rename, so an
interrupted conversion starts over.

The log is left alone, and the new database names its last readable record as applied.  So the replica replays no old
record, and still finds any damage that follows that one.  A log that cannot be read whole stops the conversion, unless
its loss is accepted: if it came back later, its records would be replayed as if they had the present format.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, suppress
from itertools import product
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.protocol.model.errors import NewestLost, StorageError
from qunfs.protocol.store.layout import META
from qunfs.protocol.store.object_cache import Genesis
from qunfs.server import store
from qunfs.server.checksums import CHECKSUM_BYTES, RowDamaged
from qunfs.server.database_checks import pages_in
from qunfs.server.database_rewrite import replace_database
from qunfs.server.disk_rows import APPLIED, MARK, REBUILD_OR_ACCEPT
from qunfs.server.pages import Leaf, Row
from qunfs.server.read_only import ReadOnlyRows, open_read_only
from qunfs.upgrade.objects import recovered_store

_BARE_BYTES: Final = 24
"""The length of the values of the rows ``APPLIED`` and ``META`` without a checksum, in every format."""
_PROGRESS_ROWS: Final = 10_000


def _lacks_checksums(directory: Path) -> bool:
    """Return whether a database is known to lack checksums, by two rows that no client controls.

    A wrong checksum would not prove that, so this goes by their length.  Either may be lost.
    """
    with suppress(StorageError), pages_in(directory, has_checksums=False) as pages:  # The next reader reports errors.
        if pages is None:
            return False
        for is_lenient, key in product((False, True), (APPLIED, META)):
            pages.set_lenient(is_lenient)
            leaf = next(pages.walk(key), None)
            if isinstance(leaf, Leaf) and (value := dict(leaf.rows).get(key)):
                return len(value) == _BARE_BYTES
    return False


def open_unconverted(directory: Path) -> AbstractContextManager[ReadOnlyRows]:
    """Do :func:`open_read_only` for a database of any release.  :func:`recovered_store` then gives its objects."""
    return open_read_only(directory, has_checksums=not _lacks_checksums(directory))


def convert(directory: Path, genesis: Genesis, accept_loss: bool, show: Callable[[str], None]) -> None:
    """Give a replica's closed database the present format, unless it has that.  ``show`` often gets the progress.

    Raises StorageError as ``open_store`` does, or if the disk has no space for a copy.  The data is then unchanged.
    """
    if not _lacks_checksums(directory) or lookups.exists(directory / store.MOVING):
        return
    with ExitStack() as stack:
        stack.callback(os.close, store.lock_directory(directory))
        if not _lacks_checksums(directory):  # Another process has just converted it.
            return
        if not accept_loss:
            store.refuse_loss(directory, store.current_boot())
        pages = stack.enter_context(pages_in(directory, has_checksums=False))
        assert pages is not None
        rows = ReadOnlyRows(directory, pages)
        survey = rows.skip_damage(lambda: show("checks its database"), genesis)
        if rows.lacks_rows:
            raise RowDamaged("rows are lost that the other servers cannot supply")
        records = rows.recovered()
        if rows.log_error is not None:
            raise StorageError(f"cannot read the log in {directory} ({rows.log_error}): check its owner and the disk")
        if rows.log_damage and not accept_loss:
            raise NewestLost(f"the log in {directory} is damaged ({rows.log_damage}): {REBUILD_OR_ACCEPT}")
        recovered_store(rows, genesis)
        if records:
            applied, identity = MARK.unpack(rows.get(APPLIED) or b"")
            rows.apply([(APPLIED, MARK.pack(applied + len(records), identity))])
        size = survey.size() + CHECKSUM_BYTES * survey.count
        replace_database(directory, _counted(rows.scan(b""), survey.count, show), True, size)


def _counted(rows: Iterator[Row], total: int, show: Callable[[str], None]) -> Iterator[Row]:
    for done, row in enumerate(rows):
        if done % _PROGRESS_ROWS == 0:
            show(f"converts its database: {min(99, 100 * done // total)}% done")
        yield row
