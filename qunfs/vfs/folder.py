"""The contents folder: one file for each object, on the client's own disk.

::

    FOLDER/store           the UUID; also the lock that keeps a second mount out
    FOLDER/cluster.id      whose it is: see belonging.py
    FOLDER/power.json      when it has lost power: see power_cuts.py
    FOLDER/unsaved         replicated files with writes in memory: see write_errors.py
    FOLDER/data/XX/ID      the contents of object ID (16 hexadecimal digits), XX being its last two
    FOLDER/spare/N         an empty file that lay below data and may do so again, N being 0, 1, 2 ...
    FOLDER/spare/removed-N the contents of a removed object that the kernel may still ask for, or yet to be freed

A content file's sticky bit, its *mark*, says that it holds changes which the attribute object has not been told about
and which its size does not betray.  The bit is set before the first such write and cleared after the SETATTR, so that
a crash in between shows at the next open.

Its executable bit, the *cut*, says that it is about to be as long as the attribute object says, which is told first,
and was that long before: whatever is found behind that end after a crash is what was cut off, and no uncommitted write.

Its *stamp*, an extended attribute where the disk has those, says how many bytes have been synced, and which ctime the
attribute object had at the last sync or truncation.  No power cut explains fewer bytes, and replicas with an older
ctime have forgotten something.

Files of removed objects are emptied and kept for new ones: ext4 gives out no inode again that was freed in the last
seconds, and where files come and go its search among those costs more than all the rest of a creation.  A file is
emptied before it becomes a spare and looked at before it becomes contents, so that no object ever shows the bytes of
another, wherever a crash comes in between.

Contents and their attribute object are on different disks.  Where the two differ, :func:`compare` says which is right.
"""

import contextlib
import errno
import fcntl
import os
import stat
import struct
import threading
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from enum import Enum, auto
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.nfs.types import fattr3
from qunfs.protocol.model.errors import LocalError
from qunfs.vfs.freeing import NO_ROOM, Freeing
from qunfs.vfs.power_cuts import PowerCuts, Syncing, forget_appends, true_size

_PLAIN_MODE: Final = stat.S_IRUSR | stat.S_IWUSR
_MARKED_MODE: Final = _PLAIN_MODE | stat.S_ISVTX
_CUT_MODE: Final = _PLAIN_MODE | stat.S_IXUSR
_OPEN_FLAGS: Final = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW
_READ_FLAGS: Final = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW

_STAMP_NAME: Final = "user.sync"
_STAMP: Final = struct.Struct(">QQq")
"""A stamp has the object, since a spare file keeps its stamp, and the fields of :class:`Stamp`."""

SPARES_MAX: Final = 1024
"""So many spare files are kept, each with an inode and no blocks.  Creations and removals that alternate need a few
hundred at most, and after the removal of a whole tree the rest would lie about for good."""

_TICK_NS: Final = 10_000_000
"""This is how far the time of a write on the disk may be ahead of that in its commit."""


class FolderInUse(LocalError):
    """Another process has the contents folder."""


