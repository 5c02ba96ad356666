"""The database: rows in LMDB, many of which change at a time, in one transaction.

``sync``: ``apply`` returns when the data is on disk.  ``async``: it leaves the data to the kernel through a writable
map, which takes half the time; that survives the process but not the machine.

Blocks are allocated ahead of the writes, in the database's own file: nobody else can take them when the disk, a quota
or the inodes run out, and a written map does not kill the process.  They are the reserve that removals live on.  Where
no more can be had the map ends with them, and LMDB makes do with what has become free in between.
"""

import errno
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final, Literal

import lmdb

from qunfs.base.system_errors import process_remedy
from qunfs.protocol.model.errors import DataLost, StorageError

Durability = Literal["sync", "async"]

MAP_BYTES_MIN: Final = 4 << 30
"""Address space, neither memory nor disk; doubles when half of it is used."""
RESERVE_BYTES: Final = 8 << 20
"""Blocks are allocated at least half as far ahead of what is used, as long as there are any."""
_ROOM_AT_FIRST: Final = 1 << 20
"""With less room no database is begun."""
_LAST_BYTES: Final = RESERVE_BYTES // 4
"""Blocks at the end that are touched last: large values need pages in a row, and those that become free lie about."""
_PUT_PAGES: Final = 2
"""What changing a row takes at most besides the value: a page copied and a page split."""
_TAKEN_MIN: Final = 256 << 10
"""The smallest allocation worth asking for."""
_MAP_FACTOR: Final = 4
"""A new map is at least this many times as large as what is in use."""
_STAT_BLOCK_BYTES: Final = 512
_SLACK_BYTES: Final = 1 << 20
_DAMAGED: Final = (lmdb.CorruptedError, lmdb.InvalidError, lmdb.PageNotFoundError)
"""What LMDB finds wrong in a file."""
_NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def _never() -> bool:
    return False


