"""The file systems that a benchmark compares.

A target is a qunfs mount, a local baseline (the FUSE passthrough or a plain directory), or another file
system that the user supplies (*rival*).
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from qunfs.base.trees import remove_tree
from qunfs.bench.clocks import REAL_TIME, Clocks
from qunfs.bench.harness.cpu_usage import with_descendants
from qunfs.bench.harness.mounting import NoServers, mounted_with, passed_through, passthrough_directories
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import FOREIGN_MAX, WITHOUT_SERVERS, Figures
from qunfs.bench.harness.runs import FaultScope, Servers
from qunfs.bench.system import System, scratch_name, storage_of, uninterrupted
from qunfs.protocol.model.errors import LocalError

_SINGLE_CLIENT: Final = {"clients": 1, "processes": 1}


@dataclass(frozen=True, slots=True)
class BenchmarkTarget:
    """A file system to run a workload on, with the means to mount and monitor it."""

    configuration: Figures
    root: Path
    servers: Servers
    mounted: Callable[[], contextlib.AbstractContextManager[Sequence[int]]]
    """A context manager factory that mounts the file system afresh and yields the PIDs of the mount processes."""
    trial: Callable[[Callable[[FaultScope], Figures]], Figures] = lambda measure: measure(contextlib.nullcontext)
    """A wrapper that runs one measurement with this target's server fault, if any, and returns the result record."""
    pids: Sequence[int] = ()
    """PIDs of long-running processes that, with their descendants, serve this target in addition to ``servers``."""
    clocks: Clocks = REAL_TIME
    more_roots: Sequence[Path] = ()
    """The same directory as ``root`` on any further mounts."""


def mounts_of(system: System, servers: Servers, variants: Mapping[str, str]) -> list[BenchmarkTarget]:
    """Return one benchmark target per set of mount options in ``variants``.  The cluster must not be mounted yet."""
    return [
        BenchmarkTarget(
            configuration(system, "", variant=variant, **_SINGLE_CLIENT),
            system.mountpoint,
            servers,
            partial(mounted_with, system, options),
            clocks=system.clocks,
            more_roots=[other.mountpoint for other in system.by_rank()[1:]],
        )
        for variant, options in variants.items()
    ]


def baselines(scratch: Path, timeout_s: float) -> list[BenchmarkTarget]:
    """Return the two local baselines: a FUSE passthrough mount, and the plain directory behind it."""
    below, top = passthrough_directories(scratch)

    @contextlib.contextmanager
    def passthrough() -> Iterator[Sequence[int]]:
        with passed_through(below, top, timeout_s) as pid:
            yield [pid]

    return [
        BenchmarkTarget({"variant": "passthrough", **_SINGLE_CLIENT, **WITHOUT_SERVERS}, top, NoServers(), passthrough),
        _plain_directory("directory", below),
    ]


@contextlib.contextmanager
def rival(name: str, directory: Path) -> Iterator[BenchmarkTarget]:
    """Yield a benchmark target for a scratch directory on another file system, and remove the directory on exit.

    Raises LocalError.
    """
    own = directory.absolute() / scratch_name()
    try:
        try:
            own.mkdir(mode=0o700)
        except OSError as error:
            raise LocalError(f"{directory}: {error.strerror}; name a directory that you can write to") from error
        yield _plain_directory(name, own, rival=True)
    finally:
        with uninterrupted():
            try:
                remove_tree(own)
            except OSError as error:
                if own.exists():
                    raise LocalError(f"cannot remove {own}: {error.strerror}; remove it yourself") from error


def _plain_directory(name: str, directory: Path, **more: object) -> BenchmarkTarget:
    """Return a benchmark target for a directory that needs no mounting."""
    config = {"variant": name, **_SINGLE_CLIENT, **WITHOUT_SERVERS, **storage_of(directory), **more}
    return BenchmarkTarget(config, directory, NoServers(), lambda: contextlib.nullcontext(()))


def processes_behind(targets: Sequence[BenchmarkTarget]) -> list[int]:
    """Return the PIDs of the long-running processes that serve any of the file systems under comparison.

    Their background work must not count as CPU use by unrelated programs.
    """
    return with_descendants(pid for target in targets for pid in (*target.servers.pids(), *target.pids) if pid)


def adjust_disturbance(target: BenchmarkTarget, run: Figures) -> Figures:
    """Return ``run``, counting only hypervisor steal time as outside CPU use if the target's PIDs are unknown.

    This applies to a file system that the user supplied (a rival), whose own processes cannot be distinguished from
    unrelated programs.
    """
    if target.configuration.get("rival") and not target.pids:
        return by_stolen_time(run)
    return run


def by_stolen_time(run: Figures) -> Figures:
    """Return ``run``, counting only hypervisor steal time as outside CPU use."""
    return {**run, "foreign_cpu": run["stolen_cpu"], "disturbed": run["stolen_cpu"] > FOREIGN_MAX}
