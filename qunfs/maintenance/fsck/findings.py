"""Types for the faults that a file system check finds, and for its report."""

from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from qunfs.maintenance.scan.data_loss import FileWithDataLoss
from qunfs.maintenance.scan.object_lists import ReplicaState

FINDINGS_MAX: Final = 10_000
"""Maximum number of faults of one kind that a check handles.  This bounds its memory and its report.

After a repair, the next check finds the rest.
"""


class FaultKind(StrEnum):
    """The kind of a fault."""

    DANGLING = "dangling-entry"
    """A directory entry refers to an object that does not exist."""
    TYPE = "wrong-type"
    """The file type in a directory entry differs from the object's type."""
    TWICE = "directory-named-twice"
    PARENT = "wrong-parent"
    """A directory's recorded parent is not the directory that contains it."""
    LINKS = "wrong-link-count"
    INDEX = "directory-index"
    """A directory's cookies, counters or link count disagree with its entries."""
    ORPHAN = "orphan"
    """No directory entry refers to the object."""
    CYCLE = "directory-cycle"
    """Directories contain each other in a cycle that is unreachable from the root."""
    VOLUME = "wrong-volume"
    """An object and the directory that contains it lie in different volumes."""
    UNREADABLE = "unreadable"
    """An object's stored rows cannot be parsed."""
    CONTENTS = "contents-without-file"
    """A local content file belongs to no file, or the file's contents are now stored elsewhere."""
    NO_CONTENTS = "file-without-contents"
    """A file's contents are missing from the contents folder that should hold them."""
    SHORT_CONTENTS = "file-with-short-contents"
    """A file's local contents are shorter than its size, and no power cut explains it."""
    OUTDATED_CONTENTS = "file-with-outdated-contents"
    """A file has changed since the contents folder was copied."""
    LOST_BLOCKS = "file-with-lost-blocks"
    """A block of a file's replicated contents is missing from all servers, or is invalid."""
    COPIES = "too-few-copies"
    """Some blocks are stored on fewer than t+b+1 servers."""
    REPLICA = "replica-contradicts"
    """A replica has sent a reply that no correct replica would send."""


class RepairStatus(StrEnum):
    """The repair status of a fault."""

    LEFT = "left"
    REPAIRED = "repaired"


@dataclass(slots=True)
class Fault:
    """One inconsistency in an object, a directory entry or a replica."""

    kind: FaultKind
    obj: int
    where: int = 0
    """The directory that has the faulty entry ``name``, or 0 if the fault concerns no entry."""
    name: bytes = b""
    text: str = ""
    seen: tuple[int, ...] = ()
    """Observed values that a repair uses as its precondition, or the number of a replica that contradicts others."""
    keep: tuple[int, bytes] | None = None
    """For a directory with several names, the parent and name to keep."""
    path: str = ""
    fate: RepairStatus = RepairStatus.LEFT
    why: str = ""
    """Description of what a repair did, or of why it did nothing."""

    @property
    def key(self) -> tuple[FaultKind, int, int, bytes]:
        """The fields that identify the same fault in different walks."""
        return self.kind, self.obj, self.where, self.name


@dataclass(slots=True)
class Report:
    """The results of a file system check."""

    faults: list[Fault] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    """Messages for the user that are not faults."""
    replicas: list[ReplicaState] = field(default_factory=list)
    directories: int = 0
    files: int = 0
    entries: int = 0
    contents: int = 0
    """Number of files in the contents folder that was checked."""
    unseen: int = 0
    """Number of objects for which some replicas hold a newer version than a quorum returns."""
    abandoned_records: dict[int, int] = field(default_factory=dict)
    """Map from client index to a lower bound on the number of unfinished or useless objects that it left."""
    lost_bytes: list[FileWithDataLoss] = field(default_factory=list)
    """Files marked as having lost data.  These are not faults: the namespace is sound, and their users must decide."""

    @property
    def left(self) -> int:
        """Number of faults that have not been repaired."""
        return sum(fault.fate is RepairStatus.LEFT for fault in self.faults)
