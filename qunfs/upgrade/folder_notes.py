"""Read what earlier releases have noted about a folder's files, in ``power.json`` of format 1 and ``outdated.json``.

Those notes judge by the disk's times and the replicas' attributes.  Each file is judged once, when it is converted, and
its header keeps the result.  Functions and methods raise OSError.
"""

import errno
import math
import os
import struct
import uuid
import zlib
from contextlib import closing, suppress
from itertools import chain, repeat
from pathlib import Path
from stat import S_ISVTX
from typing import Final, Literal

from msgspec import Struct, structs

from qunfs.base import lookups, records
from qunfs.base.boot import boot_id
from qunfs.base.btrfs import uuid_of
from qunfs.base.paths import creating, give_to_owner, read_small, replacing
from qunfs.client.vfs import power_cuts
from qunfs.client.vfs.content_file import START, ContentFile, Header
from qunfs.client.vfs.power_cuts import Note, PowerCut, PowerCuts, cache_id, is_copy
from qunfs.nfs.types import fattr3

_RENAMING_NS: Final = 60_000_000_000
"""Maximum time between writing ``power.json`` and renaming it into place.  A later ctime shows a restore."""
_WITNESS: Final = struct.Struct(">IqQH")
"""The old witness of an append: the low bits of the object's id, the time, the synced size, and a distance from it."""


class _OldNote(Struct, kw_only=True):
    format: Literal[1]
    inode: int = 0
    cache: str
    since: int | None
    """Time of the last full sync, or None after a clean shutdown."""
    data: int | None = None
    run: int = 0
    mark: int = 0
    cuts: list[tuple[int, int, int]]
    """The times of each power cut: (last sync before it, next start, unused)."""
    runs: tuple[tuple[int | bool, ...], ...] = ()
    """The other fields of each power cut: (run, mark, whether the run ended cleanly)."""


class _Outdated(Struct):
    files: list[tuple[int, int, int]]
    """The outdated files: (object id, last ctime at which the copy was current, mtime of the content file)."""


class OldNotes:
    """The notes in a folder whose lock the caller holds."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._outdated = _read_outdated(folder / "outdated.json")
        self._spans: list[tuple[int, float]] = []
        """The intervals in which a power cut may have lost writes."""
        self._note: Note | None = None
        with suppress(FileNotFoundError, records.BadRecord):  # The mount warns of a damaged one.
            text = read_small(folder / power_cuts.NAME)
            try:
                self._note = structs.replace(records.load(Note, text), is_in_doubt=True)
            except records.BadRecord:
                self._note = self._converted(records.load(_OldNote, text))

    def _converted(self, old: _OldNote) -> Note:
        status = (self._folder / power_cuts.NAME).stat()
        data = (self._folder / "data").stat().st_ino if lookups.exists(self._folder / "data") else 0
        cache = cache_id(self._folder)
        # On btrfs, some releases recorded only the boot.
        if old.cache != str(uuid.uuid5(uuid.NAMESPACE_OID, f"{boot_id()} []")) or not uuid_of(self._folder):
            cache = old.cache
        cuts = []
        if (
            is_copy(self._folder)
            or old.data not in (None, data)
            or status.st_ctime_ns > status.st_mtime_ns + _RENAMING_NS
        ):
            data = 0  # A power cut does not explain what is missing from a copy.
        else:
            for (since, until, _), fields in zip(old.cuts, chain(old.runs, repeat(())), strict=False):
                run, mark, was_unmounted, *_ = (*fields, 0, 0, 0)
                self._spans.append((since, until))
                if not was_unmounted:
                    cuts.append(PowerCut(run, mark, is_recovered=not until))
            if old.since is not None and cache != cache_id(self._folder):
                self._spans.append((old.since, math.inf))
        is_running = old.since is not None
        return Note(
            format=2,
            data=data,
            cache=cache,
            run=old.run,
            mark=old.mark,
            is_running=is_running,
            is_in_doubt=True,
            cuts=cuts,
        )

    def save(self) -> None:
        """Write ``power.json`` in the present format, and in doubt.  Call this last: the files need the old one."""
        if self._note is not None:
            _replace_note(self._folder, self._note)

    def needs_attributes(self, obj: int, header: Header) -> bool:
        """Return whether :meth:`label` depends on the replicas."""
        return not header.version and (obj in self._outdated or bool(self._spans))

    def label(self, obj: int, header: Header, attributes: fattr3 | None, draft: str, old: int, new: int) -> None:
        """Complete the header that an old file's name gives, and write it to the draft, unless the file is outdated."""
        status = os.fstat(old)
        size = status.st_size
        is_dirty = bool(status.st_mode & S_ISVTX)
        if attributes is not None:
            ctime, mtime = self._outdated.get(obj, (math.inf, 0))
            if attributes.ctime > ctime and status.st_mtime_ns <= mtime:
                return
            # Without a version, only the times show that a power cut has shortened the file.
            is_dirty |= size < attributes.size and any(
                since <= attributes.ctime and status.st_ctime_ns < until and since <= each < until
                for since, until in self._spans
                for each in (attributes.ctime, attributes.mtime, status.st_ctime_ns)
            )
        with closing(ContentFile(os.dup(new), obj, draft)) as contents:
            if lost := self._lost_append(obj, old):
                contents.witness(*lost, b"\1")
                is_dirty = True
            tail = zlib.crc32(os.pread(old, START, max(0, size - START)))
            contents.put(header._replace(size=size, tail=tail, is_dirty=is_dirty))

    def _lost_append(self, obj: int, old: int) -> tuple[int, int] | None:
        """Return the synced size, and the offset of a later byte that a power cut has turned into a zero, if any."""
        try:
            owner, when, synced, distance = _WITNESS.unpack(os.getxattr(old, "user.tail"))
        except OSError, struct.error:
            return None
        is_affected = owner == obj & 0xFFFFFFFF and any(since <= when < until for since, until in self._spans)
        return (synced, synced + distance) if is_affected and os.pread(old, 1, synced + distance) == b"\0" else None


def revert_note(folder: Path, cuts: PowerCuts) -> None:
    """Write ``power.json`` in format 1.  Its power cuts have no times, and so explain only missing files."""
    times = [(0, 0, 0)] * len(cuts.past)
    runs = tuple((cut.run, cut.mark, False) for cut in cuts.past)
    _replace_note(folder, _OldNote(format=1, cache="", since=None, mark=cuts.mark, cuts=times, runs=runs))


def _replace_note(folder: Path, note: Note | _OldNote) -> None:
    """Replace ``power.json``.  A copy of a folder remains one until it is mounted."""
    was_copy = is_copy(folder)
    with replacing(folder / power_cuts.NAME, "draft") as draft:
        draft.unlink(missing_ok=True)
        with creating(draft, 0o644) as file:
            give_to_owner(draft)
            file.write(records.save(structs.replace(note, inode=0 if was_copy else draft.stat().st_ino)) + b"\n")


def _read_outdated(path: Path) -> dict[int, tuple[float, int]]:
    try:
        return {obj: (ctime, mtime) for obj, ctime, mtime in records.load(_Outdated, read_small(path, 1 << 30)).files}
    except FileNotFoundError:
        return {}
    except (OSError, records.BadRecord) as error:
        problem = f"{path.name} cannot be read ({error}): repair it, or remove it to trust all contents"
        raise OSError(errno.EINVAL, problem) from error
