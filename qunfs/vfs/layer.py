"""What the FUSE and NFS front ends call for everything that touches contents, and the close-to-open rule.

Opening a file asks for its attributes.  Writes go to the contents at once and make the file *dirty*; flush, fsync and
release then tell the attribute object in one SETATTR (docs/internals/file-layer.md).
"""

import logging
import math
import os
from collections.abc import Callable, Coroutine
from contextlib import nullcontext, suppress
from typing import Any, Final

from qunfs.locks.errors import LockLost
from qunfs.locks.locker import Locker
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3, sattr3
from qunfs.protocol.model.errors import OperationGivenUp, QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.announcing import Announcing
from qunfs.vfs.appending import note_append, report_whole
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files, may_read, may_write
from qunfs.vfs.interface import Contents
from qunfs.vfs.local import LocalContents
from qunfs.vfs.loss_notes import LossNotes
from qunfs.vfs.losses import ALL, UNTOLD
from qunfs.vfs.open_file import Handle, OpenFile
from qunfs.vfs.replicated import ReplicatedContents
from qunfs.vfs.replication import Replication
from qunfs.vfs.reports import Reports
from qunfs.vfs.roots import is_behind, is_replicated, may_be_outdated
from qunfs.vfs.tails import forget_appends
from qunfs.vfs.taking_over import TakingOver

log = logging.getLogger(__name__)

_FAILURES: Final = (StatusError, OSError, QunfsError)


