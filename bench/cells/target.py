"""A running cell, as jobs and the scheduler see it."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence, Set
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from qunfs.bench.cells.monitor import ReplicaMonitor
from qunfs.bench.rows import Cell, Facts
from qunfs.bench.system import System
from qunfs.cluster.times import DEFAULT_TIMES, Times
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

type OnStep = Callable[[str], object]


@dataclass(frozen=True, slots=True)
class Needs:
    """What a job needs of a temporary cluster.  Jobs with equal needs share their clusters."""

    clients: int = 17
    """Number of names in ``System.clients``, none of which a mount uses.  A user's cluster gives only one."""
    mounts: int = 0
    """The most mounts that the job holds at once, if that is more than a few and not the cell's number."""
    module: str = processes.SERVE
    arguments: tuple[str, ...] = ()
    times: Times = DEFAULT_TIMES
    is_temporary: bool = False
    """True if a user's cluster is refused, because the job does not keep to the directory that it is given."""
    is_used_up: bool = False
    """True if a run changes the cluster for good, so that each needs a new one.  A user's cluster is then refused."""

    @property
    def is_only_client(self) -> bool:
        """True if the job only uses a cluster as its clients do, so that the servers may run anywhere."""
        return self == Needs(clients=self.clients, mounts=self.mounts)


@dataclass(frozen=True, slots=True)
class Access:
    """The options that say how to reach cells, and that no result records."""

    place: Path | None = None
    client: str | None = None
    rival_mounts: Mapping[str, str] = field(default_factory=dict)
    """Map from a rival to the shell command that mounts its directory anew at $MOUNTPOINT."""
    rival_pids: Mapping[str, Sequence[int]] = field(default_factory=dict)


class FaultHadNoEffect(LocalError):
    """Raised if a fault came too late to affect a run, or the lying servers never got to lie."""


@dataclass(slots=True)
class Strike:
    """A cell's fault during one run.  The figures are known when :meth:`Target.faulted` has ended."""

    during: Callable[[], AbstractContextManager[object]] = nullcontext
    """Surrounds each timed part of the run.  A fault that has yet to strike does so inside."""
    struck_after_s: float | None = None
    lies: int | None = None
    block_lies: int | None = None


class Target(ABC):
    """A running cell.  Several may share a cluster, but only one of those is in use at a time."""

    cell: Cell
    scratch: Path
    """A local directory for the job's own files and logs.  It is removed with the target."""
    knows_processes: bool = True
    """False if unknown processes serve it, which cannot then be told from other programs."""

    @property
    def system(self) -> System:
        """The cluster.  Raises LocalError if the cell has none."""
        raise LocalError(f"this job needs a cluster, and cannot run on {self.cell.name}")

    @property
    def servers(self) -> ReplicaMonitor:
        """A connection to the cluster.  Raises LocalError if the cell has none."""
        raise LocalError(f"this job needs a cluster, and cannot run on {self.cell.name}")

    @abstractmethod
    def mounted(self, count: int = 0, options: str = "") -> AbstractContextManager[list[Path]]:
        """Mount anew ``count`` times, or as often as the cell says, and yield the same directory on each mount.

        Files outlast the mounts, so a job removes its own.  ``options`` are added to the cell's.  The block fails if a
        mount has failed requests.  Other targets may have files in the directory too.

        Blocks may be nested.  Each mount is a client of its own, and a nested one starts without cached blocks.  A
        directory that cannot be mounted anew keeps its caches, and refuses a second mount unless it is a temporary one.
        """

    @abstractmethod
    def found(self, silent: Set[int]) -> tuple[Cell, Facts]:
        """Return the cell and the facts of a run that has just ended, in which ``silent`` gave no status."""

    def faulted(self, *, strikes_during: bool) -> AbstractContextManager[Strike]:  # noqa: ARG002
        """Give the servers the cell's fault for the block: at once, or else in ``Strike.during``.

        With ``strikes_during``, raises FaultHadNoEffect at the end if it has not struck, or no liar has lied.
        """
        return nullcontext(Strike())

    def mount_pids(self) -> Sequence[int]:
        """Return the processes of the mounts of the innermost :meth:`mounted` block."""
        return ()

    def server_pids(self) -> Sequence[int]:
        """Return each server's process, or 0 for one that does not run on this machine."""
        return ()

    def statuses(self) -> Sequence[Mapping[str, Any] | None]:
        """Return each server's counters, or None for one that does not reply."""
        return ()
