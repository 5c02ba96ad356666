"""Files whose bytes the cluster keeps.  Writes stay in memory until a commit; local contents work as ever."""

import contextlib
import logging
import mmap
import os
from collections.abc import Callable
from typing import Final

import trio

from qunfs.blocks.draft import Draft
from qunfs.blocks.read_ahead import ReadAhead
from qunfs.blocks.renewing import renew
from qunfs.blocks.vault import Vault
from qunfs.fuse_client.errors import GONE, StatusError
from qunfs.fuse_client.kernel_sizes import KernelSizes
from qunfs.fuse_client.mapped import is_write_back
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3, sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.file_io import FileIO
from qunfs.vfs.files import Files, Handle, OpenFile, may_read, may_write
from qunfs.vfs.replication import Replication
from qunfs.vfs.roots import Roots, is_replicated

log = logging.getLogger(__name__)

FILE_HELD_MAX: Final = 16 * 1024 * 1024
"""Uncommitted bytes of one file; the next write commits them first."""
HELD_MAX: Final = 128 * 1024 * 1024
"""The same for all files together."""
SIZE_MAX: Final = 1 << 50
"""Of a file: four levels of nodes."""
WRITE_BACK_S: Final = 10.0
"""How often files that stay open are committed."""
_RENEWALS: Final = 3
"""How often within the grace the blocks of a removed file are stored again."""

_FAILURES: Final = (StatusError, OSError, QunfsError)