class FileLayer:
    """Opens, reads, writes, truncates and reports the files of one mount or NFS server."""

    def __init__(
        self,
        service: MetadataService,
        store: ContentStore,
        files: Files,
        replication: Replication | None = None,
        *,
        revalidate: bool = True,
        on_lost_writes: Callable[[], None] | None = None,
    ) -> None:
        """``revalidate``: whether every open asks the service even when fresh attributes are cached.

        With ``on_lost_writes``, local contents are synced before the replicas hear of a greater size, and it is called
        if that fails.
        """
        self._store, self._files, self._replication, self._revalidate = store, files, replication, revalidate
        self._kernel, self._gathering = files.kernel, files.gathering
        self._reports = reports = Reports(files, store.identity)
        local = LocalContents(service, store, files, reports, on_lost_writes)
        self._contents: Final[Contents] = (
            local
            if replication is None
            else ReplicatedContents(service, store, files, reports, local, replication, self._is_locking)
        )
        reports.contents = self._contents
        self._gathering.tell_lost_writes(self._commit_refused, files.losses.has)
        self._space = self._contents.space if isinstance(self._contents, ReplicatedContents) else None
        if on_lost_writes is None:
            store.syncing.report = self._report_local
        self._writes_never_wait = replication is None and files.kernel.orders_writes
        self._take_over_if_empty = TakingOver(store, files, self._contents, self._truncate).if_empty
        nursery, unsaved = (None, None) if replication is None else (replication.nursery, replication.unsaved)
        self._notes = LossNotes(service, files, nursery, unsaved)
        self._announcing = announcing = Announcing(store, files, self, self._notes)
        self.sync_all, self.watch_pages, self.note_loss = announcing.sync_all, announcing.watch_pages, self._notes.leave
        self.before_naming, self.commit_mapped = announcing.before_naming, announcing.commit_mapped
        self.locker: Locker | None = None

    def _is_locking(self, uid: int, obj: int) -> bool:
        return self.locker is not None and self.locker.guards(uid, obj)

    def _commit_refused(self, obj: int) -> None:
        """A queued one.  Unless its blocks were refused, the file has another writer's bytes, and those are whole."""
        file, unstored = self._files.find(obj), self._gathering.unstored.pop(obj, None)
        if file is not None and (state := file.replicated) is not None and not file.removed:
            state.root_ctime = 0  # so the true root is followed, although it may be older
            self._kernel.misplaced(file)
            if state.queued is not None:  # nothing is lost: the writes are committed like any others
                state.draft.go_back(state.queued)
                state.queued = None
                if not file.dirty:  # or a commit that waits behind this one takes them along
                    assert isinstance(self._contents, ReplicatedContents)
                    self._contents.note_change(file, file.writer)
                return
            file.lost, file.is_loss_new = nfsstat3.NFS3ERR_IO, True
        self._files.losses.note(obj, StatusError(nfsstat3.NFS3ERR_IO))
        if self._replication is not None and unstored is not None:
            self._replication.nursery.start_soon(self._note_unstored, obj, *unstored)

    async def _note_unstored(self, obj: int, who: Credentials, error: Exception) -> None:
        if self._files.losses.has(obj):
            await self._notes.leave(obj, who, error)

    async def recover(self) -> None:
        """Before the first request: see to the writes that the last mount has taken with it."""
        await self._notes.take_over()

    def statvfs(self) -> os.statvfs_result:
        """The free space for contents."""
        local = self._store.statvfs()
        return local if self._replication is None else self._replication.statvfs(local)

    # --- opening ------------------------------------------------------------------------------------------------------

    async def open(
        self,
        obj: int,
        flags: int,
        credentials: Credentials,
        looked_up: bool = False,
        permit: Callable[[fattr3], None] | None = None,
        *,
        fetched: bool = False,
        truncates: Callable[[], bool | None] = bool,
    ) -> Handle:
        """Open a file: see its attributes as they are now, check that the contents are here, truncate if asked.

        ``looked_up``: this very open has just looked the name up, and the attributes that came with it will do.
        ``fetched``: the caller uses the file, and has done what :meth:`fetch` does.
        ``truncates``: whether that follows; None if it may, and then bad contents fail only reads and writes.
        ``permit`` checks the attributes where no kernel has, and raises an error to refuse.
        """
        writing = flags & os.O_ACCMODE != os.O_RDONLY
        if writing and self._replication is not None and not self._replication.may_write():  # or only close would tell
            raise StatusError(nfsstat3.NFS3ERR_ACCES)
        file = self._files.pin(obj)
        try:
            cached = self._files.cached(obj) if looked_up or not self._revalidate else None
            if cached is not None and cached[0].store == self._store.identity:  # others change without a word to us
                self._files.learn(*cached)
            elif not fetched:
                await self._contents.fetch(file, credentials)
            if permit is not None:
                permit(file.known)
            else:
                self._require_access(file.known, flags, credentials)
            if flags & os.O_TRUNC:
                await self.truncate(file, sattr3(size=0), credentials)
            elif writing and not self._files.is_here(file.known):
                await self._take_over_if_empty(file, credentials)
            refusal = await self._find_contents(file, flags, truncates)
            handle = _handle(file, credentials, flags, self._gathering.refused)
            handle.keeps_atime = bool(flags & os.O_NOATIME)
            self._kernel.opened(handle)
            if refusal is not None:
                file.refusals[handle], handle.keeps_pages = refusal, False
        except BaseException:
            self._files.unpin(file)
            raise
        file.handles += 1  # and stays pinned
        file.opener = credentials
        return handle

    def _require_access(self, attributes: fattr3, flags: int, who: Credentials) -> None:
        """The kernel may have gone by older attributes.  Roots are for readers only, so then reading is checked too."""
        access = flags & os.O_ACCMODE
        if (access != os.O_RDONLY and not may_write(attributes, who)) or (
            self._replication is not None and access != os.O_WRONLY and not may_read(attributes, who)
        ):
            raise StatusError(nfsstat3.NFS3ERR_ACCES)

    async def _find_contents(self, file: OpenFile, flags: int, truncates: Callable[[], bool | None]) -> nfsstat3 | None:
        """Raise why they cannot be used, or return it if a truncation may follow.  Before a sure one, do not look."""
        if file.known.size and not self._files.is_here(file.known) and truncates() is not False:
            return nfsstat3.NFS3ERR_REMOTE
        if file.known.size and flags & os.O_ACCMODE and not (file.local.loaded or is_replicated(file)) and truncates():
            return nfsstat3.NFS3ERR_IO
        self._files.require_here(file)
        try:
            if not file.local.loaded or file.local.mending:
                await self._load(file, flags)
            self._contents.opened(file)
        except StatusError as error:
            if error.status is nfsstat3.NFS3ERR_STALE or truncates() is False:
                raise
            return error.status
        return None

    def _require_usable(self, handle: Handle) -> None:
        if status := handle.file.refusals.get(handle):
            self._files.require_here(handle.file)  # for its words in the log
            raise StatusError(status)

    async def _load(self, file: OpenFile, flags: int) -> None:
        """Look for the contents; truncate(1) opens damaged ones as well, and only writes and reads fail then."""
        try:
            await self._contents.load(file)
            if not file.dirty:
                self._files.losses.told(file.object)
        except StatusError:
            if flags & (os.O_ACCMODE | os.O_APPEND) != os.O_WRONLY:
                raise

    def opened_new(self, attributes: fattr3, credentials: Credentials, flags: int = 0) -> Handle:
        """A handle of a file that was created this moment: nothing to ask, nothing to learn, nothing to look for."""
        file = self._files.pin(attributes.fileid)
        file.handles += 1
        file.opener = credentials
        if file.attributes is None:
            file.attributes = attributes
        self._contents.opened(file, attributes)
        return _handle(file, credentials, flags, self._gathering.refused)

    async def fetch(self, file: OpenFile, credentials: Credentials) -> None:
        """Learn from the replicas what a file is now."""
        await self._contents.fetch(file, credentials)

    async def know(self, file: OpenFile, credentials: Credentials) -> None:
        """Have attributes of a file, not older than the attribute time-out.  A root is never cached."""
        cached = self._files.cached(file.object) if self._replication is None else None
        if cached is not None:
            self._files.learn(*cached)
        else:
            await self._contents.fetch(file, credentials)

    def outdated(self, obj: int) -> OpenFile | None:
        """The open file of an object if others may have changed its contents since it was last asked for."""
        file = self._files.find(obj)
        return file if file is not None and may_be_outdated(file, self._files) else None

    async def before_unlink(self, file: OpenFile, credentials: Credentials) -> None:
        """For an :meth:`outdated` file: once it has no name, nobody can ask what others have written to it."""
        with self._files.using(file.object), suppress(StatusError):
            await self._contents.fetch(file, credentials)

    async def catch_up(self, file: OpenFile) -> None:
        """Have the bytes of a replicated file that its attributes promise, and all of them in their final place."""
        if await is_behind(file, self._files):
            with suppress(StatusError):
                await self._contents.fetch(file, file.opener)
        if file.draft is not None and file.draft.has_appends:
            await self.report_for_another(file)

    async def report_for_another(self, file: OpenFile) -> None:
        """If it fails, the writes stay, and their writer is going to hear why."""
        try:
            if file.users:
                with self._files.using(file.object):
                    await self.report(file)
        except OperationGivenUp:
            raise
        except _FAILURES:
            pass

    # --- contents -----------------------------------------------------------------------------------------------------

    def read(self, handle: Handle, offset: int, size: int) -> Coroutine[Any, Any, bytes]:
        """Contents from an offset; short only at the end of the file."""
        if handle.file.refusals:
            self._require_usable(handle)
        if self.locker is not None and handle.file.object in self.locker.keepers:
            return self._read_locked(handle, offset, size)
        return self._contents.read(handle, offset, size)

    async def _read_locked(self, handle: Handle, offset: int, size: int) -> bytes:
        """What was read under a lock that is lost may be half of the next holder's work."""
        data = await self._contents.read(handle, offset, size)
        await self.admit(handle)
        return data

    async def admit(self, handle: Handle) -> None:
        """Wait while the locks of a handle's user are in doubt.  Raises LockLost."""
        uid, obj = handle.credentials.uid, handle.file.object
        if self.locker is not None and not self.locker.admits(uid, obj):
            with self._kernel.waiting(handle):
                await self.locker.admit(uid, obj)

    async def write(
        self,
        handle: Handle,
        offset: int,
        data: bytes,
        before: Callable[[], None] | None = None,
        *,
        appends: bool | None = None,
        halved: bool = False,
        mapped: bool = False,
    ) -> int:
        """Change contents, for a FUSE write and an NFS WRITE alike.  The replicas hear of it at the next report.

        ``before`` is called when nothing can come between it and the write any more.  ``appends``: if not as the handle
        was opened.  ``halved``: the rest of the same append may follow.  ``mapped``: these are pages of a mapping.
        """
        discards = handle.file.discards
        if handle.file.refusals:
            self._require_usable(handle)
        if self.locker is not None and self.locker.keepers:
            if mapped:
                self.locker.got_pages(handle.credentials.uid, handle.file.object)
            await self.admit(handle)
        file, appends = handle.file, handle.appends if appends is None else appends
        is_here = self._files.is_here(file.known)
        if self._writes_never_wait and before is None and is_here:
            return self._contents.write(handle, offset, data, appends)
        with self._kernel.waiting(handle):
            if not is_here and (file.appended_from is not None or not file.dirty):
                await self._take_over_if_empty(file, handle.credentials)
            await self._contents.prepare_write(handle)
            if data:
                await self.require_space(file, len(data))
            async with file.lock:  # apart from truncations and commits
                if mapped and file.discards != discards:  # these pages are older than that
                    raise LockLost
                if self.locker is not None and self.locker.keepers:  # raises if a lock was lost during those waits
                    self.locker.admits(handle.credentials.uid, file.object)
                    if file.replicated is not None:
                        self.locker.wrote(handle.credentials.uid, file.object)
                if before is not None:
                    before()
                written = self._contents.write(handle, offset, data, appends) if data else 0
                if file.replicated is not None:
                    if mapped:
                        self._announcing.mapped.add(file)
                    elif halved or file.replicated.halved is not None:
                        note_append(file, halved)
                return written

    async def change_in_folder(self, handle: Handle, change: Callable[[int], None]) -> None:
        """Have a call change local contents by their descriptor.  It counts as a write, and must keep the size."""

        def before() -> None:
            if is_replicated(handle.file):  # since the caller has looked
                raise StatusError(nfsstat3.NFS3ERR_JUKEBOX)
            self._contents.write(handle, 0, b"")
            assert handle.file.local.fd is not None
            forget_appends(handle.file.local.fd)
            change(handle.file.local.fd)

        await self.write(handle, 0, b"", before, appends=False)

    async def require_space(self, file: OpenFile, size: int) -> None:
        """Raise ENOSPC or EDQUOT unless the block servers can take so much more.  A folder's disk says it by itself."""
        if self._space is not None and is_replicated(file):
            await self._space.require(file, size)

    async def truncate(
        self, file: OpenFile, new: sattr3, credentials: Credentials, *, granted: bool = False, guard: int | None = None
    ) -> None:
        """SETATTR with a size, which also supersedes unreported changes.

        ``granted``: by an open for writing; ``guard``: the ctime that the file must still have, or this is NOT_SYNC.
        """
        await self._truncate(file, new, credentials, granted=granted, guard=guard)
        if file.known.loss and not new.size and not file.removed:
            await self._notes.emptied(file.object, credentials)

    async def _truncate(
        self, file: OpenFile, new: sattr3, credentials: Credentials, *, granted: bool = False, guard: int | None = None
    ) -> None:
        await self._contents.truncate(file, new, credentials, granted, guard)
        file.refusals.clear()
        self._files.losses.replaced(file.object, new.size or 0, math.inf)
        self._files.losses.told(file.object)

    # --- reporting and closing ----------------------------------------------------------------------------------------

    async def report(self, file: OpenFile) -> None:
        """Tell the attribute object what changed, if anything did."""
        if file.dirty and not file.removed:
            try:
                await report_whole(file, self._reports)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_REMOTE or file.appended_from is None:
                    raise
                await self._contents.fetch(file, file.writer)
                await self._take_over_if_empty(file, file.writer)
                if not self._files.is_here(file.known):
                    file.appended_from = None
                await report_whole(file, self._reports)
        if file.replicated is not None and file.replicated.queued is not None:
            await self._gathering.flush()
            if file.dirty:  # it may have been refused
                await report_whole(file, self._reports)
        if file.object in self._notes.own:
            await self._take_note_back(file)

    async def _take_note_back(self, file: OpenFile) -> None:
        """If what a commit had failed to store has arrived after all."""
        obj = file.object
        if not (file.dirty or self._files.losses.has(obj) or obj in self._store.syncing.failed):
            await self._notes.take_back(obj)

    async def set_with_changes(self, file: OpenFile, new: sattr3, credentials: Credentials) -> bool:
        """SETATTR without a size, together with unreported changes; False when it must go by itself.

        Otherwise the SETATTR of the next flush would overwrite times, or clear set-id bits, that were set after the
        write.  Changes that can go nowhere are the writer's concern.
        """
        async with file.lock:
            try:
                return await self._reports.report_with(file, new, credentials)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_REMOTE:
                    raise
                return False

    async def flush(self, handle: Handle) -> None:
        """close(2): whoever opens the file next sees what was written, unless the mount writes back."""
        file, gathering = handle.file, self._gathering
        if not handle.writes and file.replicated is not None:
            return  # a reader neither waits for the commit of another's writes nor gets its error
        has_queued = gathering.holds_up_close(file.object)
        if has_queued or file.dirty:
            with self._kernel.waiting(handle):
                try:
                    with gathering.deferring(file.object) if has_queued else nullcontext():
                        await self.report(file)
                except _FAILURES as error:  # the release may come after the shell's next command
                    await self._notes.leave(file.object, file.writer, error)
                    raise
                if gathering.holds_up_close(file.object):  # also if a chmod has taken the size along meanwhile
                    await gathering.flush()
        if handle.writes:
            refused, handle.refused = handle.refused, gathering.refused
            if refused != handle.refused and gathering.joins_changes and file.object in gathering.spared:
                raise StatusError(nfsstat3.NFS3ERR_IO)
            _tell_loss(file)
        self._contents.tell_loss(file)

    async def fsync(self, handle: Handle) -> None:
        """fsync(2): make contents durable, tell the attribute object, and wait for all queued updates."""
        await self.make_durable(handle.file)
        _tell_loss(handle.file)
        self._contents.tell_loss(handle.file)
        await self._gathering.sync()

    async def make_durable(self, file: OpenFile) -> None:
        """Sync contents, and tell the attribute object."""
        changes = file.changes
        await self._contents.sync(file)
        await self.report(file)
        file.synced = changes

    async def sync(self, file: OpenFile) -> None:
        """COMMIT: writers wait meanwhile, so that no size is told that the disk does not have yet."""
        async with file.lock:
            await self._contents.sync(file)
            await self._reports.report(file)
        if file.object in self._notes.own:
            await self._take_note_back(file)
        self._contents.tell_loss(file)

    async def _report_local(self) -> None:
        """After a power cut the replicas' word counts, so they must not be far behind a file that stays open."""
        for file in self._files.all():
            if file.users and file.local.fd is not None:
                with self._files.using(file.object), suppress(StatusError, OSError, QunfsError):  # close says why
                    await self.report(file)
        for obj in self._store.syncing.failed - self._notes.own.keys():
            await self._notes.leave(obj, Credentials(os.getuid(), os.getgid()), StatusError(nfsstat3.NFS3ERR_IO))

    async def release(self, handle: Handle) -> None:
        """The last descriptor of a handle was closed."""
        try:
            if handle.file.needs_report:
                await self.report(handle.file)
        except _FAILURES as error:
            if handle.file.handles == 1:  # or the next release tries again
                is_kept = handle.file.local.fd is not None and self._files.is_here(handle.file.known)
                unheard = handle.file in self._announcing.mapped  # no close(2) follows the last pages
                self._files.losses.note(handle.file.object, error, UNTOLD if is_kept else ALL, unheard=unheard)
                await self._notes.leave(handle.file.object, handle.file.writer, error)
            raise
        finally:
            if handle.file.handles == 1:
                self._announcing.mapped.discard(handle.file)
                if self.locker is not None:
                    self.locker.closed(handle.file.object)
            self._kernel.released(handle)
            self.abandon(handle)

    def abandon(self, handle: Handle) -> None:
        """End a handle that no kernel has had, without reporting anything."""
        handle.file.handles -= 1
        handle.file.refusals.pop(handle, None)
        self._files.unpin(handle.file)

    async def close(self) -> None:
        """Report what is still dirty, as far as the service answers."""
        try:
            for file in self._files.all():
                try:
                    await self.report(file)
                except _FAILURES as error:
                    later = "; the next open does it" if file.replicated is None else ""
                    log.warning("object %x: its last write is not recorded (%s)%s", file.object, error, later)
        finally:
            for file in self._files.all():
                if file.replicated is not None and file.dirty and not file.removed:
                    log.error("object %x is still open, and its last writes could not be stored: lost", file.object)


def _tell_loss(file: OpenFile) -> None:
    status, file.lost = file.lost, None
    if status is not None:
        raise StatusError(status)


def _handle(file: OpenFile, credentials: Credentials, flags: int, refused: int) -> Handle:
    access = flags & os.O_ACCMODE
    appends = bool(flags & os.O_APPEND)
    file.can_be_mapped |= access == os.O_RDWR
    can_map, writes = access == os.O_RDWR, access != os.O_RDONLY
    return Handle(file, credentials, appends=appends, can_map=can_map, writes=writes, refused=refused)
