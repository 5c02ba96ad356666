"""Present all snapshots as one read-only tree, with a top-level directory for each snapshot.

A mount with ``-o snapshot=all`` serves this tree.  ``shown`` refers to the snapshots that are visible in it.  Each is
identified by its *cookie*, the position of its entry in a listing of the top-level directory.

An inode number is a hash of the object's id and the snapshot, so hard links never span snapshots.  The map back is in a
temporary file.  After a restart, NFS handles below the top are therefore stale until they are looked up again.
"""

import errno
import logging
import sqlite3
import time
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from itertools import count
from typing import Final, NamedTuple

import trio

from qunfs.client.blocks.encrypted_store import BlockStorage
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.catalog import Snapshot, directory_name
from qunfs.maintenance.snapshots.table import (
    ID_BYTES,
    MalformedSnapshot,
    Node,
    NodeSource,
    Row,
    SnapshotReader,
    TableView,
)
from qunfs.nfs.calls import parse_answer, query_call
from qunfs.objects import state
from qunfs.objects.codes import ftype3
from qunfs.objects.ids import ROOT, is_directory, new_id

log = logging.getLogger("qunfs.mount")

_OPEN_S: Final = 10.0
"""Timeout for reading the root directory of a snapshot."""


class _VisibleSnapshot(NamedTuple):
    """A snapshot's entry in the top-level directory."""

    snapshot: Snapshot
    name: bytes
    cookie: int
    attributes: bytes
    """Packed attributes of the snapshot's root, cached so that one damaged snapshot cannot fail the whole listing."""


class _InodeMap:
    """A two-way map between inode numbers and (snapshot, object id) pairs, stored in a temporary file.

    Object ids repeat from snapshot to snapshot, so they cannot serve as inode numbers.  The numbers are hashes, so an
    NFS handle never refers to a different file after a restart.
    """

    def __init__(self) -> None:
        self.db = sqlite3.connect("", isolation_level=None)
        self.db.execute("CREATE TABLE inode (number INTEGER PRIMARY KEY, cookie, obj)")

    def number(self, shown: _VisibleSnapshot, obj: int) -> int:
        digest = int.from_bytes(blake2b(obj.to_bytes(ID_BYTES), key=shown.snapshot.listing.name).digest())
        number = new_id(0, 1, is_directory(obj), lambda bits: digest % (1 << bits))
        self.execute("INSERT OR IGNORE INTO inode VALUES (?, ?, ?)", number, shown.cookie, obj)
        if self.find(number) != (shown.cookie, obj):
            raise OSError(errno.EIO, f"two files have one inode number: mount snapshot {shown.snapshot.id} alone")
        return number

    def find(self, number: int) -> tuple[int, ...]:
        """Return the snapshot's directory cookie and the object id for an inode number, or (0, 0) if it is unknown."""
        return self.execute("SELECT cookie, obj FROM inode WHERE number = ?", number).fetchone() or (0, 0)

    def execute(self, statement: str, *values: int) -> sqlite3.Cursor:
        try:
            return self.db.execute(statement, values)
        except sqlite3.Error as error:
            raise OSError(errno.EIO, f"a temporary file failed ({error}): free space, or set TMPDIR") from error


class _RenumberedView(TableView):
    """A view of one snapshot object whose directory rows hold inode numbers instead of object ids."""

    def __init__(self, inodes: _InodeMap, shown: _VisibleSnapshot, obj: int, node: NodeSource) -> None:
        super().__init__(obj, shown.snapshot.top, node)
        self._inodes = inodes
        self._shown = shown
        self._is_root = obj == ROOT

    def get(self, key: bytes) -> bytes | None:
        if self._is_root and key == state.ATTRIBUTES_ROW:
            return self._shown.attributes
        return super().get(key)

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[Row]:
        for key, value in super().scan(start, stop):
            if key.startswith(state.ENTRY_ROWS):
                entry = state.unpack_entry(value)
                yield key, state.pack_entry(self._inodes.number(self._shown, entry.obj), entry.type, entry.cookie)
            elif key == state.DIRECTORY_ROW:
                header = state.unpack_header(value)
                header.parent = ROOT if self._is_root else self._inodes.number(self._shown, header.parent)
                yield key, header.pack()
            else:
                yield key, value


