"""Mounts for a block, ours and a plain passthrough, and what the servers' counters tell of one."""

import contextlib
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from qunfs.bench.harness import passthrough
from qunfs.bench.harness.runs import Look
from qunfs.bench.harness.servers import grown
from qunfs.bench.system import System, mount, unmount
from qunfs.host import mounts
from qunfs.host.processes import wait_gone
from qunfs.protocol.model.errors import LocalError

UNMOUNT_SECONDS_MAX: Final = 20.0
NOT_COUNTED: Final = dict.fromkeys(("peer_bytes_per_op", "repairs_per_op", "retries_per_op"))
"""What the servers' counters do not tell of a mount."""


class NoServers:
    """What there is to measure where no replicas take part."""

    n = q = 1

    def pids(self) -> Sequence[int]:
        """None."""
        return ()

    def ask(self) -> Sequence[None]:
        """Nobody."""
        return ()


def traffic(before: Look, after: Look, q: int) -> dict[str, float]:
    """What a client would have counted between two looks, from the servers' counters."""
    frames = _grown(before, after, "frames")
    return {"wire_bytes": _grown(before, after, "wire_bytes"), "requests": frames, "round_trips": frames / q}


def _grown(before: Look, after: Look, name: str) -> float:
    pairs = zip(before.servers, after.servers, strict=True)
    return sum(grown(early, late, name) for early, late in pairs)


def variants_of(also: Sequence[str], options: str = "", name: str = "fuse") -> dict[str, str]:
    """Mount options by the variant's name: ``options`` alone, and with each of ``also``."""
    return {name: options} | {f"{name}, {more}": f"{options},{more}".strip(",") for more in also}


@contextlib.contextmanager
def mounted_with(system: System, options: str) -> Iterator[Sequence[int]]:
    """A new mount for the block; its processes.  After an error it is left to the end of the system."""
    mount(system, options)
    yield system.mount_pids()
    unmount(system)


def try_options(system: System, each: Sequence[str]) -> None:
    """Raises LocalError for options that a mount refuses, so that a misspelt one costs no run."""
    for options in each:
        with mounted_with(system, options):
            pass


def passthrough_directories(scratch: Path) -> tuple[Path, Path]:
    """The source and the mount point for :func:`passed_through`, made if they are not there."""
    source, mountpoint = scratch / "below", scratch / "passthrough"
    source.mkdir(exist_ok=True)
    mountpoint.mkdir(exist_ok=True)
    return source, mountpoint


@contextlib.contextmanager
def passed_through(
    source: Path, mountpoint: Path, timeout_s: float, module: str = "qunfs.bench.harness.passthrough"
) -> Iterator[int]:
    """A plain pyfuse3 mount of a directory for the block; its process."""
    command = [sys.executable, "-m", module, str(source), str(mountpoint), "--timeout", str(timeout_s)]
    child = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True, text=True, cwd="/"
    )
    assert child.stdout is not None
    try:
        said = child.stdout.readline().strip()
        if said != passthrough.READY:
            rest = [said, *child.stdout.read().splitlines()]
            raise LocalError(f"{mountpoint}: the passthrough cannot be mounted: {rest[-1] or 'no reason given'}")
        yield child.pid
    finally:
        if mounts.filesystem_at(mountpoint) is not None:
            mounts.detach(mountpoint, lazy=True)
        else:
            child.kill()  # interrupted while it starts: it would mount, and wait for ever
        if wait_gone([child.pid], UNMOUNT_SECONDS_MAX):
            child.kill()
        child.wait()
        child.stdout.close()
