"""Local contents: file data that is stored in the contents folder of one mount or NFS server.

Each file has a *content file* in that folder, and its size and times on the *replicas*, the metadata servers.  Reads
and writes go straight to the content file.  A *commit* later sends the new attributes in one SETATTR.  The folder that
writes a file first owns its contents.  Other clients can see the attributes, but their reads and writes fail with
EREMOTE until one of them takes the file over by truncating it to zero.

No step changes both the disk and the replicas, and a crash can come between any two steps.  Syncing each write and
committing it at once would narrow that gap but not close it, and would be far too slow.  Instead, each change leaves
enough evidence for the next open to work out what happened.  ``content_store`` describes the evidence, and this module
is responsible for the order:

=======================  ===========================================================================================
change                   order of its steps
=======================  ===========================================================================================
a write at the end       write; commit.  A content file that is longer than its attributes shows the write.
any other write          set the dirty mark; write; commit; clear the mark
growing by truncation    extend the content file; SETATTR; shorten it again if that is refused
shrinking                commit earlier writes; set the truncation mark; SETATTR; shorten; clear the mark.  Lost
                         bytes cannot be put back, so the replicas must agree first.
every commit             rename the content file to a new version; SETATTR, on condition that the replicas still
                         have the old version.  So of two copies of a folder, only one can change a file.
=======================  ===========================================================================================

A file is compared with its attributes at its first use (``load``), and not when the mount starts:

=========  ===============================================  ========================================================
state      meaning                                          action
=========  ===============================================  ========================================================
IN_SYNC    the two agree                                    none
AHEAD      the replicas have missed writes                  commit them
BEHIND     the replicas have accepted a truncation          finish it, and clear any leftover mark
SHORTENED  a power cut has lost unsynced bytes              commit the size that has survived
DAMAGED    bytes are missing, and no crash explains it      fail with EIO, until a truncation accepts the loss
OUTDATED   another copy of the folder has changed the file  fail with EIO, until a truncation keeps or drops the bytes
=========  ===============================================  ========================================================

A file that is removed but still open has nothing on the replicas, so its changes are never committed.
"""

import errno
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import Final

from qunfs.base import libc
from qunfs.client.vfs.commits import ContentsBackend
from qunfs.client.vfs.content_store import (
    ContentState,
    ContentStore,
    SyncStamp,
    compare,
    end_of,
    has_truncation_mark,
    is_marked,
    is_writable,
    mark,
    mark_truncation,
    read_all,
    shorten,
    size_of,
    stamp,
    unmark,
    write_all,
)
from qunfs.client.vfs.content_versions import ContentName, run_of
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.open_file import Handle, OpenFile
from qunfs.client.vfs.power_cuts import forget_appends, note_append, note_overwrite
from qunfs.client.vfs.write_errors import LocalLoss, LossNotes
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import SETATTR3res, fattr3, nfsstat3, sattr3
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials

log = logging.getLogger(__name__)

_UNUSABLE: Final = (ContentState.DAMAGED, ContentState.OUTDATED)
_LEFT_ALONE: Final = (ContentState.IN_SYNC, *_UNUSABLE)


