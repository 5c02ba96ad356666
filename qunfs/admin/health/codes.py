"""The kinds of problems, with the severity, impact and general remedy of each.

:mod:`.problems` decides which of them a cluster has, and explains what severity and impact mean.
"""

from dataclasses import dataclass, field
from enum import Enum, Flag, IntEnum, auto, unique
from typing import Any

from qunfs.base.steps import OR, Do, Step, Steps, note, text_of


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
NONE = Impact.NONE
(VOTES, METADATA, BLOCKS, CONFIG) = Impact
FAULT = VOTES | METADATA | BLOCKS
"""A server is fit if none of its problems has any of these impacts.  Otherwise it is one of the t faults."""


@unique
class Code(Enum):
    """A kind of problem, defined as its severity, its impact, and the steps of its general remedy.

    The names are stable, because programs see them.  DIR and I in a remedy stand for the cluster's directory and the
    server's number, and are filled in.
    """

    DISKS_DISAGREE = CRITICAL, NONE, Step(Do.STOP_AND_SALVAGE, "save the names for a new cluster:")
    UNAVAILABLE = CRITICAL, NONE, note("fix the servers' problems")
    NO_SPACE = CRITICAL, NONE, note("nothing can be created until there is free space; removing still works")
    BLOCKS_UNWRITABLE = CRITICAL, NONE, note("start more block servers, or free space on them")
    RESIZE_PAUSED = CRITICAL, NONE, Step(Do.RESIZE, "rerun or --cancel it on its machine:", "qunfs resize has exited")
    TOO_FEW_DISKS = (
        WARNING,
        NONE,
        note("bring back their disks"),
        Step(Do.STOP_AND_SALVAGE, condition="those are gone for good"),
    )
    DATA_MISSING = (
        WARNING,
        VOTES | METADATA,
        note("restart it with its own disk; to rebuild it instead, start all others"),
    )
    REPLICA_DOWN = WARNING, VOTES | METADATA, note("check the network, and its log")
    REPLICA_STARTING = WARNING, VOTES, note("start the other servers, or repair its links")
    REPLICA_REBUILDING = WARNING, VOTES | METADATA, Step(Do.REBUILD, "wait for it:")
    REGISTERS_MISSING = WARNING, METADATA, note("start the other servers; if it stays, see its log")
    START_UNACKNOWLEDGED = WARNING, VOTES, note("repair its links, and do not restore its disk meanwhile")
    DISK_FULL = WARNING, VOTES, note("free space on its disk")
    DISK_SPACE_LOW = WARNING, NONE, note("free space on its disk before it is full")
    DATA_DELETED = (
        WARNING,
        METADATA,
        Step(Do.DUMP, "restart no server before", after=" has run"),
        Step(Do.FROM_NOTHING, "then:"),
    )
    DATA_DAMAGED = WARNING, METADATA, note("check its disk"), Step(Do.REBUILD, condition="it does not repair itself")
    CLOCK_WRONG = WARNING, VOTES, note("set its clock")
    LINK_BROKEN = WARNING, VOTES, note("check the network between them, and their logs, before you stop a server")
    TYPE_MISSING = WARNING, VOTES, note("give its folder types the others' file"), Step(Do.RELOAD, "then, there:")
    TYPES_DIFFER = (
        WARNING,
        VOTES,
        note("give every server's folder types the same file"),
        Step(Do.RELOAD, "then, there:"),
    )
    CLIENT_CUT_OFF = (
        WARNING,
        VOTES,
        Step(Do.ACCEPT, "check its network, or if its cluster.toml stays outdated, run there:"),
        Step(Do.REMOVE_CLIENT, condition="that cannot be done", argument="NAME"),
    )
    SERVER_LIES = (
        WARNING,
        VOTES | METADATA | BLOCKS,
        Step(Do.FROM_NOTHING, "a bad disk can be the cause: check it, and run"),
        Step(Do.REPLACE, condition="it may have been broken into"),
    )
    SERVER_IN_DRILL = WARNING, VOTES | METADATA, Step(Do.STOP_DRILL, "wait until it ends, or run on its machine:")
    # An accusation has no impact.  Otherwise one malevolent client could block all maintenance.
    SERVER_ACCUSED = (
        WARNING,
        NONE,
        Step(Do.FSCK, "confirm it with", after=", then rebuild or replace the server"),
        note("remove that", "the client lies"),
    )
    CONFIG_OUTDATED = WARNING, CONFIG, Step(Do.ACCEPT, "to review the newest file, run there:")
    CONFIG_FORKED = WARNING, CONFIG, note("compare the files, and bring one of them to all machines")
    BLOCK_SERVER_DOWN = WARNING, VOTES | BLOCKS, note("check the network, and the log of its replica")
    BLOCK_SERVER_FAILING = WARNING, VOTES | BLOCKS, note("check its disk, and the log of its replica")
    BLOCKS_LOST = WARNING, BLOCKS, Step(Do.SCRUB, "see its log, and run:", argument="--quick")
    # A full block server still serves its blocks, and new blocks go to the other servers.
    BLOCK_DISK_FULL = WARNING, NONE, note("add space"), Step(Do.GC, "remove files and run:", joint=OR)
    BLOCK_SPACE_LOW = WARNING, NONE, Step(Do.GC, "to free space, remove files and run:")
    SNAPSHOTS_HOLD_SPACE = WARNING, NONE, Step(Do.DROP_SNAPSHOTS, "the servers' operators can free it:")
    SNAPSHOTS_HOLD_QUOTA = (
        WARNING,
        NONE,
        Step(Do.SET_QUOTA, "raise it with"),
        Step(Do.DROP_SNAPSHOTS, "or:", joint=", "),
    )
    CLIENT_GROWING = (
        WARNING,
        NONE,
        note("have it remove files"),
        Step(Do.SET_QUOTA, "change its allowance with", joint=OR),
    )
    CONTENTS_NOT_FETCHED = (
        WARNING,
        NONE,
        Step(Do.SCRUB, "keep the old cluster and remove no files until you have run:", argument="--quick --from OLD"),
    )
    CONTENTS_UNCONFIRMED = (
        WARNING,
        NONE,
        Step(Do.SCRUB, "scrub, adding --from OLD if a copy is unfinished:", argument="--quick"),
    )
    FILES_UNREADABLE = (
        WARNING,
        NONE,
        Step(Do.SCRUB, "restore or remove the files that a scrub lists, then scrub again:"),
    )
    FOLDER_LOST = WARNING, NONE, note("restore it"), Step(Do.GIVE_UP_FOLDER, "give it up:", argument="FOLDER", joint=OR)
    FOLDER_FULL = WARNING, NONE, note("remove files, or enlarge its file system")
    SNAPSHOTS_DAMAGED = (
        WARNING,
        NONE,
        note("take a new snapshot"),
        Step(Do.SCRUB, "to list the damaged ones, and again once they have expired or are dropped, run:"),
    )
    COPIES_MISSING = WARNING, NONE, Step(Do.SCRUB, "when the block servers work, run:", argument="--quick")
    BLOCK_SERVER_ACCUSED = (
        WARNING,
        NONE,
        Step(Do.REPLACE, condition="a scrub by a trusted client confirms this"),
        Step(Do.SCRUB, "then:"),
    )
    UPKEEP_FAILED = WARNING, NONE, note("see the log of upkeep")
    UPKEEP_LATE = WARNING, NONE, note("see its log"), Step(Do.UPKEEP, "start:", joint=OR)
    SNAPSHOT_MISSED = WARNING, NONE, note("see the log of upkeep"), Step(Do.UPKEEP, "start:", joint=OR)
    NAMESPACE_LOST = (
        WARNING,
        NONE,
        note("bring their disks back"),
        Step(Do.ACCEPT_LOST_NAMESPACE, "restore a snapshot or dump, and then run:", joint=OR),
    )
    RESIZE_UNFINISHED = (
        WARNING,
        NONE,
        note("copy that file here"),
        Step(Do.RESIZE, "finish the resize on the machine that began it:", joint=OR),
    )
    # The server may well be healthy, but no command may count on that.
    NAME_LOOKUP_FAILED = UNKNOWN, VOTES | METADATA | BLOCKS, note("check this machine's name servers")
    SCRUB_UNKNOWN = UNKNOWN, NONE, Step(Do.SCRUB, "when operations work, run:", argument="--quick")
    NO_CONTENTS_KEY = UNKNOWN, NONE, note("copy contents.key from another client's folder, or from your backup")
    NO_CLIENT_KEYS = UNKNOWN, NONE, note("run this command on a client's machine to see those")
    CLIENT_OUTDATED = NOTICE, CONFIG, note("the mount's log says why")
    DATA_REPAIRED = NOTICE, NONE, note("check its disk, which may be failing")
    CLOCK_SKEWED = NOTICE, NONE, note("set the clock")
    UPGRADE_UNFINISHED = NOTICE, NONE, Step(Do.UPGRADE, "the next step is shown by:")
    RESIZE_RUNNING = NOTICE, NONE, Step(Do.RESIZE, "see:")
    MOUNT_KILLED = NOTICE, NONE, note("unmount it, and mount again")
    MOUNT_WAITING = NOTICE, NONE, note("bring back the servers that it waits for")
    MOUNT_EXPIRED = NOTICE, NONE, note("unmount it, and choose another snapshot")
    UPKEEP_NEVER_RAN = NOTICE, NONE, Step(Do.UPKEEP, "start:", "it runs on no machine")
    NO_SNAPSHOTS = NOTICE, NONE, Step(Do.SCHEDULE_SNAPSHOTS, "to take them regularly:", argument="1h:2d 1d:30d")
    SNAPSHOTS_EXPIRING = NOTICE, NONE, note("prolong it if you need it"), Step(Do.TAKE_SNAPSHOT, "run:", joint=OR)
    SNAPSHOT_INCONSISTENT = NOTICE, NONE, Step(Do.TAKE_SNAPSHOT, "run:")
    UPDATES_REFUSED = NOTICE, NONE, note("see the mount's log")

    def __init__(self, severity: Severity, impact: Impact, *steps: Step) -> None:
        self.severity = severity
        self.impact = impact
        self.steps = steps
        self.remedy = text_of(steps)


