"""The contents folder, which stores each object's data as one *content file* on the client's own disk.

::

    FOLDER/store           the store's UUID; also locked to keep a second mount out
    FOLDER/cluster.id      the cluster that owns the folder: see store_ownership.py
    FOLDER/power.json      the record of power cuts: see power_cuts.py
    FOLDER/outdated.json   in a copy, the files that an earlier release has found to be outdated
    FOLDER/runs            the ids of its mounts, in order: see content_versions.py
    FOLDER/unsaved         replicated files with writes only in memory: see write_errors.py
    FOLDER/data/XX/ID.B-V  the data of object ID, whose last two digits are XX: see content_versions.py for B and V
    FOLDER/spare/removed-N the data of a removed object that the kernel may still read, or that is not yet freed

A content file and its attributes (the *attribute object* on the replicas) are on different disks, so they can disagree
after a crash.  :func:`compare` decides which is right.  It uses the versions, and three pieces of metadata on the
content file:

* The sticky bit is the *dirty mark*.  It means that the file has uncommitted changes that its size does not reveal. It
  is set before the first such write and cleared after the SETATTR, so the next open detects a crash in between.
* The executable bit is the *truncation mark*.  It means that the file was fully committed and is
  about to be truncated.  The new size is sent to the replicas first.  After a crash, any bytes beyond the committed
  size are therefore left over from the truncation, and are not uncommitted writes.
* The *stamp* is an extended attribute, if the disk supports those.  It holds the number of bytes synced, and the ctime
  at the last sync or truncation.  A power cut cannot explain a shorter file, and an older ctime on the replicas means
  that they have lost updates.

A content file never serves a second object.  btrfs can save a file's new name without the truncation before it, so a
power cut would expose one object's bytes in another.
"""

import contextlib
import errno
import fcntl
import logging
import os
import stat
import struct
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import Struct

from qunfs.base import lookups, records
from qunfs.base.paths import OwnerRights, chown_remedy, pinned, read_small
from qunfs.client.vfs.background_free import BackgroundFreer
from qunfs.client.vfs.content_index import ContentIndex
from qunfs.client.vfs.content_versions import NO_VERSION, ContentName, RunHistory, number_of
from qunfs.client.vfs.power_cuts import PowerCuts, forget_appends, true_size
from qunfs.client.vfs.rename_reserve import RenameReserve
from qunfs.client.vfs.sync_tracker import SyncTracker
from qunfs.nfs.types import fattr3
from qunfs.protocol.model.errors import LocalError

_log = logging.getLogger(__name__)

_PLAIN_MODE: Final = stat.S_IRUSR | stat.S_IWUSR
_MARKED_MODE: Final = _PLAIN_MODE | stat.S_ISVTX
_CUT_MODE: Final = _PLAIN_MODE | stat.S_IXUSR
_OPEN_FLAGS: Final = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
_READ_FLAGS: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW

_STAMP_NAME: Final = "user.sync"
_STAMP: Final = struct.Struct(">QQq")
"""Layout of the sync stamp xattr: the object id, then the :class:`SyncStamp`.

Earlier releases reused content files, so a stamp may be that of another object.
"""

_TIMESTAMP_SLACK_NS: Final = 10_000_000
"""Maximum amount by which a content file's mtime may be later than the time sent to the replicas for that write."""
_OUTDATED_BYTES_MAX: Final = 1 << 30
_UNLINKED_AT_ONCE_BYTES: Final = 64 * 1024
"""Size up to which dropping a file's cached pages costs less than waking the freeing thread."""


class FolderInUse(LocalError):
    """Another process holds the lock on the contents folder."""


