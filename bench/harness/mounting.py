"""Mount qunfs or a FUSE passthrough for a benchmark, and estimate a mount's traffic from server counters."""

import contextlib
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from qunfs.base.own_code import daemon_environment, python_command
from qunfs.bench.cells import passthrough
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.harness.runs import ResourceSample
from qunfs.bench.harness.servers import ServerUsage, grown
from qunfs.bench.system import System, mount, unmount
from qunfs.host import mounts
from qunfs.host.processes import wait_gone
from qunfs.protocol.model.errors import LocalError

UNMOUNT_SECONDS_MAX: Final = 20.0
NOT_COUNTED: Final = dict.fromkeys(("peer_bytes_per_op", "repairs_per_op", "retries_per_op"))
"""Result fields that are null for benchmarks on a mount, because server counters cannot supply them."""


class NoServers:
    """An empty implementation of ``Servers`` for file systems that have no replicas."""

    n = q = 1

    def pids(self) -> Sequence[int]:
        """Return no PIDs."""
        return ()

    def ask(self) -> Sequence[None]:
        """Return no counters."""
        return ()


def traffic(before: ResourceSample, after: ResourceSample, q: int) -> dict[str, float]:
    """Estimate a client's bytes, requests and round trips between two samples from the servers' counters."""
    frames = sum(ServerUsage(before.servers, after.servers).requests)
    return {"wire_bytes": _grown(before, after, "wire_bytes"), "requests": frames, "round_trips": frames / q}


def _grown(before: ResourceSample, after: ResourceSample, name: str) -> float:
    """Return the increase of a counter between two samples, summed over all servers."""
    pairs = zip(before.servers, after.servers, strict=True)
    return sum(grown(early, late, name) for early, late in pairs)


def variants_of(also: Sequence[str], options: str = "", name: str = "fuse") -> dict[str, str]:
    """Return the mount options to compare, by label: ``options`` alone, and combined with each entry of ``also``."""
    return {name: options} | {f"{name}, {more}": f"{options},{more}".strip(",") for more in also}


@contextlib.contextmanager
def mounted_with(system: System, options: str) -> Iterator[Sequence[int]]:
    """Mount the cluster as each of its clients for the ``with`` block, and yield the PIDs of the mount processes.

    The block is a :func:`checked_run`.  If it raises an exception, leave the unmounting to the cluster's teardown.
    """
    mount(system, options)
    with checked_run(system.mountpoint):
        yield system.mount_pids()
    unmount(system)


def try_options(system: System, each: Sequence[str]) -> None:
    """Mount once with each option string, so that a typo raises LocalError before any time is spent measuring."""
    for options in each:
        with mounted_with(system, options):
            pass


def passthrough_directories(scratch: Path) -> tuple[Path, Path]:
    """Create the source directory and the mount point for :func:`passed_through` if needed, and return them."""
    source = scratch / "below"
    mountpoint = scratch / "passthrough"
    source.mkdir(exist_ok=True)
    mountpoint.mkdir(exist_ok=True)
    return source, mountpoint


@contextlib.contextmanager
def passed_through(
    source: Path, mountpoint: Path, timeout_s: float, module: str = "qunfs.bench.cells.passthrough"
) -> Iterator[int]:
    """Mount ``source`` through the pyfuse3 passthrough for the ``with`` block, and yield the process's PID."""
    command = python_command(module, str(source), str(mountpoint), "--timeout", str(timeout_s))
    child = subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
        text=True,
        cwd="/",
        env=daemon_environment(),
    )
    assert child.stdout is not None
    try:
        first_line = child.stdout.readline().strip()
        if first_line != passthrough.READY:
            rest = [first_line, *child.stdout.read().splitlines()]
            raise LocalError(f"{mountpoint}: the passthrough cannot be mounted: {rest[-1] or 'no reason given'}")
        yield child.pid
    finally:
        if mounts.filesystem_at(mountpoint) is not None:
            mounts.detach(mountpoint, lazy=True)
        else:
            child.kill()  # If it is still starting, it would go on to mount and then never exit.
        if wait_gone([child.pid], UNMOUNT_SECONDS_MAX):
            child.kill()
        child.wait()
        child.stdout.close()