class AllSnapshots(SnapshotReader):
    """A read-only file system with one directory per snapshot.  All snapshots share one node cache.

    Objects of a snapshot that is no longer shown become stale.
    """

    def __init__(self, servers: BlockStorage, seal: ContentsCipher) -> None:
        super().__init__(servers, seal, 0, b"")
        self._inodes = _InodeMap()
        self._cookies = count(state.FIRST_COOKIE)
        self._changed_ns = 0
        self._build_root({})

    def close(self) -> None:
        self._inodes.db.close()

    async def show(self, snapshots: Sequence[Snapshot]) -> None:
        """Replace the set of visible snapshots, skipping any new one whose root directory cannot be read."""
        new = {one.listing.name: one for one in snapshots}
        # Keep the snapshots that are still listed.  Popping them leaves in ``new`` only those that are not yet visible.
        shown = {cookie: one for cookie, one in self._shown.items() if new.pop(one.snapshot.listing.name, None)}
        for snapshot in new.values():
            name = directory_name(snapshot).encode()
            if any(one.name == name for one in shown.values()):
                name += f"_{snapshot.id}".encode()
            cookie = next(self._cookies)
            try:
                shown[cookie] = _VisibleSnapshot(snapshot, name, cookie, await self._read_root(snapshot))
            except (OSError, trio.TooSlowError) as error:
                log.warning("snapshot %s is not shown: %s", snapshot, str(error) or "the block servers are slow")
        for cookie in self._shown.keys() - shown.keys():
            self._inodes.execute("DELETE FROM inode WHERE cookie = ?", cookie)
        if shown != self._shown:
            self._build_root(shown)

    async def _read_root(self, snapshot: Snapshot) -> bytes:
        call = query_call(SUPERUSER, "fsck.rows", ROOT, (b"", 1))
        with move_on_if_stalled(_OPEN_S) as timeout:
            reply = parse_answer((await SnapshotReader(self._servers, self._seal, *snapshot.top).query(call))[0].value)
        if timeout.cancelled_caught:
            raise trio.TooSlowError
        row: bytes | None = dict(reply.result[0]).get(state.ATTRIBUTES_ROW) if reply.ok else None
        if not row or not state.unpack_attributes(row).is_directory:
            raise MalformedSnapshot
        return row

    def _build_root(self, shown: dict[int, _VisibleSnapshot]) -> None:
        """Rebuild the top-level directory with an entry for each of the given snapshots."""
        now = self._changed_ns = max(time.time_ns(), self._changed_ns + 1)  # Caches detect changes by a newer ctime.
        links = state.DIRECTORY_LINKS + len(shown)
        size = state.DIRECTORY_BYTES
        attributes = state.Attributes(ftype3.NF3DIR, 0o555, links, 0, 0, size, (0, 0), now, now, now, b"", 0)
        rows = {state.ATTRIBUTES_ROW: attributes.pack(), state.DIRECTORY_ROW: state.DirectoryHeader(ROOT).pack()}
        for cookie, one in shown.items():
            rows[state.entry_key(one.name)] = state.pack_entry(self._inodes.number(one, ROOT), ftype3.NF3DIR, cookie)
            rows[state.cookie_key(cookie)] = one.name
        self._shown = shown
        keys = sorted(rows)
        self._root = Node([ROOT.to_bytes(ID_BYTES) + key for key in keys], [rows[key] for key in keys], 0)

    def _view(self, obj: int, node: NodeSource) -> TableView:
        cookie, inner = self._inodes.find(obj)
        if cookie in self._shown:
            return _RenumberedView(self._inodes, self._shown[cookie], inner, node)
        # This node holds only the root's rows, so any other object appears stale.
        return TableView(obj, self._top, lambda *_: self._root)
