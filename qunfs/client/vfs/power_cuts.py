"""Detect which writes to a contents folder a power cut may have lost.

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

import logging
import os
import struct
import time
import uuid
from contextlib import suppress
from itertools import chain, repeat
from pathlib import Path
from typing import Annotated, BinaryIO, Final, Literal, NamedTuple

from msgspec import Meta, Struct

from qunfs.base import lookups, records
from qunfs.base.boot import boot_id
from qunfs.base.btrfs import uuid_of
from qunfs.base.paths import give_to_owner, read_small, replacing, sync_directory
from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs.background_free import NO_SPACE
from qunfs.client.vfs.content_versions import Run, is_synced, number_of, run_of
from qunfs.nfs.types import fattr3

log = logging.getLogger(__name__)

NAME: Final = "power.json"
_SPANS_MAX: Final = 64
"""Number of past power cuts that are remembered."""
_OPEN_END: Final = (1 << 63) - 1
"""The value of ``PowerCutSpan.until`` while the end of the span is not yet known."""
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
    """The number up to which that run's versions were synced."""
    was_unmounted: int = False
    """True if the run went on to a clean end, so that the disk has lost writes that it had accepted."""

    def is_unsynced(self, version: int) -> bool:
        """Return whether the run that lost power made a version after its last full sync."""
        return run_of(version) == self.run and number_of(version) > self.mark

    def may_lack(self, version: int) -> bool:
        """Return whether a committed version may not have reached the disk."""
        return self.is_unsynced(version) and not is_synced(version)

    def ended(self) -> PowerCutSpan:
        """Return the span with an open end set to now, unless the clock is still behind after the restart."""
        now = time.time_ns()
        if self.until == _OPEN_END and now > max(self.since, self.saved):
            return self._replace(until=now)
        return self


class _Note(Struct, kw_only=True):
    """The contents of ``power.json``.  Earlier releases did not write the fields that have defaults."""

    format: Literal[1]
    inode: int
    """The inode number of the file itself, which a copy does not keep."""
    cache: str
    since: int | None
    """Time of the last full sync, or None after a clean shutdown."""
    data: int | None = None
    """The inode number of the folder ``data``."""
    run: int = 0
    mark: int = 0
    cuts: list[tuple[int, int, int]]
    """The times of each :class:`PowerCutSpan`.  Its other fields are in ``runs``."""
    runs: tuple[Annotated[tuple[int | bool, ...], Meta(max_length=3)], ...] = ()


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
        mounted = [path.stat().st_ino for path in paths if lookups.exists(path)]
    return _id_in_this_boot(mounted)


def _id_in_this_boot(mounted: list[int]) -> str:
    return str(uuid.uuid5(uuid.NAMESPACE_OID, f"{boot_id()} {mounted}"))


def _btrfs_id(folder: Path) -> str | None:
    """Return the UUID of the btrfs that holds a folder, or None if it lies on another file system."""
    identity = uuid_of(folder)
    return None if identity is None else str(uuid.UUID(bytes=identity))


def _saved_until(folder: Path, since: int) -> int:
    """Return the time up to which creations and removals have survived a power cut, given that of the last sync."""
    if _btrfs_id(folder):  # An fsync saves its own file's name, and not those that were made before.
        return since
    return max((each.stat().st_ctime_ns for each in lookups.glob(folder, "data/??")), default=0)


def is_copy(folder: Path) -> bool:
    """Return whether a folder was copied since its last mount, judging by the inode number in ``power.json``."""
    with suppress(OSError, records.BadRecord):
        return records.load(_Note, read_small(folder / NAME)).inode != (folder / NAME).stat().st_ino
    return False


