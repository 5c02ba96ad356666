"""Start the clusters and directories that cells need, and stop them again."""

from contextlib import ExitStack
from pathlib import Path
from typing import Final

from msgspec import structs

from qunfs.bench.cells.clusters import ClusterTarget, Site, temporary_site
from qunfs.bench.cells.directories import Directory, MountedRival, Passthrough, scratch_directory
from qunfs.bench.cells.existing_cluster import ExistingSite
from qunfs.bench.cells.line import delay_line
from qunfs.bench.cells.mounting import PooledTarget
from qunfs.bench.cells.target import Access, Needs, OnStep, Target
from qunfs.bench.rows import Cell, Fault, Kind
from qunfs.bench.system import temporary_directory
from qunfs.host.mounts import mount_of
from qunfs.protocol.model.errors import LocalError

_MOUNTS_MIN: Final = 16
"""Fewest clients for mounts in a temporary cluster.  Each of the cells that share it may keep some mounts."""


def site_of(cell: Cell) -> Cell:
    """Return a key that is equal for cells that share a cluster: they differ only in their fault and their mounts."""
    return structs.replace(
        cell,
        fault=Fault.HEALTHY,
        mounts=max(cell.mounts, _MOUNTS_MIN),
        mount_options="",
        also="",
        kernel_timeout_s=None,
        delay_ms=0 if cell.delay_line else cell.delay_ms,
        delay_line=False,
    )


def _require_distributable(cell: Cell, needs: Needs) -> None:
    """Raise LocalError if a cell or its job works only with servers on this machine."""
    local = {
        "PBFT": cell.kind is Kind.PBFT,
        "--delay beside a rival": cell.delay_line and cell.delay_ms,
        "this job": not needs.is_only_client,
    }
    for what in filter(local.get, local):
        raise LocalError(f"{what} needs the servers on this machine; leave out --hosts")


class Pool(ExitStack):
    """Running cells.  Leaving the block stops them all, and removes their files.

    ``on_step`` shows progress, and ``on_note`` prints a line that stays.
    """

    def __init__(self, access: Access, on_step: OnStep, on_note: OnStep) -> None:
        super().__init__()
        self._access = access
        self._on_step = on_step
        self._on_note = on_note
        self._targets: dict[tuple[Cell, Needs], PooledTarget] = {}
        self._sites: dict[tuple[Cell, Needs], Site] = {}
        self._lines: dict[float, int] = {}

    def target(self, cell: Cell, needs: Needs) -> Target:
        """Return a running cell, on the cluster of an earlier one if it can share that.  Raises LocalError."""
        is_cluster = cell.kind in (Kind.QUNFS, Kind.PBFT)
        if cell.cluster and not needs.is_only_client:
            raise LocalError("this job changes its cluster, or starts the servers in its own way; leave out --cluster")
        if cell.hosts:
            _require_distributable(cell, needs)
        if cell.cluster or not is_cluster:
            needs = Needs()
        if (cell, needs) not in self._targets:
            self._require_possible(cell)
            self._targets[cell, needs] = self._on_site(cell, needs) if is_cluster else self._in_directory(cell)
        return self._targets[cell, needs]

    def pids(self) -> list[int]:
        """Return the processes that serve any of the cells, apart from their descendants."""
        return [*{pid for target in self._targets.values() for pid in target.pids()}]

    def _require_possible(self, cell: Cell) -> None:
        """Raise LocalError if rows would name a fault or a delay that the cell cannot be given."""
        is_ours = cell.kind is Kind.QUNFS and not cell.cluster
        b = cell.b or 0
        if cell.fault is not Fault.HEALTHY and not (is_ours and cell.fault.victims(b, cell.t or b)):
            raise LocalError(f"the fault {cell.fault} needs a temporary cluster of qunfs that tolerates it")
        if cell.delay_line:
            can_delay = cell.kind is Kind.QUNFS or cell.rival in self._access.rival_mounts
        else:
            can_delay = is_ours or cell.kind is Kind.PBFT
        if cell.delay_ms and not can_delay:
            raise LocalError("--delay needs a temporary cluster, or a --rival-mount for a rival")

    def _line(self, cell: Cell) -> int | None:
        if cell.delay_line and cell.delay_ms not in self._lines:
            self._lines[cell.delay_ms] = self.enter_context(delay_line(cell.delay_ms))
        return self._lines[cell.delay_ms] if cell.delay_line else None

    def _on_site(self, cell: Cell, needs: Needs) -> PooledTarget:
        line = self._line(cell)
        key = (site_of(cell), needs)
        if key not in self._sites:
            if cell.cluster:
                self._sites[key] = ExistingSite(self, Path(cell.cluster), self._access, self._on_step)
            else:
                self._sites[key] = temporary_site(self, *key, self._access, self._on_step)
        site = self._sites[key]
        return ClusterTarget(cell, self.enter_context(temporary_directory(site.system.directory)), line, site)

    def _in_directory(self, cell: Cell) -> PooledTarget:
        line = self._line(cell)
        own = self.enter_context(temporary_directory(self._access.place))
        root = self.enter_context(scratch_directory(Path(cell.directory or own)))
        if cell.kind is Kind.PASSTHROUGH:
            return Passthrough(cell, own, line, root, self._access)
        if cell.rival in self._access.rival_mounts:
            return MountedRival(cell, own, line, root, self._access)
        if cell.kind is Kind.DIRECTORY and cell.directory:
            # If the user forgot to mount, the local disk would look like a very fast qunfs.
            mountpoint, kind = mount_of(root.resolve())
            self._on_note(f"measuring the {kind} file system at {mountpoint}")
        target = Directory(cell, own, line, root, self._access)
        target.require_mounts(cell.mounts)
        return target
