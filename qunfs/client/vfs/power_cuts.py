"""Detect which writes to a contents folder a power cut may have lost, and sync regularly to limit the loss.

A running mount records in ``FOLDER/power.json`` the time of its last full sync, and an id of the kernel's page cache
for that disk.  If the next mount finds a different cache id, writes after that time may have been lost.  Files are
compared with the replicas only when they are used, so past power cuts are kept.

The mount also records its run and its *mark*: the number up to which its versions are synced (content_versions.py).
Only a version of that run above the mark can be missing from the folder because of the power cut.

A power cut can also leave zeros in place of appended bytes.  For an append to a block that is already on disk, ext4
saves the new size with its next journal commit, but the data up to half a minute later.  Such an append therefore
records a *witness* in an extended attribute, which is saved together with the size.  The witness holds the start of the
unsynced tail, and the position of a nonzero byte in it.
"""

import contextlib
import ctypes
import errno
import fcntl
import json
import logging
import os
import struct
import threading
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from itertools import zip_longest
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import trio

from qunfs.base.paths import give_to_owner, read_small, replacing, sync_directory
from qunfs.client.driver.nurseries import background
from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs.background_free import NO_ROOM
from qunfs.client.vfs.content_index import ContentIndex
from qunfs.client.vfs.content_versions import Run, is_synced, number_of, run_of
from qunfs.nfs.types import fattr3

log = logging.getLogger(__name__)

NAME: Final = "power.json"
_FORMAT: Final = 1
_SPANS_MAX: Final = 64
_OPEN_END: Final = (1 << 63) - 1
_RENAMING_NS: Final = 60_000_000_000
"""Maximum time between writing ``power.json`` and renaming it into place."""

_WITNESS_NAME: Final = "user.tail"
_WITNESS: Final = struct.Struct(">IqQH")
"""Layout of the append witness: the xattr that reveals zeros left by a power cut.  It must fit in an inode.

The fields are the low bits of the object id, the time, the start of the unsynced tail, and the position of a nonzero
byte relative to that start.
"""
_OBJECT_MASK: Final = 0xFFFFFFFF
_BLOCK: Final = 4096

_BTRFS_IOC_FS_INFO: Final = 0x8400941F
_BTRFS_FS_INFO: Final = struct.Struct("16x16s992x")
"""The reply to that ioctl, of which only the file system's UUID is read."""

CHECKPOINT_S: Final = 30.0
"""Seconds between full syncs.  The kernel would write the data about as soon, but a sync proves that it has."""
_ONE_BY_ONE_MAX: Final = 32
"""Maximum number of files and directories to fsync individually.

Beyond it the whole file system is synced, which also waits for other programs' writes.
"""
_FILTERED_MAX: Final = 1024
"""Maximum number of unsynced paths from which a directory's fsync picks its own.  Beyond it, syncing all is cheaper."""
_EARLY_SYNC_PAUSE_S: Final = 0.02
"""Pause between two background syncs of rewritten files, so that a loop of rewrites does not keep the disk busy."""

Part = int | str
"""Something to sync: the id of an object with a content file, or the path of a directory."""


class PowerCutSpan(NamedTuple):
    """The interval around a power cut in which writes may have been lost, in nanoseconds since the epoch."""

    since: int
    """Time of the last full sync before the power cut."""
    until: int
    """Time at which the folder was opened again after the power cut."""
    saved: int
    """Time up to which all creations and removals of content files have reached the disk."""
    run: int = 0
    """The run that lost power, or 0 if an earlier release recorded the span."""
    mark: int = 0

    def may_lack(self, version: int) -> bool:
        """Return whether a committed version may not have reached the disk."""
        return run_of(version) == self.run and number_of(version) > self.mark and not is_synced(version)

    def ended(self) -> "PowerCutSpan":
        """Return the span with an open end set to now, unless the clock is still behind after the restart."""
        now = time.time_ns()
        return self._replace(until=now) if self.until == _OPEN_END and now > max(self.since, self.saved) else self