class LmdbRows:
    """Rows in a directory, which is made when missing.

    Every error of LMDB or of the disk is a StorageError; after the first one nothing works any more.
    """

    def __init__(self, directory: Path, durability: Durability, map_bytes_min: int = MAP_BYTES_MIN) -> None:
        self.directory = directory
        self.durability: Durability = durability
        self._maps = durability == "async"
        self.on_apply: Callable[[Sequence[tuple[bytes, bytes | None]]], None] | None = None
        """Hears of the rows that are about to change."""
        self.wait_for_room: Callable[[], bool] = _never
        """Called whenever nothing can be written for lack of room; unless it returns True, that is fatal."""
        self.failure: str | None = None
        """Why nothing works any more."""
        self._transaction: lmdb.Transaction[bytes] | None = None
        """What reads go through; a new one when the rows have changed."""
        self._allocated_bytes = 0
        self._map_bytes = 0
        """How large the map would be if there were room."""
        self._file = -1
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._environment = self._open_environment(map_bytes_min)
            self._file = os.open(directory / "data.mdb", os.O_RDWR | os.O_CLOEXEC)
            self._allocate(os.fstat(self._file).st_blocks * _STAT_BLOCK_BYTES)  # what it had before is still there
            self._make_room()
            if self._environment.info()["last_txnid"] == 0 and self._room() < _ROOM_AT_FIRST:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        except (lmdb.Error, OSError, MemoryError) as error:
            raise self.fail(error) from error

    def _open_environment(self, map_bytes_min: int) -> lmdb.Environment:
        data = self.directory / "data.mdb"
        in_use = data.stat().st_blocks * _STAT_BLOCK_BYTES if data.exists() else 0
        return lmdb.open(
            os.fsencode(self.directory),
            map_size=max(map_bytes_min, _MAP_FACTOR * in_use),
            mode=0o600,
            writemap=self._maps,
            sync=not self._maps,
            metasync=not self._maps,
            readahead=False,  # it brings large folios, and a page that changes has all of its folio written
        )

    def get(self, key: bytes) -> bytes | None:
        try:
            return (self._transaction or self._begin()).get(key)
        except lmdb.Error as error:
            raise self.fail(error) from error

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        try:
            with (self._transaction or self._begin()).cursor() as cursor:
                if cursor.set_range(start) if start else cursor.first():
                    for key, value in cursor.iternext():
                        if stop is not None and key >= stop:
                            return
                        yield key, value
        except lmdb.Error as error:
            raise self.fail(error) from error

    def apply(self, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Change rows in one transaction, None removing one; in key order it goes page after page."""
        if self.on_apply is not None:
            self.on_apply(rows)
        try:
            changed = [(key, value) for key, value in rows if value is not None]
            removed = [key for key, value in rows if value is None] if len(changed) < len(rows) else []
            cost = self._cost(len(rows), sum([len(value) for _, value in changed]))
            kept = 0 if self._maps else _LAST_BYTES  # LMDB cuts a file off where its writable map ends
            while True:
                self._end_transaction()  # the map cannot grow below it
                self.check()
                self._make_room(cost, kept)
                try:
                    self._change(changed, removed)
                    return
                except lmdb.MapFullError:
                    if not kept and not self.wait_for_room():
                        raise
                    kept = 0
        except (lmdb.Error, OSError, MemoryError) as error:
            raise self.fail(error) from error

    def _change(self, changed: list[tuple[bytes, bytes]], removed: list[bytes]) -> None:
        transaction = self._begin()
        with transaction.cursor() as cursor:
            cursor.putmulti(changed)
        for key in removed:
            transaction.delete(key)
        self._commit(transaction)

    def sync(self) -> None:
        """Bring everything committed to the disk, in either mode.  Raises StorageError."""
        try:
            self._environment.sync(True)
        except lmdb.Error as error:
            raise self.fail(error) from error

    def close(self) -> None:
        """Drop what was not committed and let go of the files."""
        if self.failure is None:
            self._release()
            self.failure = f"the data in {self.directory} has been closed"

    def check(self) -> None:
        """Raise StorageError when the rows have failed or been closed."""
        if self.failure is not None:
            raise StorageError(self.failure)

    def _begin(self) -> "lmdb.Transaction[bytes]":
        self.check()
        self._transaction = self._environment.begin(write=True)
        return self._transaction

    def _commit(self, transaction: "lmdb.Transaction[bytes]") -> None:
        transaction.commit()
        self._transaction = None

    # ---- for a rewrite

    def entries(self) -> int:
        """How many rows there are."""
        return self._environment.stat()["entries"]

    def is_at(self, path: Path) -> bool:
        """Whether this is the database's file, and no link to it.  Raises OSError."""
        return os.path.samestat(path.lstat(), os.fstat(self._file))

    def exchange(self, other: "LmdbRows") -> None:
        """Go on with the file of another, which has the same rows; that one is left with this one's, to close it."""
        self._end_transaction()
        other._end_transaction()
        self._environment, other._environment = other._environment, self._environment
        self._file, other._file = other._file, self._file
        self._allocated_bytes, self._map_bytes = other._allocated_bytes, other._map_bytes

    # ---- room

    def allocated_bytes(self) -> int:
        """What the file takes on the disk."""
        return self._allocated_bytes

    def room(self) -> int:
        """How many bytes can still be written, whoever fills the disk; asks for more when these are few."""
        self.check()
        try:
            if self._room() < RESERVE_BYTES:
                self._end_transaction()
                self._make_room()
            return self._room()
        except (lmdb.Error, OSError) as error:
            raise self.fail(error) from error

    def is_sure(self, rows: int, size: int) -> bool:
        """Whether so many rows with so many bytes can be changed, whoever fills the disk, and half the reserve stays.

        When it has been drawn on, three quarters of what is left.
        """
        try:
            cost = self._cost(rows, size)
            if cost > self._to_spare():
                self._allocate(self._allocated_bytes + cost + RESERVE_BYTES // 2 - self._room())
            return cost <= self._to_spare()
        except (lmdb.Error, OSError) as error:
            raise self.fail(error) from error

    def _to_spare(self) -> int:
        room = self._room()
        return max(room - RESERVE_BYTES // 2, room // 4)

    def _cost(self, rows: int, size: int) -> int:
        """What changing rows takes at most: the pages with them anew, or all pages."""
        return size + min(_PUT_PAGES * self._page_bytes() * rows, self.live_bytes() + 2 * size + _SLACK_BYTES)

    def _page_bytes(self) -> int:
        """A file keeps the page size that LMDB gave it, which need not be that of this machine's kernel."""
        return self._environment.stat()["psize"]

    def _room(self) -> int:
        return self._allocated_bytes - self.live_bytes()

    def live_bytes(self) -> int:
        """The pages that hold something; those that others have left are used again."""
        told = self._environment.stat()
        return (told["branch_pages"] + told["leaf_pages"] + told["overflow_pages"]) * told["psize"]

    def _make_room(self, coming: int = 0, kept: int = 0) -> None:
        """Between transactions: blocks for what comes next, and a map that they fit into.

        Or one that ends with the blocks there are, but for some that are kept.
        """
        used = (self._environment.info()["last_pgno"] + 1) * self._page_bytes()
        missing = used + coming + RESERVE_BYTES - self._allocated_bytes
        if missing > RESERVE_BYTES // 2:
            self._allocate(self._allocated_bytes + missing)
        size = self._environment.info()["map_size"]
        self._map_bytes = max(self._map_bytes, size)
        if 2 * (used + coming) > self._map_bytes:
            self._map_bytes = max(2 * self._map_bytes, _MAP_FACTOR * (used + coming))
        wanted = self._map_bytes
        if used + coming + RESERVE_BYTES // 2 > self._allocated_bytes:
            wanted = max(used, self._allocated_bytes - kept)
        if wanted != size:
            self._environment.set_mapsize(wanted)

    def _allocate(self, end: int) -> None:
        """Have blocks up to an end, or as many as there are."""
        missing = end - self._allocated_bytes
        while missing >= min(_TAKEN_MIN, end - self._allocated_bytes) > 0:
            try:
                os.posix_fallocate(self._file, self._allocated_bytes, missing)
                self._allocated_bytes += missing
                return
            except OSError as error:
                if error.errno not in _NO_ROOM:
                    raise
                page = self._page_bytes()
                missing = missing // 2 // page * page

    def fail(self, error: BaseException) -> StorageError:
        """What to raise; nothing is to be read or written any more."""
        is_damaged = isinstance(error, _DAMAGED)
        if self.failure is None:
            self.failure = f"the data in {self.directory} is damaged ({error}): rebuild this server from the others"
            if not is_damaged:
                remedy = process_remedy(error) or "free space or repair the disk"
                self.failure = f"cannot keep data in {self.directory} ({error}): {remedy}, then start the server again"
            self._release()
        return DataLost(self.failure) if is_damaged else StorageError(self.failure)

    def _end_transaction(self) -> None:
        if self._transaction is not None:
            self._transaction.abort()
            self._transaction = None

    def _release(self) -> None:
        self._end_transaction()
        if self._file >= 0:
            self._environment.close()
            os.close(self._file)
            self._file = -1
