"""The collected state of a cluster, as plain values.  :mod:`.collect` fills it in, and the health rules read it."""

from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any, NamedTuple

from qunfs.admin.health.codes import Problem
from qunfs.admin.health.replicas import NOT_RUNNING, ClusterStatus, Suspect
from qunfs.admin.lost_folders import KnownFolder
from qunfs.base.formatting import counted
from qunfs.base.steps import Remedy, Step, Steps, text_of, without_admin
from qunfs.cluster import Client, Cluster
from qunfs.host.deaths import Death
from qunfs.host.mounts import MountRecord
from qunfs.maintenance.snapshots.catalog import CatalogEntry, believed, redated
from qunfs.maintenance.upkeep.garbage_collection import GcNotice
from qunfs.maintenance.upkeep.job_progress import Progress
from qunfs.maintenance.upkeep.mount_heartbeats import Heartbeat
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.maintenance.upkeep.scrubbing import ScrubNotice
from qunfs.net.blocks.messages import CatalogRow, Usage
from qunfs.net.blocks.names import SEALED_BYTES_MAX


@dataclass
class BlockServerStatus:
    """The status of a block server."""

    is_up: bool
    reason: str | None = None
    """The connection error of a block server that is down, or None after a timeout."""
    usage: Usage | None = None
    losses: int | None = None
    """Number of losses of data, such as damaged copies, that the server has had and no scrub has repaired yet."""
    catalog: list[CatalogRow] | None = None
    """The snapshots that this server lists."""
    round_trip_s: float | None = None

    @property
    def is_full(self) -> bool:
        """True if the block server has no space for another block."""
        return self.usage is not None and self.usage.free < SEALED_BYTES_MAX


@dataclass
class PublishedRecords:
    """The scrub, gc, upkeep and mount records that clients publish on the replicas.  Only a client can read them."""

    is_complete: bool = False
    """True if the outcomes of scrubs and upkeep could be read and verified.  It says nothing about ``mounts``."""
    scrub: ScrubNotice | None = None
    """The result of the last scrub."""
    is_scrub_unverified: bool = False
    """True if a scrub's result is stored, but could not be verified."""
    gc: GcNotice | None = None
    """The result of the last gc.  Its ``bytes`` is the space on all block servers that only snapshots hold."""
    upkeep: dict[str, JobRecord] = field(default_factory=dict)
    """Map from job to the record by which it is scheduled: when it last succeeded, and whether it has failed since."""
    lacks_upkeep: bool = False
    """True if no enabled job has ever begun, and no upkeep process on this machine is waiting to begin one."""
    mounts: list[Heartbeat] = field(default_factory=list)
    """The mounts of other machines."""
    has_all_mounts: bool = False
    """True if the mount records of every client that may write were read in time."""
    running: dict[str, Progress] = field(default_factory=dict)
    """The progress of each running job."""
    missing_cause: str = ""
    """Why blocks may have yet to arrive, or "".  :mod:`qunfs.maintenance.upkeep.missing_blocks` defines the values."""


@dataclass
class ProbeResult:
    """The failures of a test read and write, and the servers that were proven to lie during it."""

    failure: str | None = None
    """Why the read or write at the replicas has failed, or None if both worked."""
    block_failures: dict[int, str] = field(default_factory=dict)
    liars: set[int] = field(default_factory=set)
    key_failure: str | None = None
    """Why the client cannot load the key that encrypts file contents, or None."""


class ResizeStage(StrEnum):
    """The stage of a resize (a move to new servers), as a client sees it.  SEALED: the old servers refuse clients."""

    COPYING = "copying"
    SEALED = "sealed"
    SWITCHED = "switched"
    """The new servers admit clients, but this machine lacks the final cluster.toml, which lists only them."""
    UNKNOWN = "unknown"


class ResizeProgress(NamedTuple):
    """The progress of a resize.  ``absent`` lists the new servers that cannot be reached."""

    stage: ResizeStage
    absent: list[int]


