"""Which writes to a contents folder a power cut can cost or has cost, and the syncs that keep those few.

A running mount keeps in ``FOLDER/power.json`` since when it has unsynced writes, and in which cache they are.  Whoever
finds that note and another cache knows that they may be lost.  Files are compared with the replicas only when they are
used, so the spans of time are kept.

A cut can also leave zeros in the place of appended bytes.  For an append to a block that is on the disk already, ext4
saves the new size with its next commit, and the bytes up to half a minute later.  So such an append leaves a *witness*
in an extended attribute, which is saved with the size: where the unsynced end begins, and a place in it without a zero.
"""

import contextlib
import ctypes
import json
import logging
import os
import struct
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import trio

from qunfs.base.paths import give_to_owner, read_small, replacing, sync_directory
from qunfs.driver.nurseries import background
from qunfs.driver.wall_clock import WALL
from qunfs.nfs.types import fattr3

log = logging.getLogger(__name__)

NAME: Final = "power.json"
_FORMAT: Final = 1
_SPANS_MAX: Final = 64
_OPEN_END: Final = (1 << 63) - 1
_RENAMING_NS: Final = 60_000_000_000
"""At most this passes between writing the note and giving it its name."""

_WITNESS_NAME: Final = "user.tail"
_WITNESS: Final = struct.Struct(">IqQH")
"""A witness has the object's low bits, the time, the beginning and the place behind that.  It must fit an inode."""
_LOW: Final = 0xFFFFFFFF
_BLOCK: Final = 4096

CHECKPOINT_S: Final = 30.0
"""This is how often all is synced.  The kernel would write it about as soon; what counts is to know that it has."""
_ONE_BY_ONE_MAX: Final = 32
"""For more files and folders the whole file system is synced, which also waits for what others write there."""
_CHOSEN_MAX: Final = 1024
"""If more parts are unsynced, all are synced at once: choosing among them would take long at every call."""
_REST_S: Final = 0.02
"""This passes between two rounds of early syncs, so that a loop of rewrites does not keep the disk busy."""

Part = int | str
"""A part is the contents of an object, or the path of a directory."""


class Span(NamedTuple):
    """The times around a power cut, in nanoseconds."""

    since: int
    """This is when all was last synced."""
    until: int
    """This is when the folder was opened again."""
    saved: int
    """Contents were last made or removed then, as far as the disk knew.  It saves such changes in order."""

    def ended(self) -> "Span":
        """A machine may start with its clock behind.  Then the end stays open until the clock has been set."""
        now = time.time_ns()
        return self._replace(until=now) if self.until == _OPEN_END and now > max(self.since, self.saved) else self