class PowerCuts:
    """The power cuts recorded in a contents folder's ``power.json``.  The caller must hold the folder's lock."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / NAME
        self._cache = _cache_id(folder)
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
        except (OSError, records.BadRecord) as error:
            log.warning(
                "%s cannot be read (%s): files cut short by a power cut will count as damaged",
                os.path.realpath(self._path),
                error,
            )

    def _read(self) -> None:
        note = records.load(_Note, read_small(self._path))
        self.mark = note.mark
        self.run.pass_number(self.mark)
        status = self._path.stat()
        # A restore in place may keep the inode number, but it cannot set a ctime.
        is_copied = note.inode != status.st_ino or status.st_ctime_ns > status.st_mtime_ns + _RENAMING_NS
        if is_copied or note.data not in (None, self._data_inode()):
            return  # The folder was copied or restored, so a power cut does not explain missing writes.
        runs = chain(note.runs, repeat(()))
        spans = [PowerCutSpan(*times, *run) for times, run in zip(note.cuts, runs, strict=False)]
        self.was_left_synced = note.since is None
        # On btrfs, earlier releases recorded only the boot.
        is_same_boot_on_btrfs = note.cache == _id_in_this_boot([]) and _btrfs_id(self._path.parent) is not None
        if note.since is not None and note.cache != self._cache and not is_same_boot_on_btrfs:
            saved = _saved_until(self._path.parent, note.since)
            spans.append(PowerCutSpan(note.since, _OPEN_END, saved, note.run, self.mark).ended())
            self.is_new = True
        self.spans = spans[-_SPANS_MAX:]

    def _data_inode(self) -> int:
        with suppress(FileNotFoundError):
            return self._path.with_name("data").stat().st_ino
        return 0

    def compare_mark(self, recorded: int, was_unmounted: bool = False) -> None:
        """Take in the mark that the replicas have for this folder.  Call this before any file is used.

        If their mark is higher than the folder's, the folder was used after it was in its present state.  So the disk
        has been set back to a snapshot, and what looked like a power cut was none.
        """
        if self.is_new and recorded > self.mark:
            self.spans.pop()
        elif self.is_new and recorded == self.mark:
            self.spans[-1] = self.spans[-1]._replace(was_unmounted=was_unmounted)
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
            if error.errno not in NO_SPACE or not lookups.exists(self._path):
                raise
            # With the old note, a power cut would not explain the loss of this run's writes.
            with open(os.open(self._path, os.O_WRONLY | os.O_NOFOLLOW), "wb") as file:
                self._write(file, since, mark)
        sync_directory(self._path.parent)
        self.mark = mark

    def _write(self, file: BinaryIO, since: int | None, mark: int) -> None:
        """Write and sync ``power.json``.  Pad it with spaces to the old length, so that one write replaces it all."""
        status = os.fstat(file.fileno())
        note = _Note(
            format=1,
            inode=status.st_ino,
            cache=self._cache,
            since=since,
            data=self._data_inode(),
            run=self.run.id,
            mark=mark,
            cuts=[span[:3] for span in self.spans],
            runs=tuple(span[3:] for span in self.spans),
        )
        file.write(records.save(note).ljust(status.st_size - 1) + b"\n")
        file.flush()
        os.fsync(file.fileno())

    def explaining(self, version: int, contents: os.stat_result | None = None) -> list[PowerCutSpan]:
        """Return the power cut that may have lost a committed version, unless the content file was replaced since."""
        return [span for span in self._after(contents) if span.may_lack(version)]

    def affecting(self, attributes: fattr3, contents: os.stat_result | None = None) -> list[PowerCutSpan]:
        """Return the power cuts that may have affected a file: it changed shortly before, and its contents not since.

        Uncommitted writes have no version, so the times count too.  A rename moves the ctime out of the span and
        utimes(2) moves the mtime, so it is enough that any one timestamp falls within the span.
        """
        times = [attributes.ctime, attributes.mtime]
        if contents is not None:
            times.append(contents.st_ctime_ns)
        return [
            span
            for span in self._after(contents)
            if span.may_lack(attributes.generation)
            or (span.since <= attributes.ctime and any(span.since <= each < span.until for each in times))
        ]

    def _after(self, contents: os.stat_result | None) -> list[PowerCutSpan]:
        """Return the power cuts whose span ended after a content file last changed, or all if ``contents`` is None."""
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
    if left_in_block <= 0 or offset < start:
        return
    length = len(bytes(data[:left_in_block]).rstrip(b"\0"))
    if length:
        last_nonzero = offset + length - 1 - start
        with suppress(OSError):
            os.setxattr(fd, _WITNESS_NAME, _WITNESS.pack(obj & _OBJECT_MASK, WALL.now(), start, last_nonzero))


def forget_appends(fd: int) -> None:
    """Remove the xattr that detects lost appends, before a change such as a truncation makes it invalid."""
    with suppress(OSError):
        os.removexattr(fd, _WITNESS_NAME)


def true_size(fd: int, obj: int, size: int, cuts: PowerCuts) -> int:
    """Return a content file's size without the trailing zeros that a power cut left in place of an append."""
    try:
        owner, when, start, place = _WITNESS.unpack(os.getxattr(fd, _WITNESS_NAME))
    except OSError, struct.error:
        return size
    is_in_last_block = owner == obj & _OBJECT_MASK and place < size - start < _BLOCK
    if not (is_in_last_block and any(span.since <= when < span.until for span in cuts.spans)):
        return size
    length = len(os.pread(fd, size - start, start).rstrip(b"\0"))
    return start + length if length <= place else size
