"""Start the clusters and directories that cells need, and stop them again."""

from contextlib import ExitStack

from qunfs.bench.cells.target import Access, Needs, OnStep, Target
from qunfs.bench.rows import Cell


def site_of(cell: Cell) -> Cell:
    """Return a key that is equal for cells that share a cluster: they differ only in their fault and their mounts."""
    raise NotImplementedError


class Pool(ExitStack):
    """Running cells.  Leaving the block stops them all, and removes their files."""

    def __init__(self, access: Access, on_step: OnStep) -> None:
        super().__init__()
        self._access = access
        self._on_step = on_step

    def target(self, cell: Cell, needs: Needs) -> Target:
        """Return a running cell, on the cluster of an earlier one if it can share that.  Raises LocalError."""
        raise NotImplementedError

    def pids(self) -> list[int]:
        """Return the processes that serve any of the cells, apart from their descendants."""
        raise NotImplementedError