class ReplicatedIO(FileIO):
    """A writer awaits :meth:`make_room` and then writes with the file's lock held."""

    def __init__(
        self,
        service: MetadataService,
        contents: ContentStore,
        files: Files,
        void: Callable[[int], None],
        replication: Replication,
        *,
        revalidate: bool = True,
    ) -> None:
        super().__init__(service, contents, files, void, revalidate=revalidate)
        files.stores.add(REPLICATED)
        self._roots = Roots(service, contents, files, replication.vault, void)
        self._ahead = ReadAhead(replication.nursery)
        self._may_write = replication.may_write
        self._held = 0
        """At most what the drafts hold; counted anew when it seems too much."""
        replication.nursery.start_soon(self._write_back)
        replication.nursery.start_soon(self._keep_removed, replication)

    # --- opening and closing ----------------------------------------------------------------------------------------

    async def open(
        self,
        obj: int,
        flags: int,
        credentials: Credentials,
        looked_up: bool = False,
        permit: Callable[[fattr3], None] | None = None,
    ) -> Handle:
        if flags & os.O_ACCMODE != os.O_RDONLY and not self._may_write():  # or only close would tell
            raise StatusError(nfsstat3.NFS3ERR_ACCES)
        permit = permit or (lambda attributes: _require_access(attributes, flags, credentials))
        handle = await super().open(obj, flags, credentials, looked_up, permit)
        file = handle.file
        if is_replicated(file) and file.root_ctime is None:
            super().abandon(handle)
            raise StatusError(nfsstat3.NFS3ERR_STALE if file.removed else nfsstat3.NFS3ERR_ACCES)
        file.opener = credentials
        handle.keeps_pages, handle.rebases = self._roots.has_good_pages(file), file.rebases
        return handle

    def opened_new(self, attributes: fattr3, credentials: Credentials, flags: int = 0) -> Handle:
        handle = super().opened_new(attributes, credentials, flags)
        handle.file.opener = credentials
        if handle.file.draft is None:
            self._roots.draft_of(handle.file)
            handle.file.root_ctime = attributes.ctime
        return handle

    def abandon(self, handle: Handle) -> None:
        file = handle.file
        if not file.dirty:
            self._roots.trust_pages(handle)
        elif file.handles == 1 and file.draft is not None:  # the commit has failed: the kernel knows more than is so
            self._roots.distrust_pages(file)
            self._void(file.object)
        super().abandon(handle)

    async def know(self, file: OpenFile, credentials: Credentials) -> None:
        await self._fetch(file, credentials)

    async def _fetch(self, file: OpenFile, credentials: Credentials) -> None:
        try:
            if not file.removed:
                await self._roots.follow(file, credentials)
        except StatusError:
            if not file.removed:  # by this mount, meanwhile
                raise

    async def _catch_up(self, handle: Handle) -> None:
        try:
            await self._fetch(handle.file, handle.credentials)
        except StatusError as error:
            self._raise_unless_removed(handle.file, error)

    async def _load(self, file: OpenFile, kept: int | None = None) -> None:
        if not is_replicated(file):
            await super()._load(file, kept)

    # --- contents ---------------------------------------------------------------------------------------------------

    async def fetch_and_read(self, handle: Handle, offset: int, size: int) -> bytes:
        file = handle.file
        if is_replicated(file) and file.root_ctime != file.known.ctime:  # stat(2) may have shown a newer size
            await self._catch_up(handle)
        if not is_replicated(file):
            return self.read(handle, offset, size)
        if file.root_ctime is None:
            raise StatusError(nfsstat3.NFS3ERR_STALE)
        draft = self._roots.draft_of(file)
        self._ahead.reading(file.object, draft, offset, size)
        try:
            data = await self._read(handle, draft, offset, size)
        except OSError as error:
            error.filename = f"contents of object {file.object:x}"
            raise
        if not handle.keeps_atime:
            self._files.accessed(file.known)
        return data

    async def _read(self, handle: Handle, draft: Draft, offset: int, size: int) -> bytes:
        base = draft.base
        try:
            return await draft.read(offset, size)
        except OSError as error:
            if not await self._roots.has_moved_on(handle.file, handle.credentials, base, error):
                raise
        return await draft.read(offset, size)

    async def find_end(self, handle: Handle) -> None:
        """Before an append, for which the kernel never asks for attributes."""
        if self.may_be_outdated(handle.file):
            await self._catch_up(handle)

    def may_be_outdated(self, file: OpenFile) -> bool:
        """Whether a file has a root that is older than its attributes, or these have expired."""
        return is_replicated(file) and (file.root_ctime != file.known.ctime or self._files.cached(file.object) is None)

    def write(self, handle: Handle, offset: int, data: bytes) -> int:
        file = handle.file
        if not is_replicated(file):
            return super().write(handle, offset, data)
        draft, end, sizes = self._roots.draft_of(file), file.size, self._files.kernel_sizes
        is_misplaced = handle.appends and offset != end and _is_append(handle, offset, end, sizes)
        sizes.written(file.object, offset + len(data))
        if is_misplaced:
            offset = end  # the kernel went by a size from before another mount's commit
            file.rebases += 1
            self._roots.distrust_pages(file)
            self._void(file.object)
        _require_size(offset + len(data))
        shown = file.mtime if file.dirty else file.known.mtime
        self._held -= draft.held
        draft.write(offset, data)
        self._held += draft.held
        file.note_change(handle.credentials, self._files.now_ns())
        if is_write_back(file, handle.credentials, end, offset, len(data)):
            file.mtime = shown
        return len(data)

    async def make_room(self, file: OpenFile) -> None:
        if file.draft is not None and file.draft.weight >= FILE_HELD_MAX:
            await self._spill(file)
        if self._held < HELD_MAX:
            return
        drafts = [(other, other.draft) for other in self._files.all() if other.draft is not None]
        for other, _ in sorted(drafts, key=lambda pair: -pair[1].held):
            self._held = sum(each.draft.held for each in self._files.all() if each.draft is not None)
            if self._held < HELD_MAX // 2:
                break
            try:
                await self._spill(other)
            except StatusError:  # about that file alone, whose writer is going to hear of it
                if other is file:
                    raise

    async def _spill(self, file: OpenFile) -> None:
        if not file.users:
            return
        with self._files.using(file.object):
            async with file.lock:
                await self._report(file)
                if file.removed and file.draft is not None:
                    await _store_removed(file, file.draft, file.size)

    async def _write_back(self) -> None:
        while True:
            await trio.sleep(WRITE_BACK_S)
            for file in self._files.all():
                if file.draft is not None and file.dirty and not file.removed:
                    with contextlib.suppress(*_FAILURES):  # the writes stay, and fsync or close says why
                        await self._spill(file)

    async def _keep_removed(self, replication: Replication) -> None:
        """The collector knows nothing of files that are removed and still open."""
        began = trio.current_time()
        while True:
            due = began + replication.grace_s() / _RENEWALS
            await trio.sleep_until(min(due, trio.current_time() + WRITE_BACK_S))  # the grace may change
            if trio.current_time() < due:
                continue
            began = trio.current_time()
            for file in self._files.all():
                if file.handles and file.draft is not None and self._may_write():
                    try:
                        await self._renew_if_removed(file, replication.vault)
                    except _FAILURES as error:
                        log.warning(
                            "object %x is open, and loses its contents if it is removed: %s", file.object, error
                        )

    async def _renew_if_removed(self, file: OpenFile, vault: Vault) -> None:
        with self._files.using(file.object):
            try:
                await self._fetch(file, file.opener)
            except StatusError as error:
                self._raise_unless_removed(file, error)
        if file.removed and file.draft is not None:
            await renew(vault, file.draft.base.root)

    # --- telling the attribute object -------------------------------------------------------------------------------

    async def fsync(self, handle: Handle) -> None:
        await super().fsync(handle)
        self.tell_loss(handle.file)

    async def sync(self, file: OpenFile) -> None:
        await super().sync(file)
        self.tell_loss(file)

    def tell_loss(self, file: OpenFile) -> None:
        """Raise StatusError for writes that no commit is going to carry."""
        if file.has_lost_writes:
            file.has_lost_writes = False
            raise StatusError(nfsstat3.NFS3ERR_REMOTE)
        if file.removed and file.changes and file.object in self._files.gathering.spared:  # it was never created
            raise StatusError(nfsstat3.NFS3ERR_IO)

    async def _send(self, file: OpenFile, new: sattr3, credentials: Credentials, guard: int | None = None) -> None:
        if file.draft is None and (new.wrote or (new.size and not is_replicated(file))):
            await super()._send(file, new, credentials, guard)
            return
        try:
            await self._roots.commit(file, new, credentials, guard)
        except StatusError as error:
            self._raise_unless_removed(file, error)

    def _raise_unless_removed(self, file: OpenFile, error: StatusError) -> None:
        """What is open here lives on when it is removed elsewhere."""
        if error.status not in GONE or not file.handles:
            raise error
        self._files.removed_elsewhere(file)

    async def resize(
        self,
        file: OpenFile,
        new: sattr3,
        credentials: Credentials,
        *,
        granted: bool = False,
        guard: int | None = None,
    ) -> None:
        """Commit at once.  Truncating to zero makes any file a replicated one."""
        if is_replicated(file) or not new.size:
            _require_size(new.size or 0)
            async with file.lock:
                if not file.removed:
                    if granted:
                        await self._send_granted(file, new, credentials)
                    else:
                        await self._send(file, new, credentials, guard)
                if not file.removed:
                    self._settle(file, file.changes)
                    self._files.kernel_sizes.certain(file.object, new.size or 0)
                    return
                if file.draft is not None:
                    await _store_removed(file, file.draft, new.size or 0)
                    file.note_change(credentials, self._files.now_ns())
                    return
        await super().resize(file, new, credentials, granted=granted, guard=guard)

    async def close(self) -> None:
        try:
            await super().close()
        finally:
            for file in self._files.all():
                if file.draft is not None and file.dirty and not file.removed:
                    log.error("object %x is still open, and its last writes could not be stored: lost", file.object)


