"""Detect content files that are outdated, because their file was changed through another copy of the contents folder.

All copies of a folder have the same store id, and the replicas keep no version of local contents.  So the evidence is
in the times:

* At its first use, a copy may lack any change since it was made.  A write cannot be told from a chmod, because its
  mtime may have been set back, so every file with a later ctime is outdated.  ``FOLDER/outdated.json`` lists them.
* From then on, the original may still be in use.  Each commit gives the content file the mtime that it sends, so a
  later mtime on the replicas means a write elsewhere, unless it comes from touch(1), which also sets the atime.
* The original does not know that it has been copied.  So a copy tags the files that it writes, in the digits of their
  atime below a millisecond, and the original applies the previous rule to tagged files only.
"""

import json
import os
from pathlib import Path
from typing import Final

from qunfs.base.paths import OwnerRights, creating, read_small, replacing, sync_directory
from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs import power_cuts
from qunfs.client.vfs.power_cuts import TICK_NS, CopyTimes, PowerCuts
from qunfs.nfs.types import fattr3
from qunfs.protocol.model.errors import LocalError

NAME: Final = "outdated.json"
_FORMAT: Final = 1
_FILE_BYTES_MAX: Final = 1 << 30
_SECOND_NS: Final = 1_000_000_000
_TAG_MODULUS: Final = 1_000_000
_TAG: Final = 271_829


class OutdatedContents:
    """The outdated files of a contents folder, and what is needed to find more.  The caller holds the folder's lock."""

    def __init__(self, folder: Path, cuts: PowerCuts) -> None:
        """Load the list, if there is one.  Raises LocalError."""
        self._path, self._cuts = folder / NAME, cuts
        self.unchecked: CopyTimes | None = cuts.copied
        """When the folder was copied, if its files have not all been compared with the replicas since."""
        self._checked: int | None = None
        """When they last were, or None if the folder is no copy."""
        self.listed: dict[int, tuple[int, int]] = {}
        """Map from each outdated file to the last ctime at which it may have been current, and its contents' mtime."""
        self._is_saved = self.unchecked is None
        try:
            self._read()
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError, LookupError) as error:
            raise LocalError(
                f"{self._path.resolve()} cannot be read ({error}): repair it, or remove it to trust all contents"
            ) from error

    def _read(self) -> None:
        note = json.loads(read_small(self._path, _FILE_BYTES_MAX))
        if note["format"] != _FORMAT:
            raise ValueError("it was written by another release")
        self.listed = {int(obj): (int(ctime), int(mtime)) for obj, ctime, mtime in note["files"]}
        if note["checked"] is not None:
            self._checked = max(int(note["checked"]), self._cuts.earlier_release)
            self._is_saved &= self._checked == note["checked"]
        # A handover removes power.json.  If there is one again, an earlier release has used the folder since.
        if note["unchecked"] is not None and not self._path.with_name(power_cuts.NAME).exists():
            complete, synced, was_unmounted = note["unchecked"]
            self.unchecked = CopyTimes(int(complete), int(synced), bool(was_unmounted))

    def save(self) -> None:
        """Store the list if it has changed.  Do this before replacing ``power.json``.  Raises OSError."""
        if not self._is_saved:
            self._is_saved = True  # This runs in a thread, so the list may change again meanwhile.
            files = [(obj, *times) for obj, times in self.listed.copy().items()]
            note = {"format": _FORMAT, "checked": self._checked, "unchecked": self.unchecked, "files": files}
            try:
                with OwnerRights(self._path.parent), replacing(self._path, "draft") as draft:
                    draft.unlink(missing_ok=True)  # A crash may have left one behind.
                    with creating(draft) as file:
                        file.write(json.dumps(note).encode() + b"\n")
                sync_directory(self._path.parent)
            except OSError:
                self._is_saved = False
                raise

    def note_checked(self, began: int) -> None:
        """Record that all files have been passed to :meth:`includes` since the time ``began``."""
        self.unchecked, self._checked, self._is_saved = None, began, False

    def forget(self, obj: int) -> None:
        """Take a file off the list."""
        if self.listed.pop(obj, None) is not None:
            self._is_saved = False

    @property
    def is_copy(self) -> bool:
        """True if the folder has ever been copied, restored, or moved to another file system."""
        return self._checked is not None or self.unchecked is not None

    def may_include(self, told: fattr3) -> bool:
        """Return whether a file may be outdated, without looking at the disk."""
        return self.is_copy or told.atime % _TAG_MODULUS == _TAG or told.fileid in self.listed

    def is_listed(self, obj: int, contents: os.stat_result) -> bool:
        """Return whether a file is on the list.  A crash may have left it there after its contents were replaced."""
        return obj in self.listed and contents.st_mtime_ns <= self.listed[obj][1]

    def includes(self, told: fattr3, contents: os.stat_result, is_cut: bool) -> bool:
        """Return whether a content file is outdated, and if so list it.  ``is_cut``: it has the truncation mark."""
        obj = told.fileid
        if not self.may_include(told):
            return False
        if self.is_listed(obj, contents) and told.ctime > self.listed[obj][0]:  # The replicas may be restored too.
            return True
        self.forget(obj)
        if self._cuts.striking(told, contents):
            return False
        copied = self.unchecked
        is_being_cut = is_cut and contents.st_size > told.size
        if (copied is not None and _is_changed_since(copied, told, contents, is_being_cut)) or (
            not is_being_cut and self._is_written_elsewhere(told, contents)
        ):
            current = max(self._checked or 0, contents.st_mtime_ns) if copied is None else copied.synced
            self.listed[obj], self._is_saved = (min(current, told.ctime - 1), contents.st_mtime_ns), False
        return obj in self.listed

    def _is_written_elsewhere(self, told: fattr3, contents: os.stat_result) -> bool:
        written = contents.st_mtime_ns + _precision(contents)
        # Whatever the mtime says, a tail that was there before the last change must not pass for an uncommitted write.
        has_shrunk = self.unchecked is None and contents.st_size > told.size and told.ctime > written
        if has_shrunk and (self._checked is None or contents.st_mtime_ns <= self._checked < told.ctime):
            return True
        if not written < told.mtime <= told.ctime or told.mtime == told.atime:
            return False
        if self._checked is not None:
            return told.mtime > self._checked
        return self.unchecked is None or told.mtime > self.unchecked.complete

    def tagged(self, told: fattr3, atime: int | None) -> int | None:
        """Return the atime to send with a change of contents, in place of ``atime``.  None leaves it as it is."""
        has_tag = told.atime % _TAG_MODULUS == _TAG
        # The original has no contents of a newer file, so it needs no tag.
        if self._checked is None or (atime is None if has_tag else told.atime > self._checked):
            return atime
        wanted = told.atime if atime is None else atime
        tagged = wanted - (wanted - _TAG) % _TAG_MODULUS
        return tagged if tagged >= told.atime else tagged + _TAG_MODULUS  # Only the owner may set it back.