def boot_id() -> str:
    """Return a UUID that changes when the machine restarts."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def _cache_id(folder: Path) -> str:
    """Return a UUID that stays the same for as long as the kernel remembers a folder's unsynced writes.

    A disk can lose power without its machine.  Then it is mounted anew, for which ext4, XFS and F2FS make a new
    directory in /sys/fs.  Unlike the id of a mount, that is the same in every container.
    """
    mounted: list[int] = []
    with suppress(OSError):
        device = folder.stat().st_dev
        name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").readlink().name
        paths = [Path("/sys/fs", kind, name) for kind in ("ext4", "xfs", "f2fs")]
        mounted = [path.stat().st_ino for path in paths if path.exists()]
    return str(uuid.uuid5(uuid.NAMESPACE_OID, f"{boot_id()} {mounted}"))


def is_copy(folder: Path) -> bool:
    """Return whether a folder is known to have been copied since its last mount: the note there names its own inode."""
    with suppress(OSError, ValueError, TypeError, LookupError):
        note = json.loads(read_small(folder / NAME))
        return bool(note["format"] == _FORMAT and note["inode"] != (folder / NAME).stat().st_ino)
    return False


class PowerCuts:
    """The power cuts of a folder whose lock the caller holds."""

    def __init__(self, folder: Path) -> None:
        self._path, self._inodes = folder / NAME, _cache_id(folder)
        self.spans: list[Span] = []
        self.was_left_synced = False
        """This says whether the last mount is known to have ended in order."""
        self.is_new = False
        """This says whether there has been a cut since the last mount began."""
        try:
            self._read()
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError, LookupError) as error:
            log.warning("%s cannot be read (%s): what a power cut has shortened counts as damaged", self._path, error)

    def _read(self) -> None:
        note = json.loads(read_small(self._path))
        if note["format"] != _FORMAT:
            raise ValueError("another release has made it")
        status = self._path.stat()
        if note["inode"] != status.st_ino or status.st_ctime_ns > status.st_mtime_ns + _RENAMING_NS:
            return  # a copy of a folder, or one that was put back, lacks writes for another reason
        spans = [Span(*map(int, each)) for each in note["cuts"]]
        self.was_left_synced = note["since"] is None
        if not self.was_left_synced and note["cache"] != self._inodes:
            saved = max((each.stat().st_mtime_ns for each in self._path.parent.glob("data/??")), default=0)
            spans.append(Span(int(note["since"]), _OPEN_END, saved).ended())
            self.is_new = True
        self.spans = spans[-_SPANS_MAX:]

    def note(self, since: int | None) -> None:
        """Note that writes from this time on may be unsynced, or with None that the mount ends.  Raises OSError."""
        self.spans = [span.ended() for span in self.spans]
        with replacing(self._path, "draft") as draft:
            draft.unlink(missing_ok=True)
            with draft.open("x") as file:
                give_to_owner(draft)
                inode = os.fstat(file.fileno()).st_ino
                note = {"format": _FORMAT, "inode": inode, "cache": self._inodes, "since": since, "cuts": self.spans}
                print(json.dumps(note), file=file, flush=True)
                os.fsync(file.fileno())
        sync_directory(self._path.parent)

    def striking(self, told: fattr3, contents: os.stat_result | None = None) -> list[Span]:
        """Return the cuts shortly before which a file was changed, and since which its contents were left alone.

        A rename moves the ctime out of the span and utimes(2) the mtime, so any of the times will do.
        """
        times = (told.ctime, told.mtime) if contents is None else (told.ctime, told.mtime, contents.st_ctime_ns)
        return [
            span
            for span in self.spans
            if span.since <= told.ctime
            and (contents is None or contents.st_ctime_ns < span.until)
            and any(span.since <= each < span.until for each in times)
        ]


def note_overwrite(fd: int, end: int, offset: int, data: bytes) -> None:
    """Data was written below the end.  Zeros at the witness's place would pass for lost bytes."""
    if offset + len(data) > end - _BLOCK and 0 in data[max(end - _BLOCK - offset, 0) : end - offset]:
        forget_appends(fd)


def note_append(fd: int, obj: int, start: int, offset: int, data: bytes) -> None:
    """Data was appended at an offset; the file was ``start`` bytes long when it was last synced."""
    room = start + -start % _BLOCK - offset
    if room > 0 and offset >= start and (length := len(bytes(data[:room]).rstrip(b"\0"))):
        with suppress(OSError):
            os.setxattr(fd, _WITNESS_NAME, _WITNESS.pack(obj & _LOW, WALL.now(), start, offset + length - 1 - start))


def forget_appends(fd: int) -> None:
    """Remove the witness, because the contents are about to be shortened."""
    with suppress(OSError):
        os.removexattr(fd, _WITNESS_NAME)


def true_size(fd: int, obj: int, size: int, cuts: PowerCuts) -> int:
    """Return the size of contents without the zeros that a cut has left in the place of an append."""
    try:
        owner, when, start, place = _WITNESS.unpack(os.getxattr(fd, _WITNESS_NAME))
    except (OSError, struct.error):
        return size
    is_in_last_block = owner == obj & _LOW and place < size - start < _BLOCK
    if not (is_in_last_block and any(span.since <= when < span.until for span in cuts.spans)):
        return size
    length = len(os.pread(fd, size - start, start).rstrip(b"\0"))
    return start + length if length <= place else size


