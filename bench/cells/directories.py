"""Cells without a cluster: a plain directory, the FUSE passthrough, and another file system, which is a *rival*."""

import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Set
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import structs

from qunfs.base.own_code import python_command
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.cells.mounting import Mountable, PooledTarget
from qunfs.bench.cells.target import Access
from qunfs.bench.rows import Cell, Facts
from qunfs.bench.system import run_checked, scratch_name, storage_of, uninterrupted
from qunfs.host import mounts
from qunfs.host.fuse_checks import require_fuse
from qunfs.protocol.model.errors import LocalError

_MOUNT_SECONDS_MAX: Final = 120.0
_KERNEL_TIMEOUT_S: Final = 1.0
"""The passthrough's default, which is that of a qunfs mount."""


@contextmanager
def scratch_directory(directory: Path) -> Iterator[Path]:
    """Yield a new directory among the user's files, and remove it on exit.  Raises LocalError."""
    own = directory.absolute() / scratch_name()
    try:
        try:
            own.mkdir(mode=0o700)
        except OSError as error:
            raise LocalError(f"{directory}: {error.strerror}; name a directory that you can write to") from error
        yield own
    finally:
        with uninterrupted():
            try:
                remove_tree(own)
            except OSError as error:
                if own.exists():
                    raise LocalError(f"cannot remove {own}: {error.strerror}; remove it yourself") from error


class Serverless(PooledTarget):
    """A target whose files are in the directory ``root``."""

    def __init__(self, cell: Cell, directory: Path, line: int | None, root: Path, access: Access) -> None:
        super().__init__(cell, directory, line)
        self.root = root
        self._access = access
        self._serving = access.rival_pids.get(cell.rival, ())
        # Unnamed processes of a rival, or of a FUSE file system, would count as other programs.
        is_fuse = cell.directory and mounts.mount_of(root.resolve())[1].startswith("fuse")
        self.knows_processes = bool(self._serving) or not (cell.rival or is_fuse)

    def found(self, silent: Set[int]) -> tuple[Cell, Facts]:  # noqa: ARG002
        return structs.replace(self.cell, copy=0), Facts(**storage_of(self.root))

    def pids(self) -> list[int]:
        return [*super().pids(), *self._serving]


class Directory(Serverless):
    """A directory that is used as it is."""

    def require_mounts(self, count: int) -> None:
        """Raise LocalError if one directory would pass for several mounts of the user's file system."""
        if count > 1 and self.cell.directory:
            remedy = f"give --rival-mount {self.cell.rival}=COMMAND" if self.cell.rival else "make it a --rival"
            raise LocalError(f"{self.cell.directory} must be mounted {count} times at once: {remedy}")

    @contextmanager
    def mounted(self, count: int = 0, options: str = "") -> Iterator[list[Path]]:  # noqa: ARG002
        count = count or self.cell.mounts
        self.require_mounts(len(self._blocks) + count)
        self._blocks.append([])
        try:
            with checked_run(self.root):
                yield [self.root] * count
        finally:
            self._blocks.pop()


class Passthrough(Serverless, Mountable):
    """A directory behind :mod:`.passthrough`."""

    def _mounter(self, mountpoint: Path, options: str, stack: ExitStack) -> Callable[[], Path]:  # noqa: ARG002
        require_fuse()
        seconds = _KERNEL_TIMEOUT_S if self.cell.kernel_timeout_s is None else self.cell.kernel_timeout_s

        def mount() -> Path:
            run_checked(python_command("qunfs.bench.cells.passthrough", str(self.root), str(mountpoint), str(seconds)))
            return mountpoint

        return mount


class MountedRival(Serverless, Mountable):
    """A rival with a shell command that mounts its directory at $MOUNTPOINT, and then returns."""

    def _mounter(self, mountpoint: Path, options: str, stack: ExitStack) -> Callable[[], Path]:  # noqa: ARG002
        return partial(self._mount, mountpoint)

    def _mount(self, mountpoint: Path) -> Path:
        # A pipe would stay open for as long as the command's daemon runs.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            try:
                code = subprocess.call(
                    # The mount point is passed as $0, so that cleanup can find the process by its command line.
                    [*self._prefix, "/bin/sh", "-c", self._access.rival_mounts[self.cell.rival], mountpoint],
                    env={**os.environ, "MOUNTPOINT": str(mountpoint)},
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                    timeout=_MOUNT_SECONDS_MAX,
                )
            except subprocess.TimeoutExpired:
                raise LocalError("the mount command did not return; it must not stay in the foreground") from None
            if code != 0:
                output.seek(0)
                lines = output.read().splitlines() or [f"exit code {code}"]
                raise LocalError(f"the mount command failed: {lines[-1]}")
        top = mountpoint / self.root.name
        if mounts.filesystem_at(mountpoint) is None or not top.is_dir():
            raise LocalError(f"the mount command must mount {self.root.parent} again, at $MOUNTPOINT")
        return top
