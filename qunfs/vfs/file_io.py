"""Everything that touches contents, and the close-to-open rule.

Opening a file asks for its attributes.  Writes go to the contents at once and make the file *dirty*; flush, fsync and
release then tell the attribute object in one SETATTR, and whatever changes meanwhile stays dirty for the next.

The store that wrote first owns the contents.  Elsewhere the file can be looked at but not read or written (EREMOTE),
until somebody truncates it to zero and so takes it over.
"""

import contextlib
import errno
import logging
import mmap
import os
import uuid
from collections.abc import Callable, Iterator
from functools import partial

import pyfuse3
import trio

from qunfs.fuse_client.errors import GONE, StatusError
from qunfs.fuse_client.mapped import leaves_time
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3, sattr3
from qunfs.protocol.model.errors import OperationRefused, QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.contents import (
    ContentStore,
    is_cut,
    is_marked,
    is_writable,
    mark,
    mark_cut,
    read_all,
    unmark,
    write_all,
)
from qunfs.vfs.files import Files, Handle, OpenFile, may_write, mode_once_written

log = logging.getLogger(__name__)


class FileIO:
    """Opens, reads, writes, truncates and reports files."""

    def __init__(
        self,
        service: MetadataService,
        contents: ContentStore,
        files: Files,
        void: Callable[[int], None],
        *,
        revalidate: bool = True,
    ) -> None:
        """``void`` is called with an object when an open finds attributes that the kernel cannot know of.

        ``revalidate``: whether every open asks the service even when fresh attributes are cached.
        """
        self._service = service
        self._contents = contents
        self._files = files
        self._void = void
        self._revalidate = revalidate
        self.on_lost_writes: Callable[[], None] | None = None
        """If set, contents are synced before the replicas hear of a greater size, and this is called if that fails."""

    # --- opening and closing ----------------------------------------------------------------------------------------

    async def open(
        self,
        obj: int,
        flags: int,
        credentials: Credentials,
        looked_up: bool = False,
        permit: Callable[[fattr3], None] | None = None,
    ) -> Handle:
        """Open a file: see its attributes as they are now, check that the contents are here, truncate if asked.

        ``looked_up``: this very open has just looked the name up, and the attributes that came with it will do.
        ``permit`` checks the attributes where no kernel has, and raises an error to refuse.
        """
        file = self._files.pin(obj)
        try:
            await self._refresh(file, credentials, looked_up)
            writing = flags & os.O_ACCMODE != os.O_RDONLY
            if permit is not None:
                permit(file.known)
            elif writing and not may_write(file.known, credentials):  # the kernel went by older attributes
                raise StatusError(nfsstat3.NFS3ERR_ACCES)
            if flags & os.O_TRUNC:
                await self.resize(file, sattr3(size=0), credentials)
            else:
                if writing and not self._is_here(file):
                    await self._take_over_if_empty(file, credentials)
                self._require_here(file)
                if not file.loaded or file.mending:
                    await self._load_to_open(file, flags)
            if flags & os.O_APPEND and file.object in self._files.longer:
                # The kernel would append at the end that it knows: ESTALE makes it look again, and open again.
                raise pyfuse3.FUSEError(errno.ESTALE)
        except BaseException:
            self._files.unpin(file)
            raise
        file.handles += 1  # and stays pinned
        return Handle(
            file,
            credentials,
            keeps_atime=bool(flags & os.O_NOATIME),
            appends=bool(flags & os.O_APPEND),
            can_map=flags & os.O_ACCMODE == os.O_RDWR,
        )

    async def _load_to_open(self, file: OpenFile, flags: int) -> None:
        """Look for the contents; truncate(1) opens damaged ones as well, and only writes and reads fail then."""
        try:
            await self._load(file)
        except pyfuse3.FUSEError:
            if flags & (os.O_ACCMODE | os.O_APPEND) != os.O_WRONLY:
                raise

    async def _take_over_if_empty(self, file: OpenFile, credentials: Credentials) -> None:
        """Own a file from now on that has nothing in another store; nothing of what is written there is to be lost."""
        while file.known.size == 0 and not self._is_here(file) and not file.removed:
            try:
                await self.resize(file, sattr3(size=0), credentials, guard=file.known.ctime)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:
                    raise
                await self._fetch(file, credentials)

    def opened_new(self, attributes: fattr3, credentials: Credentials, flags: int = 0) -> Handle:
        """A handle of a file that was created this moment: nothing to ask, nothing to learn, nothing to look for."""
        file = self._files.pin(attributes.fileid)
        file.handles += 1
        file.loaded = True
        if file.attributes is None:
            file.attributes = attributes
        return Handle(file, credentials, appends=bool(flags & os.O_APPEND), can_map=flags & os.O_ACCMODE == os.O_RDWR)

    async def release(self, handle: Handle) -> None:
        """The last descriptor of a handle was closed."""
        file = handle.file
        try:
            if file.dirty:
                await self.flush(file)
        finally:
            self.abandon(handle)

    def abandon(self, handle: Handle) -> None:
        """End a handle without reporting anything."""
        handle.file.handles -= 1
        self._files.unpin(handle.file)

    async def know(self, file: OpenFile, credentials: Credentials) -> None:
        """Have attributes of a file, not older than the attribute time-out."""
        cached = self._files.cached(file.object)
        if cached is not None:
            self._files.learn(*cached)
        else:
            await self._fetch(file, credentials)

    async def _refresh(self, file: OpenFile, credentials: Credentials, looked_up: bool) -> None:
        """Have attributes that are as new as an open needs them.

        Cached ones will do, if allowed, when the contents are here: elsewhere they change without a word to this mount.
        """
        believe = looked_up or not self._revalidate
        cached = self._files.cached(file.object) if believe else None
        if cached is not None and cached[0].store == self._contents.identity:
            self._files.learn(*cached)
        else:
            await self._fetch(file, credentials)

    async def _fetch(self, file: OpenFile, credentials: Credentials) -> None:
        if file.removed:
            return
        asked = self._files.cache.now()
        result = await self._service.getattr(credentials, file.object)
        if not file.removed:  # by this mount, meanwhile
            self._files.check_itself(result.status, file.object)
            cached = self._files.cache.fresh(file.object)
            self._files.learn(result.obj_attributes, asked)
            if cached is not None and cached[0].ctime != file.known.ctime:
                self._void(file.object)

    async def _load(self, file: OpenFile, kept: int | None = None) -> None:
        """Look for the contents; if a crash left them ahead of the attribute object, tell it now.

        ``kept``: how much of them is wanted, if somebody is about to cut off the rest.
        """
        if file.loaded and not file.mending:
            return
        async with file.lock:
            if file.loaded:
                return
            fd = self._open_contents(file) if self._is_here(file) else None
            self._require_whole(file, fd, kept)
            file.fd = fd
            file.loaded = True
            if fd is not None:
                status = os.fstat(fd)
                file.marked, file.cut = is_marked(status), is_cut(status)
                file.reads_only = not is_writable(fd)
                await self._mend(file, status)

    def _require_whole(self, file: OpenFile, fd: int | None, kept: int | None) -> None:
        """Refuse contents with EIO that are missing, or shorter than they were: a mount only ever leaves longer ones.

        ``kept``: as for :meth:`_load`.
        """
        size = file.known.size
        wanted = size if kept is None else min(size, kept)
        if fd is None:
            if wanted == 0:
                return
            log.error(
                "contents of object %x (%d bytes) are missing from the contents folder: restore or truncate them",
                file.object,
                size,
            )
            raise pyfuse3.FUSEError(errno.EIO)
        status = os.fstat(fd)
        if is_marked(status) or status.st_size >= wanted:
            return
        os.close(fd)
        log.error(
            "contents of object %x have %d bytes and had %d: the disk has lost the rest, most likely in a power cut; "
            "restore them, or keep what there is: truncate -s %d FILE",
            file.object,
            status.st_size,
            size,
            status.st_size,
        )
        raise pyfuse3.FUSEError(errno.EIO)

    def _open_contents(self, file: OpenFile) -> int | None:
        """A descriptor of the contents, without an end that a mount had not cut off yet when it was killed."""
        fd = self._contents.open(file.object)
        if fd is None:
            return None
        try:
            status = os.fstat(fd)
            if is_cut(status) and is_writable(fd):
                if status.st_size > file.known.size:
                    log.warning("object %x: a mount ended before it had truncated the contents; doing it", file.object)
                    os.ftruncate(fd, file.known.size)
                unmark(fd)
        except BaseException:
            os.close(fd)
            raise
        return fd

    async def _mend(self, file: OpenFile, status: os.stat_result) -> None:
        if file.cut or (not file.marked and status.st_size == file.known.size):
            return
        log.warning("object %x: a mount ended before it had recorded its last write; recording it", file.object)
        owner = Credentials(file.known.uid, file.known.gid)
        file.note_change(owner, max(status.st_mtime_ns, file.known.mtime))
        file.mending, file.mended_from = True, file.known.size
        try:
            await self.before_telling(file)
            await self._report(file)
            self._files.longer.add(file.object)
        except (StatusError, OperationRefused) as error:  # the file stays dirty, and this mount shows what it has
            log.warning("object %x: recording its last write failed with %s", file.object, error)
        finally:
            file.mending = False
        self._void(file.object)

    # --- contents ---------------------------------------------------------------------------------------------------

    def _is_here(self, file: OpenFile) -> bool:
        return self._files.is_here(file.known)

    def _require_here(self, file: OpenFile, *, to_change: bool = False) -> None:
        """Refuse with EREMOTE to use contents of another store; empty ones can be read everywhere."""
        if self._is_here(file) or (file.known.size == 0 and not to_change):
            return
        log.warning(  # the same for all files there, so that a look at a whole tree gives one line
            "contents of a file are in store %s and this mount's is %s: use it there, or truncate it to zero here",
            uuid.UUID(bytes=file.known.store),
            uuid.UUID(bytes=self._contents.identity),
        )
        raise pyfuse3.FUSEError(errno.EREMOTE)

    def _descriptor(self, file: OpenFile, kept: int | None = None) -> int:
        """The descriptor of the contents, made if there are none, with which they can be changed.

        ``kept``: as for :meth:`_load`.
        """
        if file.reads_only or (file.fd is None and not file.loaded):
            self._open_to_change(file, kept)
        if file.fd is None:
            file.fd = self._contents.create(file.object)
            if file.removed:
                self._files.detach(file.object)
        file.loaded = True
        return file.fd

    def _open_to_change(self, file: OpenFile, kept: int | None) -> None:
        """Open the contents, if there are any; EROFS if they still can only be read."""
        fd = self._open_contents(file)
        if (fd is None and file.reads_only) or (fd is not None and not is_writable(fd)):
            if fd is not None:
                os.close(fd)
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        if not file.loaded:
            self._require_whole(file, fd, kept)
        file.drop_descriptor()
        file.fd, file.reads_only, file.cut = fd, False, False
        file.marked = fd is not None and is_marked(os.fstat(fd))

    def read(self, handle: Handle, offset: int, size: int) -> bytes:
        """Contents from an offset; short only at the end of the file."""
        file = handle.file
        self._require_here(file)
        if file.fd is None or not self._is_here(file):
            return b""
        with _about(file):
            data = read_all(file.fd, size, offset)
        if not handle.keeps_atime:
            self._files.accessed(file.known)
        return data

    async def fetch_and_read(self, handle: Handle, offset: int, size: int) -> bytes:
        """The same for callers that can wait, as contents that are not local need it."""
        return self.read(handle, offset, size)

    async def make_room(self, file: OpenFile) -> None:
        """For a subclass that holds writes in memory: another one is about to come."""

    def write(self, handle: Handle, offset: int, data: bytes) -> int:
        """Change contents; the attribute object hears of it at flush, fsync or release."""
        file = handle.file
        self._require_here(file, to_change=True)
        with _about(file):
            fd = self._descriptor(file)
            if handle.appends:
                offset = self._end(file, fd, offset)
            if leaves_time(file, handle.credentials, fd, offset, len(data)):
                write_all(fd, data, offset)
                return len(data)
            if not (file.marked or file.removed or file.told_by_size(offset)):
                mark(fd)
                file.marked, file.cut = True, False
            try:
                write_all(fd, data, offset)
            finally:
                file.note_change(handle.credentials, self._files.now_ns())
        return len(data)

    def _end(self, file: OpenFile, fd: int, offset: int) -> int:
        """Where to append what the kernel takes for the end, going by a size that has changed without it.

        Otherwise, below the end, these are pages of a mapping, which it writes back by any descriptor.
        """
        end = os.fstat(fd).st_size
        grown = file.mended_from is not None and file.mended_from <= offset and offset % mmap.PAGESIZE
        if offset <= end and not grown:
            return offset
        self._void(file.object)
        return end

    # --- telling the attribute object -------------------------------------------------------------------------------

    async def before_telling(self, file: OpenFile) -> None:
        """A size is about to be told that was raised by a truncation, or left by a killed process."""
        if self.on_lost_writes is None or file.fd is None:
            return
        try:
            await trio.to_thread.run_sync(os.fsync, file.fd)
        except OSError:
            self.on_lost_writes()
            raise

    async def fsync(self, handle: Handle) -> None:
        """Make contents durable, then tell the attribute object."""
        file = handle.file
        if file.fd is not None and not file.removed:
            await trio.to_thread.run_sync(os.fsync, file.fd)
        await self.flush(file)

    async def sync(self, file: OpenFile) -> None:
        """The same for writers who take the lock: then no size is told that the disk does not have yet."""
        async with file.lock:
            if file.fd is not None and not file.removed:
                await trio.to_thread.run_sync(os.fsync, file.fd)
            await self._report(file)

    async def flush(self, file: OpenFile) -> None:
        """Tell the attribute object what changed, if anything did."""
        if not file.dirty or file.removed:
            return
        async with file.lock:
            await self._report(file)

    async def _report(self, file: OpenFile) -> None:
        if file.dirty and not file.removed:
            changes = file.changes
            await self._send_granted(file, self._changes_of(file)._replace(when=file.mtime), file.writer)
            self._settle(file, changes)

    def _changes_of(self, file: OpenFile) -> sattr3:
        return sattr3(
            size=file.size,
            mtime=file.mtime,
            atime=self._files.atime(file.object),
            wrote=True,
            store=self._contents.identity,
            generation=file.known.generation,
        )

    async def _send(self, file: OpenFile, new: sattr3, credentials: Credentials, guard: int | None = None) -> None:
        """SETATTR; raises StatusError.  The lock is held."""
        asked = self._files.cache.now()
        file.telling = True
        setattr_ = partial(self._service.setattr, credentials, file.object, new, guard)
        shrinks = new.size is not None and new.size < file.known.size  # contents are cut next, which cannot be undone
        result = await (self._files.gathering.for_good(file.object, setattr_) if shrinks else setattr_())
        if result.status in GONE and file.handles:  # removed elsewhere: what is open here lives on
            self._files.removed_elsewhere(file)
            return
        if result.status == nfsstat3.NFS3ERR_REMOTE and file.dirty:
            log.error("object %x: another store took its contents over; what was written here is lost", file.object)
        self._files.learn(result.obj_wcc.after, asked)
        self._files.check(result.status, file.object)
        file.telling = file.known.size != new.size

    async def _send_granted(self, file: OpenFile, new: sattr3, credentials: Credentials) -> None:
        """SETATTR of what an open for writing has permitted, for good: mode and owner may forbid it by now.

        Then it goes in the name of the owner, who may write in any case (RFC 1813, section 4.4).  What a report is
        stamped with is the last write's time, and so ctime what this mount has shown since: programs take a file whose
        ctime moves after they have closed it for changed by somebody else.
        """
        try:
            await self._send(file, new, credentials)
            return
        except StatusError as error:
            if error.status is not nfsstat3.NFS3ERR_ACCES:
                raise
        await self._fetch(file, credentials)  # the owner and the mode of now
        owner = Credentials(file.known.uid, file.known.gid)
        mode = mode_once_written(file.known, credentials)
        if owner.uid == 0 and mode != file.known.mode:
            new = new._replace(mode=mode)
        try:
            await self._send(file, new, owner)
        except OperationRefused:  # this client may not act for the owner
            raise StatusError(nfsstat3.NFS3ERR_ACCES) from None

    def _settle(self, file: OpenFile, changes: int) -> None:
        """The attribute object knows all changes up to number ``changes``."""
        if file.changes == changes and not file.removed:
            file.dirty = False
            if (file.marked or file.cut) and file.fd is not None:
                with contextlib.suppress(OSError):  # the disk is read-only: the next open tells it once more
                    unmark(file.fd)
                    file.marked = file.cut = False

    async def resize(
        self,
        file: OpenFile,
        new: sattr3,
        credentials: Credentials,
        *,
        granted: bool = False,
        guard: int | None = None,
    ) -> None:
        """SETATTR with a size, which also supersedes unreported changes.

        ``granted``: by an open for writing; ``guard``: the ctime that the file must still have, or this is NOT_SYNC.

        Contents grow before the attribute object knows and shrink after: a refusal must lose nothing.  If the mount is
        killed in between, the note of the cut has the next open cut them; without it, since there were unreported
        changes as well, the next open records all of them.
        """
        size = new.size or 0
        if size > 0:
            self._require_here(file, to_change=True)
            await self._load(file, kept=size)
        async with file.lock:
            if not self._is_here(file):
                file.lose_contents()
                self._contents.discard(file.object)  # of an older generation
            if size == 0 and file.loaded and file.fd is None:
                fd, before = None, 0
            else:
                fd = self._descriptor(file, kept=size)
                before = os.fstat(fd).st_size
            changes = file.changes
            if fd is not None and size > before:
                os.ftruncate(fd, size)
            if fd is not None and size < before == file.known.size and not (file.dirty or file.marked or file.removed):
                mark_cut(fd)
                file.cut = True
            if file.removed:
                if fd is not None and size < before:  # a gathered removal may yet be lost
                    mark(fd)
                    file.marked, file.cut = True, False
                file.note_change(credentials, self._files.now_ns())
            else:
                await self._send_size(file, new, credentials, before, granted, guard)
            if file.fd is not None and size < before:  # it is closed if the file was removed and is another store's
                self._cut(file, file.fd, size, credentials)
            self._settle(file, changes)

    def _cut(self, file: OpenFile, fd: int, size: int, credentials: Credentials) -> None:
        """Have contents as long as the attribute object says by now; if they cannot be, it must hear of it."""
        try:
            os.ftruncate(fd, size)
        except OSError:
            file.note_change(credentials, self._files.now_ns())
            raise

    async def _send_size(
        self, file: OpenFile, new: sattr3, credentials: Credentials, before: int, granted: bool, guard: int | None
    ) -> None:
        if (new.size or 0) > file.known.size:
            await self.before_telling(file)
        generation = file.known.generation if new.size else None
        new = new._replace(store=self._contents.identity, generation=generation)
        try:
            if granted:
                await self._send_granted(file, new, credentials)
            else:
                await self._send(file, new, credentials, guard)
        except StatusError:
            if file.fd is not None and os.fstat(file.fd).st_size > before:
                os.ftruncate(file.fd, before)
            if file.fd is not None and file.cut:
                unmark(file.fd)
                file.cut = False
            raise

    async def set_with_changes(self, file: OpenFile, new: sattr3, credentials: Credentials) -> bool:
        """SETATTR without a size, together with unreported changes; False when it must go by itself.

        Otherwise the SETATTR of the next flush would overwrite times, or clear set-id bits, that were set after the
        write.  Changes that somebody else made go first.  Those that can go nowhere are the writer's concern.
        """
        async with file.lock:
            try:
                return await self._set_with_changes(file, new, credentials)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_REMOTE:
                    raise
                return False

    async def _set_with_changes(self, file: OpenFile, new: sattr3, credentials: Credentials) -> bool:
        if not file.dirty or file.removed:
            return False
        if file.writer != credentials:
            await self._report(file)
            return False
        changes, count = self._changes_of(file), file.changes
        merged = changes._replace(
            mode=new.mode,
            uid=new.uid,
            gid=new.gid,
            atime=changes.atime if new.atime is None else new.atime,
            mtime=changes.mtime if new.mtime is None else new.mtime,
        )
        await self._send(file, merged, credentials)
        self._settle(file, count)
        return not file.removed

    async def close(self) -> None:
        """Report what is still dirty, as far as the service answers."""
        for file in self._files.all():
            try:
                await self.flush(file)
            except (StatusError, OSError, QunfsError) as error:
                later = "; the next open does it" if file.draft is None else ""
                log.warning("object %x: its last write is not recorded (%s)%s", file.object, error, later)


@contextlib.contextmanager
def _about(file: OpenFile) -> Iterator[None]:
    """Have errors, the disk's most likely, say in the log whose contents these are."""
    try:
        yield
    except OSError as error:
        error.filename = f"contents of object {file.object:x}"
        raise
