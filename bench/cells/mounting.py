"""What all targets share that are mounted anew for each use: qunfs, the passthrough, and a rival with a command."""

from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.cells.line import behind
from qunfs.bench.cells.target import Target
from qunfs.bench.rows import Cell
from qunfs.bench.system import MOUNT_END_SECONDS_MAX, detach_below, processes_of, tear_down
from qunfs.cluster.model import TCP_ONLY
from qunfs.host.processes import wait_gone

_AT_ONCE_MAX: Final = 8
"""Most mounts that start at once.  Many more would time out while they wait for the processor."""


class PooledTarget(Target):
    """A target with a temporary directory of its own.  ``line`` is the process of its delay line, if it has one."""

    def __init__(self, cell: Cell, directory: Path, line: int | None) -> None:
        self.cell = cell
        self.scratch = directory / "scratch"
        self.scratch.mkdir()
        self._directory = directory
        # Force TCP, because Unix sockets would bypass the delay.
        self._prefix = [] if line is None else [*behind(line), "env", f"{TCP_ONLY}=1"]
        self._blocks: list[list[int]] = []
        """The mounts' processes for each open :meth:`mounted` block, the outermost first."""

    def mount_pids(self) -> Sequence[int]:
        return self._blocks[-1] if self._blocks else ()

    def pids(self) -> list[int]:
        """Return the processes of all its mounts and servers."""
        return [pid for pids in (self.server_pids(), *self._blocks) for pid in pids if pid]


class Mountable(PooledTarget):
    """A target that a command mounts."""

    _open = 0
    """The number of its present mounts."""

    @abstractmethod
    def _mounter(self, mountpoint: Path, options: str, stack: ExitStack) -> Callable[[], Path]:
        """Return a function for any thread that mounts, and returns the job's directory.  ``stack`` ends afterwards."""

    def _unmount(self, mountpoint: Path) -> None:
        """Unmount, and give the mount's processes time to write what they hold."""
        detach_below(mountpoint)
        wait_gone(processes_of(mountpoint.parent), MOUNT_END_SECONDS_MAX)

    @contextmanager
    def mounted(self, count: int = 0, options: str = "") -> Iterator[list[Path]]:
        first = self._open
        # The paths are the same each time, because a job may have stored them.  None is a prefix of another.
        points = [self._directory / f"{first + rank}.mount" / "mnt" for rank in range(count or self.cell.mounts)]
        with ExitStack() as stack:
            # The threads are joined last, so that an interruption first stops the commands that they wait for.
            threads = stack.enter_context(ThreadPoolExecutor(_AT_ONCE_MAX))
            stack.callback(setattr, self, "_open", first)
            self._open += len(points)
            mounters = []
            for point in points:
                point.mkdir(parents=True)
                stack.callback(tear_down, point.parent)
                mounters.append(self._mounter(point, options, stack))
            tops = [*threads.map(lambda mounter: mounter(), mounters)]
            self._blocks.append([pid for point in points for pid in processes_of(point.parent)])
            stack.callback(self._blocks.pop)
            with ExitStack() as checks:
                for point in points:
                    checks.enter_context(checked_run(point))
                yield tops
            for point in points:
                self._unmount(point)