@dataclass(frozen=True)
class Problem:
    """One thing that is wrong with a server, or with the cluster if ``server`` is None."""

    code: Code
    server: int | None
    summary: str
    """The line of ``status --check``.  Scripts may match it, so a change needs a line in the changelog."""
    detail: str = ""
    """A longer form of the summary, with numbers."""
    remedy: str = ""
    """The text of the steps."""
    peers: tuple[int, ...] = ()
    """For a broken link, the servers at its other end."""
    steps: Steps = field(default=(), compare=False)
    clause: tuple[str, str] | None = field(default=None, compare=False)
    """A noun ("replica" or "block server") and the text after its number.  Servers with equal ones share a line."""

    def __str__(self) -> str:
        return self.detail or self.summary

    def as_object(self) -> dict[str, Any]:
        """Return the problem in ``--json`` form."""
        impact = [str(one.name).lower() for one in self.code.impact]
        kind = {"code": self.code.name, "severity": self.code.severity.name.lower(), "impact": impact}
        return kind | {"server": self.server, "summary": str(self), "remedy": self.remedy}


def problem_about(code: Code, noun: str, server: int, text: str, reason: str = "", steps: Steps = ()) -> Problem:
    """Return a problem whose summary begins with the name of a replica or block server.  Its detail adds ``reason``."""
    name = f"{noun} {server}: "
    if not reason:
        return Problem(code, server, name + text, steps=steps, clause=(noun, text))
    longer = f"{text}; {reason}"
    return Problem(code, server, name + text, name + longer, steps=steps, clause=(noun, longer))