class ContentStore:
    """The contents folder of one mount or NFS server.  Its methods raise OSError for file system errors."""

    def __init__(self, folder: Path, admit: Callable[[], None] = lambda: None) -> None:
        """Open and lock a folder, creating it on first use.  Raises LocalError if it is unusable or in use.

        ``admit`` is called with the lock held, before any file is changed, and may raise to reject the folder.
        """
        with contextlib.ExitStack() as stack:
            try:
                folder.mkdir(parents=True, exist_ok=True)
                self.pinned: Final = stack.enter_context(pinned(folder))
                """The path to use for all I/O until :meth:`close`, because the folder may be moved meanwhile."""
                self.as_owner: Final = _rights_to_create(self.pinned)
                """The context in which to create anything in the folder, so that its owner can use it."""
                with self.as_owner:
                    for name in ("data", "spare"):
                        (self.pinned / name).mkdir(mode=0o700, exist_ok=True)
                    self._lock_fd = os.open(self.pinned / "store", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _PLAIN_MODE)
            except OSError as error:
                remedy = ""
                if error.errno == errno.EACCES and os.geteuid():
                    remedy = f"; {chown_remedy(folder, os.geteuid())}"
                elif error.errno == errno.EROFS:
                    remedy = "; name another with --contents"
                raise LocalError(f"contents folder {folder} cannot be used: {error.strerror}{remedy}") from error
            stack.callback(os.close, self._lock_fd)
            self._take_lock(folder)
            admit()
            self.identity: Final = self._read_identity(folder)
            self.folder: Final = folder
            self._data = os.fspath(self.pinned / "data")
            self._spare = os.fspath(self.pinned / "spare")
            self._delete_leftovers()
            self._aside: dict[int, str] = {}
            """Map from each removed object whose content file was moved to ``spare/`` to its path there."""
            self._never_synced: set[int] = set()
            """The objects in ``_aside`` that were never synced, and so are unlikely to have disk blocks to free."""
            self._numbers = count()
            self.freeing: Final = BackgroundFreer()
            self._was_read_only = False
            self.record_location: Callable[[bytes], None] = lambda _: None
            """Called with the id of another contents folder (its store id), to log which client uses that folder."""
            self.cuts: Final = PowerCuts(self.pinned)
            self._outdated = _read_outdated(self.pinned / "outdated.json")
            self._history = RunHistory(self.pinned, self.cuts.run.id)
            self._reserve = stack.enter_context(contextlib.closing(RenameReserve(self.pinned)))
            self.index: Final = ContentIndex(self._data)
            self.syncing: Final = SyncTracker(self.pinned, self.index, self.cuts)
            stack.callback(self.syncing.close)
            self._descriptors = stack.pop_all()

    @contextlib.asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        """Run the background tasks that sync the folder and free removed files, for the duration of the block."""
        with suppress(OSError):  # If the replicas are later restored, the files of this run then count as outdated.
            self._history.add_present()
        self._reserve.fill()
        async with self.syncing.running():
            with self.freeing.running():
                yield

    def includes(self, name: ContentName, committed: int) -> bool:
        """Return whether the contents named ``name`` have the replicas' version ``committed``, or derive from it.

        Unlike ``ContentName.includes``, this also recognizes an old version on replicas that were restored from a
        backup.
        """
        return name.includes(committed) or self._history.leads_to(committed, name)

    def is_outdated(self, attributes: fattr3, contents: os.stat_result) -> bool:
        """Return whether a file has been changed through another copy of the folder, or through a later state of it.

        ``contents`` is the status of the content file.  A content file that lacks the replicas' version is outdated,
        unless a power cut explains why it lacks that version.
        """
        aside = self._aside.get(attributes.fileid)
        name = (aside and ContentName.parse(Path(aside).suffix)) or self.index.name(attributes.fileid)
        if not self.includes(name, attributes.generation):
            cuts = self.cuts.explaining(attributes.generation, contents)
            # If a power cut has undone the content file's rename, it has undone all later changes too.  So a later
            # ctime suggests that somebody has put an old file back.
            is_untouched = contents.st_ctime_ns <= attributes.ctime + _TIMESTAMP_SLACK_NS
            cuts = [span for span in cuts if is_untouched or span.is_unsynced(name.version)]
            # If writes are missing although the mount ended cleanly, the disk may have been set back to a snapshot.
            # In that case, only a content file that is too short is put down to the power cut.
            return not any(contents.st_size < attributes.size or not span.was_unmounted for span in cuts)
        # A file without a version is outdated only if outdated.json lists it, and it has not been written since.
        listed = None if name.version else self._outdated.get(attributes.fileid)
        return listed is not None and attributes.ctime > listed[0] and contents.st_mtime_ns <= listed[1]

    def rename(self, obj: int, fd: int, name: ContentName) -> None:
        """Put versions into the name of an object's open content file."""
        if self._reserve.with_space(partial(self.freeing.with_space, self.index.rename, obj, name)):
            self.syncing.changed(obj, fd)
            self.syncing.changed(self.index.directory(obj))

    def _take_lock(self, folder: Path) -> None:
        try:
            fcntl.flock(self._lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise FolderInUse(
                f"contents folder {folder} is in use by another mount, or by a detached one that programs still use: "
                "unmount it and end those programs, or use another client (--client) or another folder (--contents)"
            ) from error

    def _read_identity(self, folder: Path) -> bytes:
        """Return the store's UUID, generating and saving one on first use."""
        text = os.pread(self._lock_fd, 64, 0).strip()
        if not text:
            fresh = uuid.uuid4()
            os.pwrite(self._lock_fd, f"{fresh}\n".encode("ascii"), 0)
            os.fsync(self._lock_fd)
            return fresh.bytes
        try:
            return uuid.UUID(text.decode("ascii")).bytes
        except ValueError as error:
            raise LocalError(f"{folder / 'store'} does not hold a UUID: restore it, or use another folder") from error

    def _path(self, obj: int) -> str:
        return self._aside.get(obj) or self.index.path(obj)

    def open(self, obj: int, attributes: fattr3 | None = None) -> int | None:
        """Open an object's content file and return the descriptor, or None if the file does not exist.

        The replicas' ``attributes`` decide between several files.  On a read-only disk the descriptor is read-only (see
        :func:`is_writable`).
        """
        try:
            if attributes is not None:
                self.index.choose(obj, attributes.generation)
            return os.open(self._path(obj), _OPEN_FLAGS)
        except FileNotFoundError:
            return None
        except PermissionError as error:
            raise PermissionError(
                error.errno, f"{error.strerror}; {chown_remedy(self.pinned, os.geteuid())}"
            ) from error
        except OSError as error:
            if error.errno != errno.EROFS:
                raise
            self._was_read_only = True
            return os.open(self._path(obj), _READ_FLAGS)

    def reads_only(self, fd: int) -> bool:
        """Return whether a descriptor from :meth:`open` is read-only."""
        return self._was_read_only and not is_writable(fd)

    def has(self, obj: int) -> bool:
        """Return whether the object has a content file in this folder."""
        return obj in self._aside or self.index.has(obj)

    def used(self, obj: int) -> int | None:
        """Return the disk usage of an object's content file in bytes, or None if lstat(2) fails."""
        try:
            return os.lstat(self._path(obj)).st_blocks * 512
        except OSError:
            return None

    def create(self, obj: int, name: ContentName = NO_VERSION) -> int:
        """Open an object's content file, creating it under ``name`` if necessary."""
        self.syncing.changed(self.index.directory(obj))
        return self.freeing.with_space(self._create, obj, name)

    def _create(self, obj: int, name: ContentName) -> int:
        with self.as_owner:
            if obj in self._aside:
                return os.open(self._aside[obj], _OPEN_FLAGS | os.O_CREAT, _PLAIN_MODE)
            try:
                return self.index.create(obj, name, _OPEN_FLAGS, _PLAIN_MODE)
            except FileNotFoundError:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(self.index.directory(obj), mode=0o700)
                self.syncing.changed(self._data)
                return self.index.create(obj, name, _OPEN_FLAGS, _PLAIN_MODE)

    async def sync(self, obj: int) -> None:
        """Sync the content file of an object that is not open, and record the synced size in its stamp xattr."""
        fd = self.open(obj)
        if fd is None:
            return
        try:
            await self.syncing.sync(obj, fd)
            if not self.syncing.is_unsynced(obj):
                stamp(fd, obj, read_stamp(fd, obj)._replace(synced=os.fstat(fd).st_size))
        finally:
            os.close(fd)

    def set_aside(self, obj: int) -> None:
        """Move a removed object's content file to ``spare/`` until it is discarded or detached, or the next start."""
        is_never_synced = self.syncing.ends.get(obj) == 0
        self.syncing.removed(obj)
        if obj not in self._aside:
            with contextlib.suppress(OSError):  # The file does not exist, or else stays in data/.
                aside = f"{self._spare}/removed-{next(self._numbers)}{self.index.name(obj).suffix}"
                os.rename(self._path(obj), aside)
                self._aside[obj] = aside
                if is_never_synced:
                    self._never_synced.add(obj)
                self.index.forget(obj)

    def discard(self, obj: int) -> None:
        """Delete an object's contents.  If that may wait for the disk, leave the unlinking to the freeing thread."""
        self.set_aside(obj)
        if obj not in self._aside:
            self.detach(obj)
            return
        path = self._aside.pop(obj)
        if obj in self._never_synced:
            self._never_synced.remove(obj)
            with suppress(OSError):  # The thread tries again, and logs the error.
                if os.lstat(path).st_size <= _UNLINKED_AT_ONCE_BYTES:
                    os.unlink(path)
                    return
        self.freeing.later(_unlink, path)

    def detach(self, obj: int) -> None:
        """Unlink an object's content file.  Open descriptors stay valid, and closing the last one frees the blocks."""
        path = self._aside.pop(obj, self._path(obj))
        self._never_synced.discard(obj)
        self.syncing.removed(obj)
        with contextlib.ExitStack() as afterwards:
            with contextlib.suppress(OSError):  # The file does not exist, or descriptors have run out.
                afterwards.callback(self.freeing.later, os.close, os.open(path, os.O_PATH | os.O_CLOEXEC))
            _unlink(path)
        self.index.forget(obj)

    def _delete_leftovers(self) -> None:
        """Delete the files that an earlier mount has left in ``spare/``."""
        for name in os.listdir(self._spare):
            with contextlib.suppress(OSError):  # It is ignored, and a removed file may replace it.
                os.unlink(f"{self._spare}/{name}")

    def statvfs(self) -> os.statvfs_result:
        """Return the capacity and free space of the file system that holds the folder."""
        return os.statvfs(self._data)

    def close(self) -> None:
        """Release the folder's lock, so that another mount can use it."""
        self._descriptors.close()


class _Outdated(Struct):
    files: list[tuple[int, int, int]]


def _read_outdated(path: Path) -> dict[int, tuple[int, int]]:
    """Map each file in ``outdated.json`` to the last ctime at which it was current, and its content file's mtime."""
    try:
        files = records.load(_Outdated, read_small(path, _OUTDATED_BYTES_MAX)).files
        return {obj: (ctime, mtime) for obj, ctime, mtime in files}
    except FileNotFoundError:
        return {}
    except (OSError, records.BadRecord) as error:
        raise LocalError(
            f"{path.resolve()} cannot be read ({error}): repair it, or remove it to trust all contents"
        ) from error


def _rights_to_create(folder: Path) -> contextlib.AbstractContextManager[None]:
    """Return a context in which files are created with the rights of the folder's owner.

    If earlier releases have left parts of a user's folder owned by root, warn and return a context that does nothing:
    root needs its own rights in those parts.  Root does not change their owner, because the user can rename files.
    """
    uid = folder.stat().st_uid
    if uid == 0:
        return OwnerRights(folder)
    for path in (folder / "store", folder / "data", folder / "spare", *lookups.glob(folder, "data/??")):
        with suppress(OSError):
            if not lookups.is_symlink(path) and path.stat().st_uid == 0:
                _log.warning("%s belongs to root; %s", path.resolve(), chown_remedy(folder, uid))
                return contextlib.nullcontext()
    return OwnerRights(folder)


def _unlink(path: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def mark(fd: int) -> None:
    """Set the dirty mark (the sticky bit) before a change that the size may not reveal.  Clear the truncation mark."""
    os.fchmod(fd, _MARKED_MODE)


def mark_truncation(fd: int) -> None:
    """Set the truncation mark (the executable bit) on a fully committed content file that is about to be shortened."""
    os.fchmod(fd, _CUT_MODE)


def unmark(fd: int) -> None:
    """Clear the dirty and truncation marks, because the replicas' attributes now match the content file."""
    os.fchmod(fd, _PLAIN_MODE)


def is_marked(status: os.stat_result) -> bool:
    """Return whether a content file has the dirty mark, so it may hold uncommitted changes whatever its size."""
    return bool(status.st_mode & stat.S_ISVTX)


def has_truncation_mark(status: os.stat_result) -> bool:
    """Return whether a content file has the truncation mark, so bytes beyond the committed size are leftovers."""
    return bool(status.st_mode & stat.S_IXUSR)


class SyncStamp(NamedTuple):
    """The number of synced bytes and the ctime, as recorded at a content file's last sync or truncation."""

    synced: int = 0
    ctime: int = 0


def stamp(fd: int, obj: int, new: SyncStamp) -> None:
    """Write a content file's stamp xattr.  On failure remove the old one, as a missing stamp only weakens recovery."""
    try:
        os.setxattr(fd, _STAMP_NAME, _STAMP.pack(obj, *new))
    except OSError:
        with contextlib.suppress(OSError):
            os.removexattr(fd, _STAMP_NAME)


def read_stamp(fd: int, obj: int) -> SyncStamp:
    """Return the synced size and ctime in a content file's stamp xattr, or zeros if it has none for this object."""
    with contextlib.suppress(OSError, struct.error):
        owner, synced, ctime = _STAMP.unpack(os.getxattr(fd, _STAMP_NAME))
        if owner == obj:
            return SyncStamp(synced, ctime)
    return SyncStamp()


def shorten(fd: int, obj: int, size: int, ctime: int) -> None:
    """Truncate a content file to ``size``, and stamp it with the ctime that the replicas gave the truncation."""
    stamp(fd, obj, SyncStamp(min(size, read_stamp(fd, obj).synced) if size else 0, ctime))
    forget_appends(fd)
    os.ftruncate(fd, size)


def is_writable(fd: int) -> bool:
    """Return whether a descriptor is open for writing."""
    return fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY


def end_of(fd: int) -> int:
    """Return a content file's size, at a third of the cost of fstat.  This moves the file position, which is unused."""
    return os.lseek(fd, 0, os.SEEK_END)


def read_all(fd: int, size: int, offset: int, end: int | None = None) -> bytes:
    """Read ``size`` bytes at ``offset``, or fewer at the end of the file.  ``end`` is the file's size, if known.

    Short reads are continued, because a disk error may first show as a short read and only then as an exception.
    """
    data = os.pread(fd, size, offset)
    while 0 < len(data) < size and offset + len(data) != end:
        more = os.pread(fd, size - len(data), offset + len(data))
        if not more:
            break
        data += more
    return data


def write_all(fd: int, data: bytes, offset: int, end: int | None = None) -> int:
    """Write all of ``data``, as the kernel expects of a FUSE write, and return the file's previous size.

    ``end`` is that size, if known.  If the write fails, most likely for lack of space, the file is truncated back to
    it, so that a program that appends can continue from there after the error.
    """
    end = end_of(fd) if end is None else end
    try:
        written = os.pwrite(fd, data, offset)
        while written < len(data):
            written += os.pwrite(fd, memoryview(data)[written:], offset + written)
    except OSError:
        if end_of(fd) > end:
            os.ftruncate(fd, end)
        raise
    return end


class ContentState(Enum):
    """The result of comparing a content file with the attributes on the replicas."""

    IN_SYNC = auto()
    """The file and its attributes agree."""
    AHEAD = auto()
    """The file has changes that the replicas never received, or have lost."""
    BEHIND = auto()
    """The file still has a tail that was truncated away, or is still marked dirty for a change that was committed."""
    SHORTENED = auto()
    """A power cut has lost committed changes that were never synced, usually the end of the file."""
    DAMAGED = auto()
    """The file is too short or missing, and no crash explains it."""
    OUTDATED = auto()
    """The file was changed through another copy of the folder."""


def compare(store: ContentStore, attributes: fattr3, fd: int | None) -> tuple[ContentState, int]:
    """Compare a content file with the replicas' ``attributes``.  Return the result and the valid size.

    ``fd`` is None if the content file is missing.  The file must not change during the call.
    """
    if fd is None:
        if attributes.size == 0:
            return ContentState.IN_SYNC, 0
        # If the file's creation had reached the disk, it was deleted later and the replicas have lost that update.
        has_version = number_of(attributes.generation) != 0
        cuts = store.cuts.explaining(attributes.generation) if has_version else store.cuts.affecting(attributes)
        is_unsaved = any(span.saved <= attributes.ctime + _TIMESTAMP_SLACK_NS for span in cuts)
        return ContentState.SHORTENED if is_unsaved else ContentState.DAMAGED, 0
    status = os.fstat(fd)
    name = store.index.name(attributes.fileid)
    is_older = not store.includes(name, attributes.generation)
    if is_older and attributes.size == 0:  # Whatever else the folder has missed, the file is empty now.
        return ContentState.BEHIND, 0
    if store.is_outdated(attributes, status):
        return ContentState.OUTDATED, status.st_size
    state, size = _compare_sizes(store, attributes, fd, status)
    if name.is_at(attributes.generation) or (state is ContentState.DAMAGED and is_older):
        return state, size
    if is_older:  # The file is not outdated, so a power cut has lost its newer version.
        if state is ContentState.AHEAD:
            return ContentState.AHEAD, size
        return ContentState.SHORTENED, size
    # The file has a newer version than the replicas.  The mount may have been killed after it had renamed the file for
    # a truncation, which then never happened.
    if has_truncation_mark(status) and name.base == attributes.generation and status.st_size == attributes.size:
        return ContentState.BEHIND, size
    return ContentState.AHEAD, status.st_size if state is ContentState.BEHIND else size


def _compare_sizes(
    store: ContentStore, attributes: fattr3, fd: int, status: os.stat_result
) -> tuple[ContentState, int]:
    """Compare a content file that is not outdated with the replicas' attributes, by its size, marks and stamp."""
    size = status.st_size
    is_affected = bool(store.cuts.affecting(attributes, status))
    # The truncation mark shows that the tail is left over.  But after a power cut the tail may belong to a newer
    # version, so then only an emptying is completed.
    if has_truncation_mark(status) and size >= attributes.size and not (is_affected and 0 < attributes.size < size):
        return ContentState.BEHIND, attributes.size
    if size == attributes.size and not (is_marked(status) or is_affected):
        return ContentState.IN_SYNC, size

    # No crash loses bytes that were synced.  Beyond those, a power cut may have left zeros, which do not count.
    stamp = read_stamp(fd, attributes.fileid)
    if size < min(stamp.synced, attributes.size):
        return ContentState.DAMAGED, size
    if is_affected and size > stamp.synced:
        size = max(stamp.synced, true_size(fd, attributes.fileid, size, store.cuts))
    if size == attributes.size and not is_marked(status):
        return ContentState.IN_SYNC if size == status.st_size else ContentState.BEHIND, size
    if stamp.ctime > attributes.ctime:  # The replicas have lost updates.
        return ContentState.AHEAD, size
    if size < attributes.size:
        if is_affected:
            return ContentState.SHORTENED, size
        return ContentState.AHEAD if is_marked(status) else ContentState.DAMAGED, size

    # After a kill of the mount the content file is up to date.  After a power cut it may predate the last commit.
    if is_affected and attributes.store and stamp.ctime < attributes.ctime:
        # The power cut undid the clearing of the dirty mark.
        if size == attributes.size and status.st_mtime_ns <= attributes.ctime + _TIMESTAMP_SLACK_NS:
            return ContentState.BEHIND, size
        # It undid an emptying.  A truncation to any other size would have been synced.
        if attributes.size == 0 and status.st_mtime_ns <= attributes.mtime + _TIMESTAMP_SLACK_NS:
            return ContentState.BEHIND, 0
    return ContentState.AHEAD, size


def with_surviving_size(store: ContentStore, attributes: fattr3) -> fattr3:
    """Return the attributes with the size that survived a power cut, so that programs do not expect lost bytes."""
    if not attributes.size or attributes.store != store.identity or not store.cuts.affecting(attributes):
        return attributes
    fd = None
    with suppress(OSError):  # Opening the file will report the error.
        try:
            fd = store.open(attributes.fileid, attributes)
            state, size = compare(store, attributes, fd)
            is_ahead_after_power_cut = (
                state is ContentState.AHEAD and fd is not None and store.cuts.affecting(attributes, os.fstat(fd))
            )
            if state is ContentState.SHORTENED or is_ahead_after_power_cut:
                return attributes._replace(size=size, used=size)
        finally:
            if fd is not None:
                os.close(fd)
    return attributes


def size_of(fd: int | None) -> int:
    """Return the size of a content file, or 0 if ``fd`` is None."""
    return 0 if fd is None else end_of(fd)