class ContentStore:
    """The contents folder of one mount.  File system errors come out as OSError."""

    def __init__(self, folder: Path, admit: Callable[[], None] = lambda: None) -> None:
        """Open a folder, making it at first use.  LocalError when it cannot serve or another mount uses it.

        ``admit`` may refuse it: that is called with the lock held, before any file is changed.
        """
        try:
            for name in ("data", "spare"):
                (folder / name).mkdir(mode=0o700, parents=True, exist_ok=True)
            self._lock_fd = os.open(folder / "store", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _PLAIN_MODE)
        except OSError as error:
            raise LocalError(f"contents folder {folder} cannot be used: {error.strerror}") from error
        try:
            self._take_lock(folder)
            admit()
            self.identity: Final = self._read_identity(folder)
            self.folder: Final = folder
            self._data = os.fspath(folder / "data")
            self._spare = os.fspath(folder / "spare")
            self._spares = self._count_spares()
            self._counting = threading.Lock()
            """This is held while the spare files change, because the freeing thread adds to them."""
            self._aside: dict[int, str] = {}
            self._numbers = count()
            self.freeing: Final = Freeing()
            self._was_read_only = False
            self.cuts: Final = PowerCuts(folder)
            self.syncing: Final = Syncing(folder, self._path, self.cuts)
        except BaseException:
            os.close(self._lock_fd)
            raise

    @contextlib.asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        """Sync and free in the background, for as long as a request loop uses the folder."""
        async with self.syncing.running():
            with self.freeing.running():
                yield

    def _take_lock(self, folder: Path) -> None:
        try:
            fcntl.flock(self._lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise FolderInUse(
                f"contents folder {folder} is in use by another mount, or by a detached one that programs still use: "
                "unmount that, end those programs, or be another client (--client), or give this one a folder of its "
                "own (--contents)"
            ) from error

    def _read_identity(self, folder: Path) -> bytes:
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
        return self._aside.get(obj) or f"{self._data}/{obj & 0xFF:02x}/{obj:016x}"

    def open(self, obj: int) -> int | None:
        """Return a descriptor of an object's contents, or None when there are none here.

        It is good for reading only when the disk is (:func:`is_writable`).
        """
        path = self._path(obj)
        try:
            return os.open(path, _OPEN_FLAGS)
        except FileNotFoundError:
            return None
        except OSError as error:
            if error.errno != errno.EROFS:
                raise
            self._was_read_only = True
            return os.open(path, _READ_FLAGS)

    def reads_only(self, fd: int) -> bool:
        """Return whether :meth:`open` has given a descriptor that is good for reading only."""
        return self._was_read_only and not is_writable(fd)

    def has(self, obj: int) -> bool:
        """Return whether there are contents of an object here."""
        return os.path.lexists(self._path(obj))

    def used(self, obj: int) -> int | None:
        """Return the bytes that an object's contents take on the disk, or None if that does not tell."""
        try:
            return os.lstat(self._path(obj)).st_blocks * 512
        except OSError:
            return None

    def create(self, obj: int, *, is_new: bool = False) -> int:
        """Open an object's contents, and make empty ones if there are none.  With ``is_new`` there surely are none."""
        path = self._path(obj)
        self.syncing.changed(path.rpartition("/")[0])
        try:
            return self.freeing.with_room(self._create, path, is_new)
        except OSError as error:
            if error.errno not in NO_ROOM or not self._spares:
                raise
            self._drop_spares()  # the disk may be out of inodes, and these have one each
            return self._create(path, is_new)

    def _create(self, path: str, is_new: bool) -> int:
        try:
            return self._create_in_folder(path, is_new)
        except FileNotFoundError:
            with contextlib.suppress(FileExistsError):
                os.mkdir(os.path.dirname(path), mode=0o700)
            self.syncing.changed(self._data)
            return self._create_in_folder(path, is_new)

    def _create_in_folder(self, path: str, is_new: bool) -> int:
        with self._counting:
            fd = self._reuse(path) if self._spares and (is_new or not os.access(path, os.F_OK)) else None
        return os.open(path, _OPEN_FLAGS | os.O_CREAT, _PLAIN_MODE) if fd is None else fd

    async def sync(self, obj: int) -> None:
        """Make the contents of an object durable that nobody has open."""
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
        """Keep the contents of a removed object until they are discarded or detached, or until the next start."""
        self.syncing.removed(obj)
        if obj not in self._aside:
            aside = f"{self._spare}/removed-{next(self._numbers)}"
            with contextlib.suppress(OSError):  # there are none, or they stay where they are
                os.rename(self._path(obj), aside)
                self._aside[obj] = aside

    def discard(self, obj: int) -> None:
        """Remove an object's contents.  No descriptor may be open, since their file may serve another object."""
        self.set_aside(obj)
        if obj in self._aside:
            self.freeing.later(self._free, self._aside.pop(obj))
        else:
            self.detach(obj)

    def detach(self, obj: int) -> None:
        """Remove an object's contents; descriptors of them stay good.  Closing the last one frees their blocks."""
        path = self._aside.pop(obj, self._path(obj))
        self.syncing.removed(obj)
        with contextlib.ExitStack() as afterwards:
            with contextlib.suppress(OSError):  # there are none, or no more descriptors
                afterwards.callback(self.freeing.later, os.close, os.open(path, os.O_PATH | os.O_CLOEXEC))
            _unlink(path)

    # --- spare files ------------------------------------------------------------------------------------------------

    def _count_spares(self) -> int:
        """Count the spare files that an earlier mount has left.  Remove those behind a gap or beyond the limit."""
        found = set(os.listdir(self._spare))
        spares = 0
        while spares < SPARES_MAX and str(spares) in found:
            spares += 1
        for name in found.difference(map(str, range(spares))):
            with contextlib.suppress(OSError):  # it counts for nothing, and a later spare may replace it
                os.unlink(f"{self._spare}/{name}")
        return spares

    def _drop_spares(self) -> None:
        with self._counting:
            while self._spares:
                self._spares -= 1
                _unlink(f"{self._spare}/{self._spares}")

    def _free(self, path: str) -> None:
        if self._spares >= SPARES_MAX or not self._retire(path):
            _unlink(path)

    def _retire(self, path: str) -> bool:
        """Make a content file the last spare one, if it can be."""
        fd = None
        try:
            fd = os.open(path, _OPEN_FLAGS)
            status = os.fstat(fd)
            if not _is_plain(status):
                return False
            if status.st_size or status.st_blocks:  # an empty file may have reserved space
                os.ftruncate(fd, 0)
            with self._counting:
                os.rename(path, f"{self._spare}/{self._spares}")
                self._spares += 1
        except OSError:  # gone, or no more descriptors, or no room for a name; removal may still succeed
            return False
        finally:
            if fd is not None:
                os.close(fd)
        return True

    def _reuse(self, path: str) -> int | None:
        """Move the last spare file to a free ``path`` and return its descriptor, or None if it is unfit."""
        spare = f"{self._spare}/{self._spares - 1}"
        fd = _open_empty(spare)
        if fd is not None:
            try:
                os.rename(spare, path)
            except OSError as error:
                os.close(fd)
                if error.errno == errno.ENOENT:  # it is the folder that is missing
                    raise
                fd = None
        self._spares -= 1
        return fd

    def statvfs(self) -> os.statvfs_result:
        """Return the room on the file system that holds the folder."""
        return os.statvfs(self._data)

    def close(self) -> None:
        """Let another mount have the folder."""
        os.close(self._lock_fd)


def _is_plain(status: os.stat_result) -> bool:
    """Return whether a file is a content file without a mark, and has no other name that somebody may count on."""
    return status.st_mode == stat.S_IFREG | _PLAIN_MODE and status.st_nlink == 1


def _open_empty(spare: str) -> int | None:
    """Return a descriptor of a spare file.

    One that is not as it must be is removed.  It is not emptied here: what is truncated and then written ext4 takes for
    a file that is being replaced, and sends it to the disk when it is closed.
    """
    try:
        fd = os.open(spare, _OPEN_FLAGS)
        status = os.fstat(fd)
        if status.st_size == 0 and _is_plain(status):
            return fd
        os.close(fd)
        os.unlink(spare)
    except OSError:  # gone, or no more descriptors: then a new file cannot be opened either
        pass
    return None


def _unlink(path: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def mark(fd: int) -> None:
    """Note that contents are about to change in a way that their size may not show; a cut is void."""
    os.fchmod(fd, _MARKED_MODE)


def mark_cut(fd: int) -> None:
    """Note that contents, of which the attribute object knows all, are about to lose their end."""
    os.fchmod(fd, _CUT_MODE)


def unmark(fd: int) -> None:
    """Note that the attribute object knows the contents as they are."""
    os.fchmod(fd, _PLAIN_MODE)


def is_marked(status: os.stat_result) -> bool:
    """Return whether contents may have changed since the attribute object was last told, whatever their size."""
    return bool(status.st_mode & stat.S_ISVTX)


def is_cut(status: os.stat_result) -> bool:
    """Return whether contents that are longer than the attribute object says have an end that was to be cut off."""
    return bool(status.st_mode & stat.S_IXUSR)


class Stamp(NamedTuple):
    """What was so at the last sync or truncation of contents."""

    synced: int = 0
    ctime: int = 0


def stamp(fd: int, obj: int, new: Stamp) -> None:
    """Stamp contents.  If that fails they have no stamp, which only tells less."""
    try:
        os.setxattr(fd, _STAMP_NAME, _STAMP.pack(obj, *new))
    except OSError:
        with contextlib.suppress(OSError):
            os.removexattr(fd, _STAMP_NAME)


def read_stamp(fd: int, obj: int) -> Stamp:
    """Return the stamp of contents, or one of zeros if they have none."""
    with contextlib.suppress(OSError, struct.error):
        owner, synced, ctime = _STAMP.unpack(os.getxattr(fd, _STAMP_NAME))
        if owner == obj:
            return Stamp(synced, ctime)
    return Stamp()


def shorten(fd: int, obj: int, size: int, ctime: int) -> None:
    """Cut off an end, as the attribute object with this ctime has it."""
    stamp(fd, obj, Stamp(min(size, read_stamp(fd, obj).synced) if size else 0, ctime))
    forget_appends(fd)
    os.ftruncate(fd, size)


def is_writable(fd: int) -> bool:
    """Return whether contents were opened on a disk that took writes then."""
    return fcntl.fcntl(fd, fcntl.F_GETFL) & os.O_ACCMODE != os.O_RDONLY


def end_of(fd: int) -> int:
    """Return the size of contents, at a third of the cost of fstat.  Nothing goes by their descriptor's position."""
    return os.lseek(fd, 0, os.SEEK_END)


def read_all(fd: int, size: int, offset: int, end: int | None = None) -> bytes:
    """Read contents from an offset.  The bytes are fewer only at the ``end``, which the caller may know.

    What a disk cannot read may come out as a short read, and the error only with the next one.
    """
    data = os.pread(fd, size, offset)
    while 0 < len(data) < size and offset + len(data) != end:
        more = os.pread(fd, size - len(data), offset + len(data))
        if not more:
            break
        data += more
    return data


def write_all(fd: int, data: bytes, offset: int, end: int | None = None) -> int:
    """Write all of the data, as the kernel expects of a FUSE write.  Return where the ``end`` was before.

    If that fails, for lack of room most likely, nothing is left behind the old end: whoever appends is told that it has
    failed, and goes on from there.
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


class Found(Enum):
    """How contents are, compared with what the attribute object says."""

    AS_TOLD = auto()
    AHEAD = auto()
    """They have changes that the replicas have not heard of, or have forgotten."""
    BEHIND = auto()
    """They still have an end that was cut off, or the mark of a change that has been told."""
    SHORTENED = auto()
    """A power cut has taken an end that was never synced."""
    DAMAGED = auto()
    """They are short or missing, and nothing explains it."""


def compare(store: ContentStore, told: fattr3, fd: int | None) -> tuple[Found, int]:
    """Return how contents are and how many of their bytes count.  Nobody is changing them.  Missing ones have no fd."""
    if fd is None:
        if told.size == 0:
            return Found.AS_TOLD, 0
        # Contents whose creation the disk has saved were removed, and it is the replicas that have forgotten it.
        is_unsaved = any(span.saved <= told.ctime + _TICK_NS for span in store.cuts.striking(told))
        return Found.SHORTENED if is_unsaved else Found.DAMAGED, 0
    status = os.fstat(fd)
    size, is_struck = status.st_size, bool(store.cuts.striking(told, status))
    if is_cut(status) and size >= told.size and not (is_struck and 0 < told.size < size):
        return Found.BEHIND, told.size
    if size == told.size and not (is_marked(status) or is_struck):
        return Found.AS_TOLD, size
    stamp = read_stamp(fd, told.fileid)
    if size < min(stamp.synced, told.size):
        return Found.DAMAGED, size
    if is_struck and size > stamp.synced:
        size = max(stamp.synced, true_size(fd, told.fileid, size, store.cuts))
    if size == told.size and not is_marked(status):
        return Found.AS_TOLD if size == status.st_size else Found.BEHIND, size
    if stamp.ctime > told.ctime:
        return Found.AHEAD, size
    if size < told.size:
        return Found.SHORTENED if is_struck else Found.AHEAD if is_marked(status) else Found.DAMAGED, size
    # After a kill, contents are as they were left.  After a cut they may be older than what the replicas were told.
    if is_struck and told.store and stamp.ctime < told.ctime:
        if size == told.size and status.st_mtime_ns <= told.ctime + _TICK_NS:  # the mark has come back
            return Found.BEHIND, size
        if told.size == 0 and status.st_mtime_ns <= told.mtime + _TICK_NS:  # other truncations are synced
            return Found.BEHIND, 0
    return Found.AHEAD, size


def as_left(store: ContentStore, told: fattr3) -> fattr3:
    """Return attributes with the size that a power cut has left, so that no program plans with more."""
    if not told.size or told.store != store.identity or not store.cuts.striking(told):
        return told
    fd = None
    with suppress(OSError):  # the open is going to say why
        try:
            fd = store.open(told.fileid)
            found, size = compare(store, told, fd)
            if found is Found.SHORTENED or (
                found is Found.AHEAD and fd is not None and store.cuts.striking(told, os.fstat(fd))
            ):
                return told._replace(size=size, used=size)
        finally:
            if fd is not None:
                os.close(fd)
    return told


def size_of(fd: int | None) -> int:
    """Missing contents have no bytes."""
    return 0 if fd is None else end_of(fd)