async def _store_removed(file: OpenFile, draft: Draft, size: int) -> None:
    """A file without a name has its root here alone."""
    draft.begin_at(await draft.store(size))
    file.attributes = file.known._replace(size=size, used=size)


def _require_size(size: int) -> None:
    if size > SIZE_MAX:
        raise StatusError(nfsstat3.NFS3ERR_FBIG)


def _require_access(attributes: fattr3, flags: int, who: Credentials) -> None:
    """The kernel may have gone by older attributes."""
    access = flags & os.O_ACCMODE
    if (access != os.O_RDONLY and not may_write(attributes, who)) or (
        access != os.O_WRONLY and not may_read(attributes, who)
    ):
        raise StatusError(nfsstat3.NFS3ERR_ACCES)


def _is_append(handle: Handle, offset: int, end: int, sizes: KernelSizes) -> bool:
    """Requests do not say it: fcntl(2) can take O_APPEND away, and pages of a mapping come by any descriptor."""
    obj = handle.file.object
    kernel_size = sizes.likely(obj)
    if offset == kernel_size or offset > end:
        return True
    may_be_behind = kernel_size is None or handle.rebases != handle.file.rebases or sizes.may_end_at(obj, offset)
    return may_be_behind and not (handle.can_map and offset % mmap.PAGESIZE == 0)