class Syncing:
    """The unsynced parts of one folder.  ``path_of`` tells where the contents of an object are."""

    def __init__(self, folder: Path, path_of: Callable[[int], str], cuts: PowerCuts) -> None:
        self._folder, self._path_of, self._cuts = folder, path_of, cuts
        self._round = 0
        self._unsynced: dict[Part, int] = {}
        """Each has the round of its last change.  A sync begins a new round, and so knows what it has covered."""
        self.failed: Final[set[int]] = set()
        """The disk has lost writes of these objects.  write_errors.py takes them out."""
        self.ends: Final[dict[Part, int]] = {}
        """Contents that have been appended to since their last sync had this size then."""
        self._soon: set[int] = set()
        self._woken = trio.Event()

    def changed(self, part: Part) -> None:
        """Call this along with every change."""
        self._unsynced[part] = self._round

    def removed(self, obj: int) -> None:
        self._unsynced.pop(obj, None)
        self.ends.pop(obj, None)
        self.failed.discard(obj)

    def is_unsynced(self, obj: int) -> bool:
        return obj in self._unsynced

    def soon(self, obj: int) -> None:
        """Have contents synced at once, without waiting for it."""
        self._soon.add(obj)
        self._woken.set()

    async def sync(self, obj: int, fd: int) -> None:
        """Make contents and their name durable.  Raises OSError."""
        folders = self._folders_of(obj)

        def work() -> None:
            self._fsync(obj, fd)
            self._sync_each(folders)

        await self._covering([obj, *folders], work)

    async def sync_all(self, covers: Callable[[int], bool] = lambda _: True) -> None:
        """Make the contents durable that it ``covers``.  Those that fail go to :attr:`failed`."""
        parts = list(self._unsynced)
        if len(parts) <= _CHOSEN_MAX:
            objects = [part for part in parts if isinstance(part, int) and covers(part)]
            parts = list({part for obj in objects for part in (obj, *self._folders_of(obj))})
        if parts:
            await self._covering(parts, partial(self._sync_many, parts))

    def _folders_of(self, obj: int) -> list[Part]:
        folder = os.path.dirname(self._path_of(obj))
        return [each for each in (folder, os.path.dirname(folder)) if each in self._unsynced]

    async def _covering(self, parts: Collection[Part], work: Callable[[], None]) -> None:
        covered = self._round
        self._round += 1
        for part in parts:
            self.ends.pop(part, None)
        await trio.to_thread.run_sync(work)
        for part in parts:
            if self._unsynced.get(part, self._round) <= covered:
                del self._unsynced[part]

    # --- in threads ---------------------------------------------------------------------------------------------------

    def _fsync(self, obj: int, fd: int) -> None:
        try:
            os.fsync(fd)
        except OSError as error:
            log.error("object %x: the disk has lost writes to its contents: %s", obj, error.strerror)
            self.failed.add(obj)
            raise

    def _sync_part(self, part: Part) -> None:
        fd = os.open(part if isinstance(part, str) else self._path_of(part), os.O_RDONLY | os.O_CLOEXEC)
        try:
            if isinstance(part, str):
                os.fsync(fd)
            else:
                with contextlib.suppress(OSError):  # One file that fails keeps no other back.
                    self._fsync(part, fd)
        finally:
            os.close(fd)

    def _sync_each(self, parts: Collection[Part]) -> None:
        for part in parts:
            try:
                self._sync_part(part)
            except FileNotFoundError:  # It was removed meanwhile.
                continue

    def _sync_many(self, parts: Collection[Part]) -> None:
        if len(parts) > _ONE_BY_ONE_MAX:
            with contextlib.suppress(OSError):  # it does not say which file has failed
                _sync_file_system(self._folder)
                return
        self._sync_each(parts)

    # --- while a mount runs -------------------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Within the block a power cut can be told from damage; after it all is synced."""
        with self._logging_failure():
            await trio.to_thread.run_sync(self._begin)
        try:
            async with background() as nursery:
                nursery.start_soon(regularly, self.checkpoint)
                nursery.start_soon(self._sync_soon)
                yield
        finally:
            with trio.CancelScope(shield=True):
                await self.checkpoint(is_last=True)

    def _begin(self) -> None:
        if self._cuts.is_new:
            log.warning("%s has lost power while it was in use: unsynced writes may be lost", self._folder)
        if not self._cuts.was_left_synced:
            if any((self._folder / "data").iterdir()):
                _sync_file_system(self._folder)
            with contextlib.suppress(PermissionError):  # the folder may be new; its parent need not be readable
                sync_directory(self._folder.parent)
        self._cuts.note(WALL.now())

    async def checkpoint(self, is_last: bool = False) -> None:
        """Sync all that has been written so far, and note that."""
        now, parts = WALL.now(), list(self._unsynced)
        if parts or is_last:
            with self._logging_failure():
                await self._covering(parts, partial(self._sync_many, parts))
                await trio.to_thread.run_sync(self._cuts.note, None if is_last else now)

    async def _sync_soon(self) -> None:
        while True:
            await self._woken.wait()
            objects, self._soon, self._woken = self._soon, set(), trio.Event()
            parts = {part for obj in objects for part in (obj, *self._folders_of(obj))}
            with self._logging_failure():
                await self._covering(parts, partial(self._sync_each, parts))
            await trio.sleep(_REST_S)

    @contextlib.contextmanager
    def _logging_failure(self) -> Iterator[None]:
        """The disk may be full, and it takes a mount to make room."""
        try:
            yield
        except OSError as error:
            log.warning("%s cannot be synced (%s): after a power cut, files may count as damaged", self._folder, error)


async def regularly(job: Callable[[], Awaitable[None]]) -> None:
    """Run a job as often as all is synced, until cancelled."""
    while True:
        await trio.sleep(CHECKPOINT_S)
        await job()


def _sync_file_system(folder: Path) -> None:
    fd = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(fd):
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
    finally:
        os.close(fd)