def boot_id() -> str:
    """Return a UUID that changes when the machine restarts."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def _cache_id(folder: Path) -> str:
    """Return a UUID that changes whenever the kernel may have lost the folder's unsynced writes.

    A disk can lose power while its machine keeps running.  It is then remounted, and ext4, XFS, F2FS and btrfs create a
    new directory in /sys/fs.  Unlike a mount id, that directory's inode number is the same in every container.
    """
    paths: list[Path] = []
    if btrfs := _btrfs_id(folder):
        paths = [Path("/sys/fs/btrfs", btrfs)]
    with suppress(OSError):
        device = folder.stat().st_dev
        name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").readlink().name
        paths += [Path("/sys/fs", kind, name) for kind in ("ext4", "xfs", "f2fs")]
    mounted: list[int] = []
    with suppress(OSError):
        mounted = [path.stat().st_ino for path in paths if path.exists()]
    return _id_in_this_boot(mounted)


def _id_in_this_boot(mounted: list[int]) -> str:
    return str(uuid.uuid5(uuid.NAMESPACE_OID, f"{boot_id()} {mounted}"))


def _btrfs_id(folder: Path) -> str | None:
    """Return the UUID of the btrfs that holds a folder, or None if it lies on another file system."""
    fd = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
    try:
        (identity,) = _BTRFS_FS_INFO.unpack(fcntl.ioctl(fd, _BTRFS_IOC_FS_INFO, bytes(_BTRFS_FS_INFO.size)))
    except OSError:
        return None
    finally:
        os.close(fd)
    return str(uuid.UUID(bytes=identity))


def _saved_until(folder: Path, since: int) -> int:
    """Return the time up to which creations and removals have survived a power cut, given that of the last sync."""
    if _btrfs_id(folder):  # An fsync saves its own file's name, and not those that were made before.
        return since
    return max((each.stat().st_mtime_ns for each in folder.glob("data/??")), default=0)


def is_copy(folder: Path) -> bool:
    """Return whether a folder was copied since its last mount, judging by the inode number in ``power.json``."""
    with suppress(OSError, ValueError, TypeError, LookupError):
        note = json.loads(read_small(folder / NAME))
        return bool(note["format"] == _FORMAT and note["inode"] != (folder / NAME).stat().st_ino)
    return False


class PowerCuts:
    """The power cuts recorded in a contents folder's ``power.json``.  The caller must hold the folder's lock."""

    def __init__(self, folder: Path) -> None:
        self._path, self._cache = folder / NAME, _cache_id(folder)
        self.spans: list[PowerCutSpan] = []
        self.was_left_synced = False
        """True if the previous mount is known to have shut down cleanly."""
        self.is_new = False
        """True if there has been a power cut since the previous mount started."""
        self.mark = 0
        """The number up to which all versions are synced, as last recorded."""
        self.run: Final = Run()
        try:
            self._read()
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError, LookupError) as error:
            log.warning(
                "%s cannot be read (%s): files cut short by a power cut will count as damaged",
                os.path.realpath(self._path),
                error,
            )

    def _read(self) -> None:
        note = json.loads(read_small(self._path))
        if note["format"] != _FORMAT:
            raise ValueError("it was written by another release")
        self.mark = int(note.get("mark", 0))
        self.run.pass_number(self.mark)
        status = self._path.stat()
        # A restore in place may keep the inode number, but it cannot set a ctime.
        if note["inode"] != status.st_ino or status.st_ctime_ns > status.st_mtime_ns + _RENAMING_NS:
            return  # The folder was copied or restored, so a power cut does not explain missing writes.
        cuts = zip_longest(note["cuts"], note.get("runs", ()), fillvalue=())
        spans = [PowerCutSpan(*map(int, (*times, *run))) for times, run in cuts]
        self.was_left_synced = note["since"] is None
        # On btrfs, earlier releases recorded only the boot.
        is_same_boot_on_btrfs = note["cache"] == _id_in_this_boot([]) and _btrfs_id(self._path.parent) is not None
        if not self.was_left_synced and note["cache"] != self._cache and not is_same_boot_on_btrfs:
            since = int(note["since"])
            saved = _saved_until(self._path.parent, since)
            spans.append(PowerCutSpan(since, _OPEN_END, saved, int(note.get("run", 0)), self.mark).ended())
            self.is_new = True
        self.spans = spans[-_SPANS_MAX:]

    def compare_mark(self, recorded: int) -> None:
        """Take in the mark that the replicas have for this folder.  Call this before any file is used.

        A higher one shows that the folder was used after this state of it, so the disk has been set back to a snapshot.
        """
        if self.is_new and recorded > self.mark:
            self.spans.pop()
        self.run.pass_number(recorded)

    def note(self, since: int | None, mark: int) -> None:
        """Record that writes after ``since`` may be unsynced, or a clean shutdown if it is None.  Raises OSError."""
        self.spans = [span.ended() for span in self.spans]
        try:
            with replacing(self._path, "draft") as draft:
                draft.unlink(missing_ok=True)
                with draft.open("xb") as file:
                    give_to_owner(draft)
                    self._write(file, since, mark)
        except OSError as error:
            if error.errno not in NO_ROOM or not self._path.exists():
                raise
            # With the old note, a power cut would not explain the loss of this run's writes.
            with open(os.open(self._path, os.O_WRONLY | os.O_NOFOLLOW), "wb") as file:
                self._write(file, since, mark)
        sync_directory(self._path.parent)
        self.mark = mark

    def _write(self, file: BinaryIO, since: int | None, mark: int) -> None:
        """Write and sync the note.  Spaces cover the rest of a longer one, so that one write replaces it."""
        status = os.fstat(file.fileno())
        note = {"format": _FORMAT, "inode": status.st_ino, "cache": self._cache, "since": since}
        note |= {"run": self.run.id, "mark": mark}
        note |= {"cuts": [span[:3] for span in self.spans], "runs": [span[3:] for span in self.spans]}
        file.write(json.dumps(note).ljust(status.st_size - 1).encode() + b"\n")
        file.flush()
        os.fsync(file.fileno())

    def excusing(self, version: int, contents: os.stat_result | None = None) -> list[PowerCutSpan]:
        """Return the power cut that may have lost a committed version, unless the content file was replaced since."""
        return [span for span in self._after(contents) if span.may_lack(version)]

    def striking(self, told: fattr3, contents: os.stat_result | None = None) -> list[PowerCutSpan]:
        """Return the power cuts that may have affected a file: it changed shortly before, and its contents not since.

        Uncommitted writes have no version, so the times count too.  A rename moves the ctime out of the span and
        utimes(2) moves the mtime, so it is enough that any one timestamp falls within the span.
        """
        times = (told.ctime, told.mtime) if contents is None else (told.ctime, told.mtime, contents.st_ctime_ns)
        return [
            span
            for span in self._after(contents)
            if span.may_lack(told.generation)
            or (span.since <= told.ctime and any(span.since <= each < span.until for each in times))
        ]

    def _after(self, contents: os.stat_result | None) -> list[PowerCutSpan]:
        return [span for span in self.spans if contents is None or contents.st_ctime_ns < span.until]


def note_overwrite(fd: int, end: int, offset: int, data: bytes) -> None:
    """Remove the xattr that detects lost appends if an overwrite puts zeros near the end, which would look like one."""
    if offset + len(data) > end - _BLOCK and 0 in data[max(end - _BLOCK - offset, 0) : end - offset]:
        forget_appends(fd)


def note_append(fd: int, obj: int, start: int, offset: int, data: bytes) -> None:
    """Record a nonzero byte of data appended within the last synced block, so that its loss can be detected.

    ``start`` is the size at the last sync.
    """
    left_in_block = start + -start % _BLOCK - offset
    if left_in_block > 0 and offset >= start and (length := len(bytes(data[:left_in_block]).rstrip(b"\0"))):
        with suppress(OSError):
            os.setxattr(
                fd, _WITNESS_NAME, _WITNESS.pack(obj & _OBJECT_MASK, WALL.now(), start, offset + length - 1 - start)
            )


def forget_appends(fd: int) -> None:
    """Remove the xattr that detects lost appends, before a change such as a truncation makes it invalid."""
    with suppress(OSError):
        os.removexattr(fd, _WITNESS_NAME)


def true_size(fd: int, obj: int, size: int, cuts: PowerCuts) -> int:
    """Return a content file's size without the trailing zeros that a power cut left in place of an append."""
    try:
        owner, when, start, place = _WITNESS.unpack(os.getxattr(fd, _WITNESS_NAME))
    except (OSError, struct.error):
        return size
    is_in_last_block = owner == obj & _OBJECT_MASK and place < size - start < _BLOCK
    if not (is_in_last_block and any(span.since <= when < span.until for span in cuts.spans)):
        return size
    length = len(os.pread(fd, size - start, start).rstrip(b"\0"))
    return start + length if length <= place else size