class LocalContents(ContentsBackend):
    """The storage backend that writes file data straight to the contents folder on this machine."""

    def __init__(
        self,
        service: MetadataService,
        store: ContentStore,
        files: FileTable,
        notes: LossNotes,
        on_lost_writes: Callable[[], None] | None = None,
    ) -> None:
        super().__init__(store, files, notes)
        self._service = service
        self._syncing = store.syncing
        self.on_lost_writes = on_lost_writes

    # --- opening ------------------------------------------------------------------------------------------------------

    async def fetch(self, file: OpenFile, who: Credentials) -> None:
        if file.removed:
            return
        asked = self._files.inodes.now()
        result = await self._service.getattr(who, file.object)
        if not file.removed:  # This mount may have removed the file during the GETATTR.
            self._files.check_itself(result.status, file.object)
            cached = self._files.inodes.fresh(file.object)
            self._files.cache(result.obj_attributes, asked)
            if cached is not None and cached[0].ctime != file.known.ctime:
                self._kernel.invalidate(file.object)

    async def load(self, file: OpenFile, new_size: int | None = None) -> None:
        """Open the content file, and reconcile it with the replicas' attributes if a crash left the two different.

        If the caller is about to truncate the file, it passes ``new_size``.  Damage beyond that size is ignored, and
        outdated contents of exactly that size are accepted.
        """
        if file.local.loaded and not file.local.is_recovering:
            return
        async with file.lock:
            if file.local.loaded:
                return
            if self._files.is_here(file.known):
                fd, state = self._open_contents(file)
            else:
                fd = None
                state = ContentState.DAMAGED if file.known.size else ContentState.IN_SYNC
            _require_whole(file, fd, state, new_size)
            if fd is not None and state is ContentState.OUTDATED:
                # The caller accepts the old bytes, which therefore count as a new write.
                os.utime(fd)  # This ends an entry in outdated.json.
                state = ContentState.AHEAD
            self._adopt(file, fd)
            file.local.loaded = True
            if fd is not None:
                file.local.has_dirty_mark = state is not ContentState.IN_SYNC and is_marked(os.fstat(fd))
                file.local.has_truncation_mark = state is ContentState.BEHIND
                file.local.reads_only = self._store.reads_only(fd)
            if state is ContentState.SHORTENED:
                await self._commit_surviving_size(file)
            elif fd is not None and state in (ContentState.AHEAD, ContentState.DAMAGED):
                await self._commit_recovered_writes(file, os.fstat(fd))

    def _adopt(self, file: OpenFile, fd: int | None) -> None:
        """Make a descriptor the file's contents, which count as made from the replicas' version from now on."""
        name = self._store.index.name(file.object)
        committed = file.known.generation
        file.local.fd = fd
        file.local.named = None
        file.local.name = name if name.includes(committed) else ContentName.of(committed)

    def _open_contents(self, file: OpenFile) -> tuple[int | None, ContentState]:
        """Open the content file and compare it with the replicas' attributes.

        An interrupted truncation is finished here, so the result is BEHIND only on a read-only disk.
        """
        fd, state = self._open_listed(file)
        if state in _UNUSABLE:  # The user may have restored the file since its directory was listed.
            if fd is not None:
                os.close(fd)
            self._store.index.list_again(file.object)
            fd, state = self._open_listed(file)
        return fd, state

    def _open_listed(self, file: OpenFile) -> tuple[int | None, ContentState]:
        """Do the work of :meth:`_open_contents` with the content file that the folder's index has now."""
        fd = self._store.open(file.object, file.known)
        known = file.known
        try:
            state, size = compare(self._store, known, fd)
            if fd is None or state in _LEFT_ALONE or not is_writable(fd):
                return fd, state
            status = os.fstat(fd)
            if state is ContentState.BEHIND:
                self._finish_truncation(file.object, known, fd, size, status.st_size)
                state = ContentState.IN_SYNC
            elif size < status.st_size or has_truncation_mark(status):
                # Drop the zeros that a power cut left in place of an append, or a stale truncation mark (a mode bit).
                self._syncing.changed(file.object, fd)
                mark(fd)
                os.ftruncate(fd, size)
        except BaseException:
            if fd is not None:
                os.close(fd)
            raise
        return fd, state

    def _finish_truncation(self, obj: int, known: fattr3, fd: int, size: int, size_on_disk: int) -> None:
        """Give a content file the size and version that the replicas already have, and clear its marks."""
        self._syncing.changed(obj, fd)
        if size < size_on_disk:
            log.warning("object %x: an earlier mount ended during a truncation; finishing it now", obj)
            shorten(fd, obj, size, known.ctime)
        if not self._store.index.name(obj).is_at(known.generation):
            self._store.rename(obj, fd, ContentName.of(known.generation))
        unmark(fd)

    async def _commit_surviving_size(self, file: OpenFile) -> None:
        """Commit the smaller size that a power cut has left, keeping the file's mode and mtime."""
        known = file.known
        size = size_of(file.local.fd)
        lost = f"its last {known.size - size} bytes" if size < known.size else "its last writes"
        log.warning("object %x: a power cut has lost %s, which were not synced; it has %d now", file.object, lost, size)
        new = sattr3(mode=known.mode, size=size, mtime=known.mtime, wrote=True, store=self._store.identity)
        with self._recovering(file, "size"):
            await self.send(file, new, file.owner, known.ctime)
            file.settle(file.changes)

    async def _commit_recovered_writes(self, file: OpenFile, status: os.stat_result) -> None:
        """Commit the writes that an earlier mount left uncommitted in the content file."""
        log.warning("object %x: an earlier mount ended with an uncommitted write; recording it now", file.object)
        file.note_change(file.owner, max(status.st_mtime_ns, file.known.mtime))
        file.local.recovered_from = file.known.size
        with self._recovering(file, "last write"):
            await self.sync_before_growing(file)
            await self._send_changes(file)
            self._kernel.grew(file.object)

    @contextmanager
    def _recovering(self, file: OpenFile, what: str) -> Iterator[None]:
        """Wrap a commit that crash recovery makes.  If the replicas refuse it, log that instead of raising."""
        file.local.is_recovering = True
        try:
            yield
        except (StatusError, OperationRefused, OSError) as error:  # This mount serves its data, and retries later.
            log.warning("object %x: recording its %s failed with %s", file.object, what, error)
        finally:
            file.local.is_recovering = False
        self._kernel.invalidate(file.object)

    def opened(self, file: OpenFile, created: fattr3 | None = None) -> None:
        if created is not None:
            file.local.is_new = not file.local.loaded
            file.local.loaded = True
        elif file.known.store == self._store.identity:
            _require_current(file)

    # --- reading and writing ------------------------------------------------------------------------------------------

    async def read(self, handle: Handle, offset: int, size: int) -> bytes:
        file = handle.file
        self._files.require_here(file)
        if file.local.fd is None or not self._files.is_here(file.known):
            return b""
        _require_current(file)
        if file.local.is_truncating:  # The new size may be visible before the thread has truncated the file.
            size = min(size, max(0, file.size - offset))
        try:
            data = read_all(file.local.fd, size, offset, None if file.dirty or file.removed else file.known.size)
        except OSError as error:
            name_contents(error, file)
            raise
        if not handle.keeps_atime:
            self._files.accessed(file.known)
        return data

    async def first_data(self, file: OpenFile, start: int, end: int) -> range:
        fd = file.local.fd
        if fd is not None and os.fstat(fd).st_size >= end:
            try:
                start = min(os.lseek(fd, start, os.SEEK_DATA), end)
                return range(start, end if start == end else min(os.lseek(fd, start, os.SEEK_HOLE), end))
            except OSError as error:
                if error.errno == errno.ENXIO:
                    return range(end, end)
        return range(start, end)

    def allocate(self, handle: Handle, mode: int, offset: int, length: int) -> bool:
        self.write(handle, 0, b"")
        fd = self._descriptor(handle.file)
        forget_appends(fd)
        self._store.freeing.with_space(_allocate, fd, mode, offset, length)
        return True

    def write(self, handle: Handle, offset: int, data: bytes, appends: bool = False) -> int:
        return self._store.freeing.with_space(self._write, handle, offset, data, appends)

    def _write(self, handle: Handle, offset: int, data: bytes, appends: bool) -> int:
        """Write to the content file, and leave the evidence that recovery from a crash will need."""
        file = handle.file
        size = len(data)
        self._files.require_here(file, to_change=True)
        _require_current(file)
        try:
            is_new = file.local.is_new
            fd = self._descriptor(file)
            end = 0 if is_new else end_of(fd)
            if appends and offset != end:  # The kernel has cached these bytes at an outdated end of file.
                offset = end
                self._kernel.misplaced(file)
            # If another client empties the file before the commit, a pure run of appends can be written again.
            if not (appends and file.dirty):
                file.local.appended_from = offset if appends else None
            if not (file.local.has_dirty_mark or file.removed or _shows_in_size(file, offset)):
                mark(fd)
                file.local.has_dirty_mark = True
                file.local.has_truncation_mark = False
            try:
                write_all(fd, data, offset, end)
                if offset > end and not data:
                    os.ftruncate(fd, offset)
                # A power cut can turn appended bytes into zeros.  Keep the record that reveals that up to date.
                if offset < end:
                    note_overwrite(fd, end, offset, data)
                elif offset == end and not file.removed:
                    note_append(fd, file.object, self._syncing.ends.setdefault(file.object, end), offset, data)
            finally:  # Even a failed write may have changed some bytes.
                file.note_change(handle.credentials, self._files.now_ns())
        except OSError as error:
            name_contents(error, file)
            raise
        return size

    def _descriptor(self, file: OpenFile, new_size: int | None = None) -> int:
        """Return a writable descriptor, creating the content file if necessary.  See :meth:`load` for ``new_size``."""
        if file.local.reads_only or (file.local.fd is None and not file.local.loaded):
            self._open_to_change(file, new_size)
        if file.local.fd is None:
            self._adopt(file, self._store.create(file.object, ContentName.of(file.known.generation)))
            file.local.is_new = False
            if file.removed:
                self._files.detach(file.object)
        file.local.loaded = True
        if not file.removed:
            self._syncing.changed(file.object, file.local.fd)
        assert file.local.fd is not None
        return file.local.fd

    def _open_to_change(self, file: OpenFile, new_size: int | None) -> None:
        """Open the content file for writing, if it exists.  Raise EROFS if the disk is still read-only."""
        fd, state = self._open_contents(file)
        is_read_only = file.local.reads_only if fd is None else self._store.reads_only(fd)
        if is_read_only:
            if fd is not None:
                os.close(fd)
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        if not file.local.loaded:
            _require_whole(file, fd, state, new_size)
        file.local.close()
        self._adopt(file, fd)
        file.local.reads_only = False
        file.local.has_truncation_mark = False
        file.local.has_dirty_mark = fd is not None and state is not ContentState.IN_SYNC and is_marked(os.fstat(fd))

    # --- committing and truncating ------------------------------------------------------------------------------------

    async def send(self, file: OpenFile, new: sattr3, who: Credentials, guard: int | None = None) -> None:
        """Send a commit or a truncation.  Repeat it if the replicas have an unexpected version that it may replace."""
        asked = self._files.inodes.now()
        file.local.commit_in_doubt = True
        # Like ext4, sync early after a truncate-and-rewrite, because the old data is already gone.
        if new.wrote and file.local.rewritten:
            file.local.rewritten = False
            self._syncing.soon(file.object)
        committed = file.known.generation
        while True:
            old_name = file.local.name
            result = await self._send_version(file, new, who, guard, committed)
            after = result.obj_wcc.after
            if result.status is not nfsstat3.NFS3ERR_REMOTE or after is None or after.generation == committed:
                break
            # An earlier commit from this folder may have arrived late, or the replicas may have lost one.
            is_own = after.store in (b"", self._store.identity) and self._store.includes(old_name, after.generation)
            if not ((is_own and old_name.version) or _empties(new)):  # Emptying a file overrides any other commit.
                break
            self._files.cache(after, asked)
            committed = after.generation
        if self._files.outlives(file, result.status):
            return
        if result.status == nfsstat3.NFS3ERR_REMOTE and file.dirty and file.local.appended_from is None:
            log.error("object %x: another folder has replaced its contents; the writes made here are lost", file.object)
        self._files.cache(result.obj_wcc.after, asked)
        self._files.check(result.status, file.object)
        file.local.commit_in_doubt = file.known.size != new.size

    async def _send_version(
        self, file: OpenFile, new: sattr3, who: Credentials, guard: int | None, committed: int
    ) -> SETATTR3res:
        """Send a SETATTR that gives the file a new version, on condition that its present one is ``committed``."""
        old_name = file.local.name
        was_outdated = file.is_outdated
        if was_outdated and not _empties(new):
            return SETATTR3res(nfsstat3.NFS3ERR_REMOTE)
        version = self._raise_version(file, committed, empties=_empties(new))
        file.local.named = None
        new = new._replace(generation=committed)
        setattr_ = partial(self._service.setattr, who, file.object, new, guard, version)
        # Truncating the content file afterwards cannot be undone, so a shrinking SETATTR must not stay queued.
        shrinks = new.size is not None and new.size < file.known.size
        if shrinks:
            result = await self._files.write_back.until_applied(file.object, setattr_)
        else:
            result = await setattr_()
        if result.status is nfsstat3.NFS3_OK:
            if was_outdated:
                file.local.name = ContentName.of(version)
        elif file.local.fd is not None and not file.removed and file.local.name != old_name:
            # The replicas have refused the new version, so take it out of the content file's name again.
            file.local.name = old_name
            with suppress(OSError):  # The next open then commits the file again.
                self._store.rename(file.object, file.local.fd, old_name)
        return result

    def _raise_version(self, file: OpenFile, committed: int, *, empties: bool = False, synced: bool = False) -> int:
        """Return a version for the next commit, after putting it into the content file's name."""
        local = file.local
        if local.named == file.changes and not empties:  # A sync has just named this state of the file.
            return local.name.version
        version = self._store.cuts.run.next_version(local.name.version, committed, synced=synced)
        if local.fd is not None and not (file.removed or file.is_outdated):
            # The base must be a version that the replicas have confirmed, which a queued one is not.
            is_queued = run_of(committed) == run_of(version) and self._files.write_back.is_unsent(file.object)
            name = ContentName(min(local.name.base, committed) if is_queued else committed, version)
            # A full disk must not prevent the emptying of a file, which is valid under any older name.
            with suppress(OSError) if empties else nullcontext():
                self._store.rename(file.object, local.fd, name)
            local.name = name
            local.named = file.changes
        return version

    async def sync(self, file: OpenFile) -> None:
        """Sync the content file under the name of its next commit, and record how many bytes are safe."""
        fd = file.local.fd
        ctime = file.known.ctime
        if fd is None or file.removed:
            return
        size = size_of(fd)
        try:
            if file.dirty:  # The name must be on the disk before the replicas are sent a synced version.
                self._raise_version(file, file.known.generation, synced=True)
            named = file.local.named
            file.local.named = None
            await self._syncing.sync(file.object, fd)
            self._errors.require_saved(file.object)
            file.local.named = named
        except OSError as error:
            name_contents(error, file)
            if self.on_lost_writes is not None:  # NFS clients then resend their writes.
                self.on_lost_writes()
                self._errors.clear_part(file.object, LocalLoss.ON_DISK)
            raise
        # Record the synced size only if the file did not change in the sync.
        if (file.local.fd, file.known.ctime) == (fd, ctime):
            stamp(fd, file.object, SyncStamp(min(size, size_of(fd)), ctime))

    async def sync_before_growing(self, file: OpenFile) -> None:
        """On an NFS server, sync before committing a size that was raised by truncate(2) or left by a crash."""
        if self.on_lost_writes is not None:
            await self.sync(file)

    async def resize(self, file: OpenFile, new: sattr3, who: Credentials, granted: bool, guard: int | None) -> None:
        """Resize the file.  Grow the content file before the SETATTR and shrink it after, so a refusal loses no data.

        If the mount is killed in between, a mode bit on the content file (the truncation mark) makes the next open
        finish the truncation.
        """
        size = new.size or 0
        if size > 0:
            self._files.require_here(file, to_change=True)
            await self.load(file, new_size=size)
            _require_current(file)
        async with file.lock:
            if not self._files.is_here(file.known):
                file.lose_contents()
                self._store.discard(file.object)  # Any content file here predates the other client's takeover.
            if size == 0 and not file.local.loaded and self._has_outdated_contents(file):
                # The old bytes must be neither committed nor opened, even if the truncation is refused.
                await self._send_size(file, new, who, 0, granted, guard)
                file.lose_contents()
                self._store.discard(file.object)
                return

            # Prepare the content file.  One that does not exist need not be created just to be emptied.
            if size == 0 and file.local.loaded and file.local.fd is None:
                fd = None
                old_size = 0
            else:
                fd = self._descriptor(file, new_size=size)
                old_size = end_of(fd)
            if size < old_size:
                await self._commit_before_shrinking(file, old_size)
                fd = file.local.fd
            changes = file.changes
            if fd is not None and size > old_size:
                os.ftruncate(fd, size)

            # Send the new size, and only then shorten the content file.
            with _truncating(file):
                # The truncation mark lets recovery discard the tail, so the tail must have no uncommitted bytes.
                is_committed = not (file.dirty or file.local.has_dirty_mark or file.removed)
                if fd is not None and size < old_size <= file.known.size and is_committed:
                    mark_truncation(fd)
                    file.local.has_truncation_mark = True
                if file.removed:
                    # Mark the content file dirty, because the file's removal may still be queued, and could be lost.
                    if fd is not None and size < old_size:
                        mark(fd)
                        file.local.has_dirty_mark = True
                        file.local.has_truncation_mark = False
                    file.note_change(who, self._files.now_ns())
                else:
                    await self._send_size(file, new, who, old_size, granted, guard)
                # There is no descriptor if the contents are on another client's disk.
                if file.local.fd is not None and size < old_size:
                    await self._shorten(file, file.local.fd, size, who)

            # An emptied file may still have its old name, if the disk was too full for the rename.
            if size == 0 and file.local.fd is not None and not file.removed:
                with suppress(OSError):  # The next commit renames it.
                    self._store.rename(file.object, file.local.fd, file.local.name)
            file.settle(changes)
            if 0 < size < old_size:  # Sync, because after a power cut a lost truncation would look like a lost rewrite.
                with suppress(OSError):  # The truncation has succeeded, and the next fsync reports the error.
                    await self.sync(file)

    def _has_outdated_contents(self, file: OpenFile) -> bool:
        """Return whether the folder has old bytes of a file that is not loaded."""
        fd = self._store.open(file.object, file.known)
        if fd is None:
            return False
        try:
            return self._store.is_outdated(file.known, os.fstat(fd))
        finally:
            os.close(fd)

    async def _commit_before_shrinking(self, file: OpenFile, size: int) -> None:
        """Commit pending writes before shrinking, since recovery could not tell them from the truncated tail."""
        seems_clean = not (file.dirty or file.removed or file.local.has_truncation_mark)
        if seems_clean and (file.local.has_dirty_mark or size > file.known.size):
            file.note_change(file.owner, self._files.now_ns())
        if file.dirty:
            await self.sync_before_growing(file)
        with suppress(StatusError, OSError):  # The truncation may still succeed, and it supersedes those writes.
            await self._send_changes(file)

    async def _shorten(self, file: OpenFile, fd: int, size: int, who: Credentials) -> None:
        """Truncate the content file to the size just committed.  If that fails, mark the file dirty and raise."""
        try:
            if size_of(fd) > size:  # Processing the SETATTR reply may already have truncated it.
                await self._store.freeing.now(shorten, fd, file.object, size, file.known.ctime)
        except OSError:
            file.note_change(who, self._files.now_ns())
            raise
        if not file.removed:
            self._syncing.changed(file.object, fd)
        self._syncing.ends.pop(file.object, None)
        if size == 0:
            file.local.rewritten = True
            self._errors.clear_part(file.object, LocalLoss.ON_DISK)

    async def _send_size(
        self, file: OpenFile, new: sattr3, who: Credentials, old_size: int, granted: bool, guard: int | None
    ) -> None:
        """Send the SETATTR for a resize.  If it is refused, restore the content file to ``old_size``."""
        if (new.size or 0) > file.known.size:
            await self.sync_before_growing(file)
        new = new._replace(store=self._store.identity)
        try:
            if granted:
                await self._send_granted(file, new, who)
            else:
                await self.send(file, new, who, guard)
        except StatusError:
            if file.local.fd is not None and end_of(file.local.fd) > old_size:
                os.ftruncate(file.local.fd, old_size)
            if file.local.fd is not None and file.local.has_truncation_mark:
                unmark(file.local.fd)
                file.local.has_truncation_mark = False
            raise


