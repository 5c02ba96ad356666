"""The kinds of problems, with the severity, impact and remedy of each."""

from dataclasses import dataclass
from enum import Enum, Flag, IntEnum, auto, unique
from typing import Any


class Severity(IntEnum):
    """The severity of a problem.  The worst one decides the verdict of ``status --check``."""

    NOTICE = 0
    UNKNOWN = 1
    WARNING = 2
    CRITICAL = 3


class Impact(Flag):
    """The duties that a server with a problem cannot be relied on for: quorums, metadata, blocks or configuration."""

    NONE = 0
    VOTES = auto()
    """Taking part in the quorums of operations."""
    METADATA = auto()
    BLOCKS = auto()
    CONFIG = auto()
    """Using the newest cluster.toml, and being reachable with it."""


NOTICE, UNKNOWN, WARNING, CRITICAL = Severity
NONE, (VOTES, METADATA, BLOCKS, CONFIG) = Impact.NONE, Impact


@unique
class Code(Enum):
    """A kind of problem.  The names are stable, because programs see them.  DIR and I in a remedy are filled in."""

    UNAVAILABLE = CRITICAL, NONE, "fix the servers' problems"
    NO_SPACE = CRITICAL, NONE, "nothing can be created until there is free space; removing still works"
    BLOCKS_UNWRITABLE = CRITICAL, NONE, "start more block servers, or free space on them"
    RESIZE_PAUSED = CRITICAL, NONE, "if qunfs resize has exited, rerun or --cancel it on its machine: qunfs resize DIR"
    TOO_FEW_DISKS = (
        WARNING,
        NONE,
        "bring back their disks; if those are gone for good: qunfs down DIR && qunfs dump DIR FILE --salvage",
    )
    DATA_MISSING = WARNING, VOTES | METADATA, "restart it with its own disk; to rebuild it instead, start all others"
    REPLICA_DOWN = WARNING, VOTES | METADATA, "check the network, and its log"
    REPLICA_STARTING = WARNING, VOTES, "start the other servers, or repair its links"
    REPLICA_REBUILDING = WARNING, VOTES | METADATA, "wait for it: qunfs rebuild DIR --server I"
    START_UNACKNOWLEDGED = WARNING, VOTES, "repair its links, and do not restore its disk meanwhile"
    DISK_FULL = WARNING, VOTES, "free space on its disk"
    DISK_SPACE_LOW = WARNING, NONE, "free space on its disk before it is full"
    DATA_DELETED = (
        WARNING,
        METADATA,
        "restart no server before qunfs dump DIR FILE has run; then: qunfs rebuild DIR --server I --from-nothing",
    )
    DATA_DAMAGED = WARNING, METADATA, "check its disk; if it does not repair itself: qunfs rebuild DIR --server I"
    CLOCK_WRONG = WARNING, VOTES, "set its clock"
    LINK_BROKEN = WARNING, VOTES, "check the network between them, and their logs, before you stop a server"
    SERVER_LIES = (
        WARNING,
        VOTES | METADATA | BLOCKS,
        "a bad disk can be the cause: check it, and run qunfs rebuild DIR --server I --from-nothing; "
        "if it may have been broken into: qunfs server replace DIR I",
    )
    # It has no impact, or one malevolent client could block all maintenance.
    SERVER_ACCUSED = (
        WARNING,
        NONE,
        "confirm it with qunfs fsck DIR, then rebuild or replace the server; if the client lies, remove that",
    )
    CONFIG_OUTDATED = WARNING, CONFIG, "bring it the newest cluster.toml, and run there: qunfs accept DIR FILE"
    CONFIG_FORKED = WARNING, CONFIG, "compare the files, and bring one of them to all machines"
    BLOCK_SERVER_DOWN = WARNING, VOTES | BLOCKS, "check the network, and the log of its replica"
    BLOCK_SERVER_FAILING = WARNING, VOTES | BLOCKS, "check its disk, and the log of its replica"
    BLOCKS_LOST = WARNING, BLOCKS, "see its log, and run: qunfs contents scrub DIR --quick"
    # A full block server still serves its blocks, and new blocks go to the other servers.
    BLOCK_DISK_FULL = WARNING, NONE, "add space, or remove files and run: qunfs contents gc DIR"
    BLOCK_SPACE_LOW = WARNING, NONE, "to free space, remove files and run: qunfs contents gc DIR"
    SNAPSHOTS_HOLD_SPACE = WARNING, NONE, "the servers' operators can free it: qunfs snapshot drop DIR --before TIME"
    SNAPSHOTS_HOLD_QUOTA = WARNING, NONE, "raise it with qunfs client quota, or: qunfs snapshot drop DIR --before TIME"
    CLIENT_GROWING = WARNING, NONE, "have it remove files, or change its allowance with qunfs client quota"
    CONTENTS_NOT_FETCHED = (
        WARNING,
        NONE,
        "keep the old cluster and remove no files until you have run: qunfs contents scrub DIR --quick --from OLD",
    )
    CONTENTS_UNCONFIRMED = (
        WARNING,
        NONE,
        "scrub, adding --from OLD if a copy is unfinished: qunfs contents scrub DIR --quick",
    )
    FILES_UNREADABLE = (
        WARNING,
        NONE,
        "restore or remove the files that a scrub lists, then scrub again: qunfs contents scrub DIR",
    )
    SNAPSHOTS_DAMAGED = WARNING, NONE, "take a new snapshot; to list the damaged ones, run: qunfs contents scrub DIR"
    COPIES_MISSING = WARNING, NONE, "when the block servers work, run: qunfs contents scrub DIR --quick"
    BLOCK_SERVER_ACCUSED = WARNING, NONE, "if a scrub by a trusted client confirms this: qunfs server replace DIR I"
    UPKEEP_FAILED = WARNING, NONE, "see the log of upkeep"
    UPKEEP_LATE = WARNING, NONE, "see its log, or start: qunfs upkeep DIR"
    SNAPSHOT_MISSED = WARNING, NONE, "see the log of upkeep, or start: qunfs upkeep DIR"
    NAMESPACE_LOST = WARNING, NONE, "before the snapshots expire, restore one of: qunfs snapshot list DIR"
    RESIZE_UNFINISHED = (
        WARNING,
        NONE,
        "copy that file here, or finish the resize on the machine that began it: qunfs resize DIR",
    )
    BLOCKS_UNKNOWN = UNKNOWN, BLOCKS, "upgrade it, or run this command on a client's machine"
    SCRUB_UNKNOWN = UNKNOWN, NONE, "when operations work, run: qunfs contents scrub DIR --quick"
    NO_CONTENTS_KEY = UNKNOWN, NONE, "copy contents.key from another client's folder, or from your backup"
    NO_CLIENT_KEYS = UNKNOWN, NONE, "run this command on a client's machine to see those"
    CLIENT_OUTDATED = NOTICE, CONFIG, "bring the newest cluster.toml there"
    CLIENT_CUT_OFF = NOTICE, CONFIG, "bring it the newest cluster.toml, or check its network"
    CLOCK_SKEWED = NOTICE, NONE, "set the clock"
    UPGRADE_UNFINISHED = NOTICE, NONE, "the next step is shown by: qunfs upgrade DIR"
    RESIZE_RUNNING = NOTICE, NONE, "see: qunfs resize DIR"
    MOUNT_KILLED = NOTICE, NONE, "unmount it, and mount again"
    MOUNT_WAITING = NOTICE, NONE, "bring back the servers that it waits for"
    MOUNT_EXPIRED = NOTICE, NONE, "unmount it, and choose another snapshot"
    SNAPSHOT_INCONSISTENT = NOTICE, NONE, "finish any upgrade, then run: qunfs snapshot take DIR"
    UPDATES_REFUSED = NOTICE, NONE, "see the mount's log"

    def __init__(self, severity: Severity, impact: Impact, remedy: str) -> None:
        self.severity, self.impact, self.remedy = severity, impact, remedy


@dataclass(frozen=True)
class Problem:
    """One thing that is wrong with a server, or with the cluster if ``server`` is None."""

    code: Code
    server: int | None
    summary: str
    """The line of ``status --check``, which scripts may match.  A released one keeps its wording."""
    detail: str = ""
    """A longer form of the summary, with numbers."""
    remedy: str = ""
    peers: tuple[int, ...] = ()
    """For a broken link, the servers at its other end."""

    def __str__(self) -> str:
        return self.detail or self.summary

    def as_object(self) -> dict[str, Any]:
        """Return the problem in ``--json`` form."""
        impact = [str(one.name).lower() for one in self.code.impact]
        kind = {"code": self.code.name, "severity": self.code.severity.name.lower(), "impact": impact}
        return kind | {"server": self.server, "summary": str(self), "remedy": self.remedy}
