"""Compare a client's contents folder with the namespace, while no mount is using that folder.

Content files that no longer belong to a file stored in this folder are moved to ``FOLDER/lost+found``.  They are not
deleted, because the user may want to inspect them first.  Missing contents cannot be repaired.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, count
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.client.vfs.content_index import object_of
from qunfs.client.vfs.content_store import ContentState, ContentStore, compare, size_of
from qunfs.client.vfs.journal import JournalFile
from qunfs.maintenance.fsck.findings import FINDINGS_MAX, Fault, FaultKind, RepairStatus
from qunfs.maintenance.scan.namespace_database import ScanDatabase
from qunfs.maintenance.scan.walk import SUPERUSER, attributes_in, replies
from qunfs.nfs.calls import query_call
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.types import fattr3, ftype3, nfsstat3
from qunfs.objects.codes import REPLICATED
from qunfs.protocol.model.errors import LocalError

ASIDE: Final = "lost+found"

_TOGETHER: Final = 256


class ContentsCheck:
    """A check of one contents folder.  It holds the folder's lock, so that no mount can use the folder meanwhile.

    The constructor raises LocalError if the folder belongs to another cluster, is in use, or holds unsent updates.
    """

    def __init__(
        self, folder: Path, core: QueryUpdate, open_folder: Callable[[Path], ContentStore] = ContentStore
    ) -> None:
        self._folder = folder
        self._core = core
        self.store = open_folder(folder)
        self.files = 0
        self.shortened: list[int] = []
        """Ids of files whose unsynced tail was lost in a power cut.  They remain usable, so this is not a fault."""
        try:
            if JournalFile(folder).backlog().entries:
                raise LocalError(f"contents folder {folder} holds updates that its last mount has not sent: mount it")
        except LocalError:
            self.close()
            raise

    def close(self) -> None:
        """Release the folder's lock."""
        self.store.close()

    async def faults(self, database: ScanDatabase) -> list[Fault]:
        """Return faults for orphaned content files, and for files whose contents are missing, short or outdated."""
        found: list[Fault] = []
        some: list[tuple[int, Path]] = []
        for obj, path in self._contents():
            self.files += 1
            some.append((obj, path))
            if len(some) >= _TOGETHER:
                found += await self._orphaned(some)
                some = []
        found += await self._orphaned(some)
        found += await self._missing(database)
        return found[:FINDINGS_MAX]

    def _contents(self) -> Iterator[tuple[int, Path]]:
        """Yield the id and path of each content file."""
        try:
            for folder in sorted((self._folder / "data").iterdir()):
                for path in sorted(folder.iterdir()) if lookups.is_dir(folder) else ():
                    obj = object_of(folder.name, path.name)
                    if obj is not None:
                        yield obj, path
        except OSError as error:
            raise LocalError(f"contents folder {self._folder} cannot be read: {error}") from error

    async def _orphaned(self, some: Sequence[tuple[int, Path]]) -> list[Fault]:
        """Return a fault for each content file that is outdated, or whose object is gone or is stored elsewhere."""
        found = []
        calls = [query_call(SUPERUSER, "attr.getattr", obj) for obj, _ in some]
        for (obj, path), reply in zip(some, await replies(self._core, calls) if calls else [], strict=True):
            attributes = None if reply is None else attributes_in(reply, obj)
            if attributes is None:
                gone = reply is not None and reply.status is nfsstat3.NFS3ERR_STALE
                text = "the file is gone" if gone else ""
            elif attributes.type is not ftype3.NF3REG:
                text = "the object is not a regular file"
            elif attributes.store == REPLICATED:
                text = "the file's contents are now replicated, and this copy is left over"
            elif attributes.store not in (b"", self.store.identity):
                text = "the file's contents are now in another client's folder"
            else:
                text = ""
                if path == self._path(attributes):
                    found += self._outdated(attributes)
            if text:
                found.append(Fault(FaultKind.CONTENTS, obj, text=text, path=str(path)))
        return found

    def _path(self, attributes: fattr3) -> Path:
        """Return the content file that a mount would use, if a restore has left several."""
        self.store.index.choose(attributes.fileid, attributes.generation)
        return self._folder / Path(self.store.index.path(attributes.fileid)).relative_to(self.store.pinned)

    def _outdated(self, attributes: fattr3) -> list[Fault]:
        with self._opened(attributes.fileid) as fd:
            found, size = compare(self.store, attributes, fd)
        if found is not ContentState.OUTDATED:
            return []
        kind = FaultKind.SHORT_CONTENTS if size < attributes.size else FaultKind.OUTDATED_CONTENTS
        text = f"it has changed since {self._folder} was copied; to accept the old bytes: truncate -s {size} FILE"
        return [Fault(kind, attributes.fileid, text=text)]

    async def _missing(self, database: ScanDatabase) -> list[Fault]:
        query = "SELECT id, size FROM object WHERE state = 1 AND type = 1 AND size > 0 AND store = ?"
        suspected = [obj for obj, size in database.each(query, self.store.identity) if self._size(obj) < size]
        found = []
        for start in range(0, len(suspected), _TOGETHER):
            some = suspected[start : start + _TOGETHER]
            calls = [query_call(SUPERUSER, "attr.getattr", obj) for obj in some]
            for obj, reply in zip(some, await replies(self._core, calls), strict=True):
                attributes = None if reply is None else attributes_in(reply, obj)
                if attributes is not None and attributes.store == self.store.identity:
                    found += self._check_size(attributes)
        return found

    def _check_size(self, attributes: fattr3) -> list[Fault]:
        """Compare a file's attributes with its content file, and return a fault if data is missing."""
        with self._opened(attributes.fileid) as fd:
            found, size = compare(self.store, attributes, fd)
        if found is ContentState.SHORTENED:
            self.shortened.append(attributes.fileid)
        if found is not ContentState.DAMAGED:
            return []
        if fd is None:
            return [
                Fault(
                    FaultKind.NO_CONTENTS,
                    attributes.fileid,
                    text=f"its {attributes.size} bytes should be in {self._folder}",
                )
            ]
        text = f"{self._folder} has {size} of its {attributes.size} bytes: restore them, or truncate -s {size} FILE"
        return [Fault(FaultKind.SHORT_CONTENTS, attributes.fileid, text=text)]

    def _size(self, obj: int) -> int:
        with self._opened(obj) as fd:
            return size_of(fd)

    @contextmanager
    def _opened(self, obj: int) -> Iterator[int | None]:
        fd = self.store.open(obj)
        try:
            yield fd
        finally:
            if fd is not None:
                os.close(fd)

    def move_aside(self, faults: Sequence[Fault]) -> None:
        """Move orphaned content files into the folder's ``lost+found``."""
        aside = self._folder / ASIDE
        for fault in faults:
            if fault.kind is not FaultKind.CONTENTS:
                continue
            try:
                with self.store.as_owner:
                    (self.store.pinned / ASIDE).mkdir(mode=0o700, exist_ok=True)
                Path(fault.path).rename(_unused_path(aside / Path(fault.path).name))
            except OSError as error:
                fault.why = f"it cannot be moved aside: {error.strerror}"
            else:
                fault.fate = RepairStatus.REPAIRED
                fault.why = f"moved to {aside}"


def _unused_path(path: Path) -> Path:
    """Return ``path`` if it does not exist, or else ``path`` with the first unused numeric suffix."""
    paths = chain([path], (path.with_name(f"{path.name}.{number}") for number in count(1)))
    return next(one for one in paths if not os.path.lexists(one))