@contextmanager
def _truncating(file: OpenFile) -> Iterator[None]:
    """Keep the SETATTR reply from truncating the content file in the request loop; the caller does it in a thread.

    This has no effect while the outcome of an earlier truncation is unknown.
    """
    file.local.is_truncating = not file.local.has_truncation_mark
    file.local.is_truncation_due = False
    try:
        yield
    finally:
        file.local.is_truncating = False
        if file.local.is_truncation_due:  # The request may have been aborted before it truncated the content file.
            file.catch_up()


def _allocate(fd: int, mode: int, offset: int, length: int) -> None:
    try:
        libc.fallocate(fd, mode, offset, length)
    except OSError as error:
        if error.errno == errno.EOPNOTSUPP:
            raise StatusError(nfsstat3.NFS3ERR_NOTSUPP) from None
        raise


def _require_whole(file: OpenFile, fd: int | None, state: ContentState, new_size: int | None) -> None:
    """Close a damaged or outdated content file and raise NFS3ERR_IO, unless a truncation to ``new_size`` accepts it."""
    if fd is not None and state is ContentState.OUTDATED and new_size != size_of(fd):
        size = size_of(fd)
        os.close(fd)
        log.error(
            "contents of object %x are outdated: the file has changed since this folder was copied; "
            "use the newer folder, or accept the old bytes: truncate -s %d FILE",
            file.object,
            size,
        )
        raise StatusError(nfsstat3.NFS3ERR_IO)
    if state is not ContentState.DAMAGED or (new_size is not None and new_size <= size_of(fd)):
        return
    if fd is None:
        log.error(
            "contents of object %x (%d bytes) are missing from the contents folder: restore or truncate them",
            file.object,
            file.known.size,
        )
    else:
        size = size_of(fd)
        os.close(fd)
        log.error(
            "contents of object %x have %d bytes and had %d: the disk has lost the rest, or the folder is an old copy; "
            "restore them, or keep what there is: truncate -s %d FILE",
            file.object,
            size,
            file.known.size,
            size,
        )
    raise StatusError(nfsstat3.NFS3ERR_IO)


def _require_current(file: OpenFile) -> None:
    """Raise NFS3ERR_IO if the file has been changed through another copy of the folder while it was open here."""
    if file.known.generation != file.local.name.version and file.is_outdated:
        log.error("object %x has been changed through another copy of this contents folder: use only one", file.object)
        raise StatusError(nfsstat3.NFS3ERR_IO)


def _empties(new: sattr3) -> bool:
    """Return whether a SETATTR is a truncation to zero, as opposed to the commit of an empty file."""
    return new.size == 0 and not new.wrote


def _shows_in_size(file: OpenFile, offset: int) -> bool:
    """Return whether a write at ``offset`` would be detectable after a crash from the file's size alone.

    It would if it starts at or beyond the committed size, no SETATTR with a size is in doubt, and no truncation is
    pending.
    """
    return not file.local.commit_in_doubt and not file.local.has_truncation_mark and offset >= file.known.size


def name_contents(error: OSError, file: OpenFile) -> None:
    """Set the error's filename to identify the object, so that the log shows which file was affected."""
    error.filename = f"contents of object {file.object:x}"