def _precision(contents: os.stat_result) -> int:
    """Return by how much a content file's mtime may be off.  Most archives keep only whole seconds."""
    return TICK_NS + (0 if contents.st_mtime_ns % _SECOND_NS else _SECOND_NS)


def _is_changed_since(copied: CopyTimes, told: fattr3, contents: os.stat_result, is_being_cut: bool) -> bool:
    """Return whether a file may have been changed after its contents were copied."""
    written, precision = contents.st_mtime_ns, _precision(contents)
    has_other_mtime = abs(told.mtime - written) > precision
    if told.ctime > WALL.now() + _SECOND_NS:  # A wrong clock has left this ctime, which does not date later changes.
        return has_other_mtime and told.mtime > copied.complete
    if told.ctime <= copied.synced:
        # Under a clock that was set back, a change adds only a nanosecond.  But uncommitted writes would be later.
        has_shrunk = contents.st_size > told.size and told.ctime > written + precision - TICK_NS
        return copied.was_unmounted and has_shrunk and not is_being_cut
    if copied.was_unmounted or told.ctime > contents.st_ctime_ns + TICK_NS:
        return True
    # The folder was in use, or its mount was killed, so the copy may well have this change.  Programs such as tar set
    # an earlier mtime right after they write.
    return has_other_mtime and not is_being_cut and (told.mtime > written or told.ctime > written + _SECOND_NS)