@dataclass
class ClusterView:
    """The collected state of a cluster, from which its problems are derived."""

    status: ClusterStatus
    now: float
    rows: list[dict[str, Any]] = field(default_factory=list)
    """A row for each replica in ``status --json`` form, including its local process."""
    blocks: dict[int, BlockServerStatus] = field(default_factory=dict)
    mounts: list[MountRecord] = field(default_factory=list)
    """The running mounts and NFS servers of this machine.  Those of other machines are in ``records``."""
    killed_mounts: list[tuple[MountRecord, str]] = field(default_factory=list)
    """The killed mounts of this machine, each with the command that unmounts it."""
    has_client_keys: bool = True
    """False if this machine has only a server's keys.  Those can neither read ``records`` nor run the probe."""
    records: PublishedRecords = field(default_factory=PublishedRecords)
    resize: ResizeProgress | None = None
    predecessors: ClusterStatus | None = None
    """In a view of a resize's new servers, the status of the old ones, whose types they need."""
    probe: ProbeResult | None = None
    disks_disagree: bool = False
    """True if so many replicas have lost updates that some objects may never work again."""
    inconsistent_snapshot: CatalogEntry | None = None
    """The newest snapshot, if it is not crash-consistent."""
    proofs: list[Suspect] = field(default_factory=list)
    """The proofs against servers that this machine remembers."""
    accusations: list[Suspect] = field(default_factory=list)
    """The proofs that clients claim to have."""
    lost_folders: list[KnownFolder] = field(default_factory=list)
    """The contents folders (mounts' local data directories) that are recorded as lost."""
    client: Client | None = None
    """The client whose keys were used for the queries."""
    missing_disks: dict[int, Remedy] = field(default_factory=dict)
    """The remedy for each of this machine's servers that lacks a disk."""
    unreadable: dict[int, str] = field(default_factory=dict)
    """The last message of each of this machine's replicas that has stopped because it cannot use its data."""
    only_lost_newest: dict[int, bool] = field(default_factory=dict)
    """Whether each unreadable replica has recorded that it may only have lost its newest operations."""
    deaths: dict[int, Death] = field(default_factory=dict)
    """This machine's stopped replicas that a signal has ended.  One that crashes at each start is also unreadable."""
    deaths_of_blocks: dict[int, Death] = field(default_factory=dict)
    """This machine's block servers that their replicas no longer restart."""

    @property
    def cluster(self) -> Cluster:
        """The cluster's configuration.  During a resize, it selects the old or new servers, whichever were queried."""
        return self.status.cluster

    def snapshots(self) -> list[CatalogEntry] | None:
        """Return the snapshots, oldest first, or None if too few block servers have answered."""
        catalogs = {
            server: redated(one.catalog, one.usage.now_ns, int(self.now * 1e9))
            for server, one in self.blocks.items()
            if one.catalog is not None and one.usage is not None
        }
        if len(catalogs) < self.cluster.n - self.cluster.t:
            return None
        return believed(self.cluster.b, catalogs)

    def stopped_without_data(self) -> list[int]:
        """Return this machine's stopped replicas that have run before, and have no data now."""
        return [row["server"] for row in self.rows if row["state"] == NOT_RUNNING and "lacks_data" in row]

    def may_accept_loss(self, server: int) -> bool:
        """Return whether an unreadable replica would start with ``--accept-loss``."""
        return self.only_lost_newest.get(server, False)

    def _allowed(self, steps: Steps) -> Steps:
        """Return the steps for the client that has asked: a confined one is not told to run an admin's commands."""
        return without_admin(steps) if self.client and self.client.volume else steps

    def steps_text(self, *steps: Step) -> str:
        """Return the text of some advice for the client that has asked."""
        return text_of(self._allowed(steps), self.cluster.directory)

    def with_remedy(self, problem: Problem, steps: Steps, dump: str = "FILE") -> Problem:
        """Return a copy of a problem with these steps and their text.

        A step that names no server is applied to the problem's server.  ``dump`` is the file name to suggest for a
        dump.
        """
        steps = self._allowed(
            tuple(step._replace(server=problem.server) if step.server is None else step for step in steps)
        )
        return replace(problem, remedy=text_of(steps, self.cluster.directory, dump), steps=steps)


def level_of(cluster: Cluster) -> str:
    """Format how many lying (b) and faulty (t) servers a cluster tolerates, and its number of servers."""
    return f"b={cluster.b}, t={cluster.t} ({counted(cluster.n, 'server')})"
