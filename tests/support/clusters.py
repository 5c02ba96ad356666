"""Run and mount clusters of real processes.  Each helper fails the test if a process logs a traceback."""

import json
import os
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any

import trio

from qunfs import cluster
from qunfs.bench import system
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import Cluster
from qunfs.cluster.config_updates import add_client
from qunfs.host import mounts, processes
from qunfs.server.blocks.supervisor import require_running
from tests.support.commands import run_here
from tests.support.programs import done, qunfs, skip_without_fuse

ASYNC = ("--durability", "async")
SHARED_CLIENTS = 12


@contextmanager
def _clean_logs(directory: Path, pattern: str = "*.log") -> Iterator[None]:
    """Assert that the cluster's logs gain no traceback during the block."""

    def tracebacks() -> Counter[Path]:
        return Counter({log: log.read_bytes().count(b"Traceback") for log in (directory / "log").glob(pattern)})

    before = tracebacks()
    yield
    added = tracebacks() - before
    assert not added, "".join(log.read_text(errors="replace") for log in added)


@contextmanager
def up(directory: Path, *options: object) -> Iterator[Cluster]:
    """Run an existing cluster as users do, from ``qunfs up`` to ``qunfs down``."""
    with _clean_logs(directory):
        try:
            run_here("up", directory, *options)
            yield cluster.load(directory)
        finally:
            run_here("down", directory, "--yes")


@contextmanager
def started(
    made: Cluster, servers: Sequence[int], arguments: Sequence[str] = ASYNC, module: str = processes.SERVE
) -> Iterator[Cluster]:
    """Start some servers of an existing cluster, without upkeep.  Stop all of its servers at the end."""
    with _clean_logs(made.directory):
        try:
            processes.start_and_wait(made, servers, arguments, module=module)
            if made.replicates_contents:
                require_running(made, servers)
            yield made
        finally:
            processes.stop(made, range(made.n))


@contextmanager
def temporary_replicas(*arguments: Any, **options: Any) -> Iterator[system.System]:
    """Run a cluster in a temporary directory, with the arguments of the benchmarks' function of this name."""
    with system.temporary_replicas(*arguments, **options) as made, _clean_logs(made.cluster.directory):
        yield made


@contextmanager
def mounted(directory: Path, at: Path, *options: object, lazily: bool = False) -> Iterator[Path]:
    """Mount a running cluster, and yield the mount point.  Unless ``lazily`` is true, it must end up not busy."""
    skip_without_fuse()
    at.mkdir(exist_ok=True)
    with _clean_logs(directory, "mount-*.log"):
        run_here("mount", directory, at, *options)
        daemons = mounts.daemons_of(at)
        try:
            yield at
        except BaseException:
            qunfs("umount", at, "-z")
            raise
        run_here("umount", at, *["-z"] * lazily)
        for pid in daemons:  # They have ended, and this process is their parent.
            with suppress(ChildProcessError):
                os.waitpid(pid, 0)


@contextmanager
def running(directory: Path, read_only: str = "", **options: Any) -> Iterator[Cluster]:
    """Create and start a private cluster, for tests that stop, damage or reconfigure replicas, or read their counters.

    ``read_only`` names an extra client with read-only rights.  ``options`` are passed to ``cluster.create``.
    """
    made = cluster.create(directory, **options)
    if read_only:
        made = add_client(directory, read_only, rights="ro")
    with started(made, range(made.n)):
        yield made


def forget_proofs(made: Cluster) -> None:
    """Erase the proofs that earlier tests have left in a shared cluster, which is cheaper than a rebuild."""

    async def erase(client: str) -> None:
        async with open_registers(made, client=client) as registers:
            await registers.write(f"mounts/{client}/proofs", b"")

    if files := list(made.run_directory.glob("proof-*.json")):
        for file in files:
            file.unlink()
        for client in made.clients:
            if client.rights == "rw" and made.client_directory(client.name).is_dir():
                trio.run(erase, client.name)


def status(made: Cluster) -> dict[str, object]:
    told: dict[str, object] = json.loads(done("status", made.directory, "--json"))
    return told


class SharedCluster:
    """Six running replicas that tests must not stop or reconfigure.  Each test works only in a new directory."""

    def __init__(self, made: Cluster) -> None:
        self.cluster = made
        self._free = [client.name for client in made.clients]
        self._numbers = count()

    @contextmanager
    def client(self) -> Iterator[str]:
        """Reserve a client for the duration of the block, and yield its name."""
        name = self._free.pop(0)
        try:
            yield name
        finally:
            self._free.append(name)

    @contextmanager
    def mounted(self, options: str = "", lazily: bool = False) -> Iterator[Path]:
        """Mount the cluster where all users can reach it, and yield the mount point.

        The mount must log no traceback.  Unless ``lazily`` is true, it must not be busy when the block ends.
        """
        mountpoint = self.cluster.directory.with_name(f"m{next(self._numbers)}")
        more = ["-o", options] if options else []
        with self.client() as name, mounted(self.cluster.directory, mountpoint, "--client", name, *more, lazily=lazily):
            yield mountpoint

    def log_of(self, mountpoint: Path) -> Path:
        """Return the log file of a mount.  This works only while it is mounted."""
        (record,) = [one for one in mounts.records(self.cluster) if one.mountpoint == str(mountpoint)]
        return Path(record.log)


@contextmanager
def sharing() -> Iterator[SharedCluster]:
    """Run a :class:`SharedCluster`.  Tests use the ``shared_cluster`` fixture, which starts one per process."""
    with tempfile.TemporaryDirectory(prefix="qunfs-") as base:
        Path(base).chmod(0o755)  # Tests also access the mounts as other users.
        with running(Path(base).resolve() / "c", b=1, clients=SHARED_CLIENTS) as made:
            yield SharedCluster(made)
