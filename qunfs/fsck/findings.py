"""These types say what a check has found, and what became of it."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from qunfs.scan.census import ReplicaState as ReplicaState
from qunfs.scan.noted import NotedFile

FINDINGS_MAX: Final = 10_000
"""One check handles at most so many faults of a kind, which bounds its memory and its report.

After a repair, the next check finds the rest.
"""


class Kind(StrEnum):
    """A fault's kind says what is wrong."""

    DANGLING = "dangling-entry"
    """A name leads to an object that is not there."""
    TYPE = "wrong-type"
    """An entry records another type than its object has."""
    TWICE = "directory-named-twice"
    PARENT = "wrong-parent"
    """A directory records another parent than the one that names it."""
    LINKS = "wrong-link-count"
    INDEX = "directory-index"
    """Cookies, counters or the link count of a directory do not fit its entries."""
    ORPHAN = "orphan"
    """No name leads to an object."""
    CYCLE = "directory-cycle"
    """Directories name each other, and no name outside leads to them."""
    UNREADABLE = "unreadable"
    """An object's rows make no sense."""
    CONTENTS = "contents-without-file"
    """Local contents belong to no file, or their file has moved to another store."""
    NO_CONTENTS = "file-without-contents"
    """A file's contents should be in this folder, and are not."""
    SHORT_CONTENTS = "file-with-short-contents"
    """A file's local contents have lost their end, and no power cut explains it."""
    LOST_BLOCKS = "file-with-lost-blocks"
    """A part of a file's replicated contents is on no server, or makes no sense."""
    COPIES = "too-few-copies"
    """Fewer than t+b+1 servers have some blocks."""
    REPLICA = "replica-contradicts"
    """A replica said what a correct one does not say."""


class Fate(StrEnum):
    """A fault's fate says whether it was repaired."""

    LEFT = "left"
    REPAIRED = "repaired"


@dataclass(slots=True)
class Fault:
    """A fault is one thing that is wrong with an object, an entry of a directory, or a replica."""

    kind: Kind
    obj: int
    where: int = 0
    name: bytes = b""
    text: str = ""
    seen: tuple[int, ...] = ()
    """A repair depends on these numbers that were seen.  Their meaning depends on the kind."""
    keep: tuple[int, bytes] | None = None
    """If a directory is named twice, this is the parent and the name that stay."""
    path: str = ""
    fate: Fate = Fate.LEFT
    why: str = ""
    """If a repair was tried, this says what it did or why it did nothing."""

    @property
    def key(self) -> tuple[Kind, int, int, bytes]:
        """Return what identifies the fault from one walk to the next."""
        return self.kind, self.obj, self.where, self.name


@dataclass(slots=True)
class Report:
    """A report has all that a check has to say."""

    faults: list[Fault] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    """These lines are worth saying, but are no faults."""
    replicas: list[ReplicaState] = field(default_factory=list)
    directories: int = 0
    files: int = 0
    entries: int = 0
    contents: int = 0
    unseen: int = 0
    """So many objects have a newer version at some replicas than a quorum shows."""
    litter: dict[int, int] = field(default_factory=dict)
    """For each client's number, this says how many objects it has littered at least."""
    lost_bytes: list[NotedFile] = field(default_factory=list)
    """These files are no faults: the namespace is sound, and only their users can say what is to become of them."""

    @property
    def left(self) -> int:
        """Return how many faults are not repaired."""
        return sum(fault.fate is Fate.LEFT for fault in self.faults)
