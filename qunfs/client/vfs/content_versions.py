"""Versions of local contents, which show whether a content file is the one that the replicas expect.

Each commit gives a file a new *version*.  The replicas keep it in the attribute ``generation``, and the folder in the
content file's name, which every backup tool preserves.  A version is an integer with three fields:

* The *number* grows with each commit from the folder.  It is 0 for a file that has no version yet.
* A flag shows that the contents were synced before the commit.
* The *run* is a random id for one start of a mount or NFS server.  It tells apart the commits of two copies.

A content file is renamed after the writes that the version covers, and before the commit.  So its name also has the
*base*, the last version that the replicas had confirmed then.  ``FOLDER/runs`` lists the folder's runs in order.
"""

import os
import re
import secrets
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base.paths import OwnerRights
from qunfs.objects.codes import VERSION_END

_RUN_END: Final = 1 << 21
_SYNCED: Final = _RUN_END
_NUMBER_SHIFT: Final = 22
_NUMBER_END: Final = VERSION_END >> _NUMBER_SHIFT
"""The layout of a version: bits 0 to 20 are the run, bit 21 is the synced flag, and the rest is the number."""
_SUFFIX: Final = re.compile(r"\.([0-9a-f]{1,16})-([0-9a-f]{1,16})|")


def number_of(version: int) -> int:
    """Return a version's number."""
    return version >> _NUMBER_SHIFT


def run_of(version: int) -> int:
    """Return the id of the run that made a version."""
    return version % _RUN_END


def is_synced(version: int) -> bool:
    """Return whether a version was on the disk when it was committed."""
    return bool(version & _SYNCED)


class ContentName(NamedTuple):
    """The versions in a content file's name.  A file of an earlier release has neither."""

    base: int = 0
    version: int = 0

    @classmethod
    def of(cls, committed: int) -> ContentName:
        """Return the name for contents that are exactly what the replicas have."""
        return cls(committed, committed) if number_of(committed) else cls()

    @classmethod
    def parse(cls, suffix: str) -> ContentName | None:
        """Parse what follows the object's id in a file name, or return None if no content file is named so."""
        found = _SUFFIX.fullmatch(suffix)
        if found is None:
            return None
        return cls(int(found[1] or "0", 16), int(found[2] or "0", 16))

    @property
    def suffix(self) -> str:
        return f".{self.base:x}-{self.version:x}" if self.version else ""

    def is_at(self, committed: int) -> bool:
        """Return whether the contents have the replicas' version, or neither side has one."""
        return self.version == (committed if number_of(committed) else 0)

    def includes(self, committed: int) -> bool:
        """Return whether the contents have the replicas' version, or a later one whose commit has not arrived."""
        number = number_of(committed)
        if not number or committed in self:  # It is the base or the version.
            return True
        return run_of(committed) == run_of(self.version) and number < number_of(self.version)


NO_VERSION: Final = ContentName()


class Run:
    """The source of the versions that one mount or NFS server commits."""

    def __init__(self) -> None:
        # When another store takes a file over, the replicas add 1 to its version, which must not change the number.
        self.id: Final = 1 + secrets.randbelow(_RUN_END // 2)
        self.number = 0
        """The highest number that has been used in this folder."""

    def pass_number(self, number: int) -> None:
        """Use only numbers above ``number`` from now on.

        A number in the upper half of the range is ignored, because a faulty client may have made it up to exhaust them.
        """
        if self.number < number < _NUMBER_END // 2:
            self.number = number

    def next_version(self, *earlier: int, synced: bool = False) -> int:
        """Return a new version that follows the ``earlier`` ones."""
        for version in earlier:
            self.pass_number(number_of(version))
        self.number += 1
        return self.number << _NUMBER_SHIFT | _SYNCED * synced | self.id


class RunHistory:
    """The list of a folder's runs, in ``FOLDER/runs``.

    If the replicas were restored from a backup, it shows whether their old version of a file came from this folder.
    """

    def __init__(self, folder: Path, present: int) -> None:
        self._path = folder / "runs"
        self._present = present

    def add_present(self) -> None:
        """Append the present run.  Raises OSError."""
        with OwnerRights(self._path.parent):
            fd = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        with open(fd, "wb") as file:
            file.write(b"%x\n" % self._present)

    @cached_property
    def _places(self) -> dict[bytes, int]:
        """Map from each run's id, in hexadecimal, to its position in the list."""
        lines = []
        with suppress(FileNotFoundError):
            lines = self._path.read_bytes().split()
        return {run: place for place, run in enumerate([*lines, b"%x" % self._present])}

    def leads_to(self, committed: int, name: ContentName) -> bool:
        """Return whether a version came before a content file's in this folder.  Raises OSError.

        A lower number is not enough: after a restore, another copy of the folder uses the same numbers again.
        """
        first, last = (self._places.get(b"%x" % run_of(version), -1) for version in (committed, name.version))
        return 0 <= first <= last and number_of(committed) < number_of(name.base)