class SyncTracker:
    """The set of unsynced files and directories in one contents folder, and the tasks that sync them."""

    def __init__(self, folder: Path, index: ContentIndex, cuts: PowerCuts) -> None:
        self._folder, self._index, self._cuts = folder, index, cuts
        self.publish: Callable[[int], Awaitable[None]] | None = None
        """The function that stores each new mark on the replicas."""
        self._round = 0
        self._unsynced: dict[Part, int] = {}
        """Map from each unsynced file or directory to the number of syncs that had started before its last change."""
        self.failed: Final[set[int]] = set()
        """Objects for which fsync failed, so the disk has lost writes.  ``WriteErrors`` drains this set."""
        self.ends: Final[dict[Part, int]] = {}
        """Size at the last sync of each content file that has been appended to since."""
        self._soon: set[int] = set()
        self._woken = trio.Event()
        self._disk = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
        """A descriptor that is older than all unsynced writes.  On a newer one, syncfs(2) would omit their errors if
        another program had seen them first."""
        self._disk_lock = threading.Lock()
        """Lock for syncing the whole disk, since only one of two threads would get an error."""

    def close(self) -> None:
        os.close(self._disk)

    def changed(self, part: Part) -> None:
        """Mark a content file or directory as unsynced.  Call this with every change."""
        if not self._unsynced:
            self._forget_disk_errors()
        self._unsynced[part] = self._round

    def removed(self, obj: int) -> None:
        self._unsynced.pop(obj, None)
        self.ends.pop(obj, None)
        self.failed.discard(obj)

    def is_unsynced(self, obj: int) -> bool:
        return obj in self._unsynced

    def soon(self, obj: int) -> None:
        """Schedule an immediate background sync of an object's content file."""
        self._soon.add(obj)
        self._woken.set()

    async def sync(self, obj: int, fd: int) -> None:
        """Sync a content file and its unsynced parent directories.  Raises OSError."""
        folders = self._folders_of(obj)

        def work() -> None:
            try:
                self._fsync(obj, fd)
            except OSError:
                self._sync_disk(is_explained=True)
                raise
            self._sync_each(folders)

        await self._run_sync_round([obj, *folders], work)

    async def sync_all(self, covers: Callable[[int], bool] = lambda _: True) -> None:
        """Sync the content files for which ``covers`` is true.  Add those that fail to :attr:`failed`."""
        parts = list(self._unsynced)
        if len(parts) <= _FILTERED_MAX:
            objects = [part for part in parts if isinstance(part, int) and covers(part)]
            parts = list({part for obj in objects for part in (obj, *self._folders_of(obj))})
        if parts:
            await self._run_sync_round(parts, partial(self._sync_many, parts))

    def _folders_of(self, obj: int) -> list[Part]:
        folder = self._index.directory(obj)
        return [each for each in (folder, os.path.dirname(folder)) if each in self._unsynced]

    async def _run_sync_round(self, parts: Collection[Part], work: Callable[[], None]) -> None:
        """Run the sync ``work`` in a thread, then mark as synced those ``parts`` that did not change meanwhile."""
        covered = self._round
        self._round += 1
        for part in parts:
            self.ends.pop(part, None)
        await trio.to_thread.run_sync(work)
        for part in parts:
            if self._unsynced.get(part, self._round) <= covered:
                del self._unsynced[part]

    # --- run in worker threads ----------------------------------------------------------------------------------------

    def _fsync(self, obj: int, fd: int) -> None:
        try:
            os.fsync(fd)
        except OSError as error:
            log.error("object %x: the disk has lost writes to its contents: %s", obj, error.strerror)
            self.failed.add(obj)
            raise

    def _sync_part(self, part: Part) -> bool:
        """Sync a file or directory, and return whether it is a file that has lost writes."""
        if isinstance(part, str):
            sync_directory(Path(part))
            return False
        fd = self._index.open(part, os.O_RDONLY | os.O_CLOEXEC)
        try:
            self._fsync(part, fd)
        except OSError:
            return True  # One failing file must not keep the others from being synced.
        finally:
            os.close(fd)
        return False

    def _sync_each(self, parts: Collection[Part]) -> bool:
        """Sync files and directories one by one, and return whether any of the files has lost writes."""
        has_lost = False
        for part in parts:
            with contextlib.suppress(FileNotFoundError):  # The file was removed meanwhile.
                has_lost |= self._sync_part(part)
        return has_lost

    def _sync_few(self, parts: Collection[Part]) -> None:
        if self._sync_each(parts):
            self._sync_disk(is_explained=True)

    def _sync_many(self, parts: Collection[Part]) -> None:
        if len(parts) > _ONE_BY_ONE_MAX:
            self._sync_disk()
        else:
            self._sync_few(parts)

    def _sync_disk(self, *, is_explained: bool = False) -> None:
        """Sync the whole file system.  If it has lost any write, find out which of the unsynced files have.

        Call this with ``is_explained`` after a file's fsync has failed.  syncfs(2) reports that error once more, and a
        later call would blame other files for it.
        """
        with self._disk_lock:
            try:
                _sync_file_system(self._disk)
            except OSError as error:
                parts = list(self._unsynced)
                try:
                    is_explained |= self._sync_each(parts)
                finally:
                    if error.errno in (errno.EIO, *NO_ROOM) and not is_explained:
                        # The kernel forgets a file's error when it evicts the inode, so any of them may have had it.
                        log.error("%s: the disk has lost writes: %s", self._folder.resolve(), error.strerror)
                        self.failed.update(part for part in parts if isinstance(part, int))

    def _forget_disk_errors(self) -> None:
        """Renew the descriptor while nothing is unsynced, so that other programs' errors cost no later file."""
        with contextlib.suppress(OSError):
            fresh = os.open(self._folder, os.O_RDONLY | os.O_CLOEXEC)
            os.dup2(fresh, self._disk, inheritable=False)
            os.close(fresh)

    # --- background syncing -------------------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Sync regularly and keep ``power.json`` current for the duration of the block.  Sync everything on exit."""
        with self._logging_failure():
            await trio.to_thread.run_sync(self._begin)
            self._cuts.run.number += 1  # Every earlier state of the folder then has a lower mark.
            await self._note(WALL.now(), self._cuts.run.number)
        try:
            async with background() as nursery:
                nursery.start_soon(self._checkpoint_regularly)
                nursery.start_soon(self._sync_soon)
                yield
        finally:
            with trio.CancelScope(shield=True):
                await self.checkpoint(is_last=True)

    def _begin(self) -> None:
        if self._cuts.is_new:
            log.warning("%s has lost power while it was in use: unsynced writes may be lost", self._folder.resolve())
        if not self._cuts.was_left_synced:
            if any((self._folder / "data").iterdir()):
                _sync_file_system(self._disk)
            # A new folder needs this sync, but its parent may be unreadable.
            with contextlib.suppress(PermissionError):
                sync_directory(self._folder / "..")

    async def _note(self, since: int | None, mark: int) -> None:
        """Record a mark in ``power.json`` and then on the replicas, which are thus never ahead after a power cut."""
        is_new = mark != self._cuts.mark
        await trio.to_thread.run_sync(self._cuts.note, since, mark)
        if is_new and self.publish is not None:
            await self.publish(mark)

    async def checkpoint(self, is_last: bool = False) -> None:
        """Sync everything written so far, and record that in ``power.json``."""
        now, mark, parts = WALL.now(), self._cuts.run.number, list(self._unsynced)
        if parts or is_last or mark != self._cuts.mark:
            with self._logging_failure():
                await self._run_sync_round(parts, partial(self._sync_many, parts))
                await self._note(None if is_last else now, mark)

    async def _checkpoint_regularly(self) -> None:
        while True:
            await trio.sleep(CHECKPOINT_S)
            await self.checkpoint()

    async def _sync_soon(self) -> None:
        while True:
            await self._woken.wait()
            objects, self._soon, self._woken = self._soon, set(), trio.Event()
            parts = {part for obj in objects for part in (obj, *self._folders_of(obj))}
            with self._logging_failure():
                await self._run_sync_round(parts, partial(self._sync_few, parts))
            await trio.sleep(_EARLY_SYNC_PAUSE_S)

    @contextlib.contextmanager
    def _logging_failure(self) -> Iterator[None]:
        """Log an OSError instead of raising it: the disk may be full, and deleting files requires a working mount."""
        try:
            yield
        except OSError as error:
            folder = self._folder.resolve()
            log.warning("%s cannot be synced (%s): after a power cut, files may count as damaged", folder, error)


def _sync_file_system(fd: int) -> None:
    if ctypes.CDLL(None, use_errno=True).syncfs(fd):
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
