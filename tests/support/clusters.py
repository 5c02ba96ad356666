"""Test clusters of real processes, either shared between tests or private to one."""

import json
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

from qunfs import cluster
from qunfs.cluster import Cluster
from qunfs.cluster.config_updates import add_client
from qunfs.host import mounts, processes
from tests.support.programs import done

ASYNC = ("--durability", "async")
SHARED_CLIENTS = 12


@contextmanager
def running(directory: Path, read_only: str = "", **options: Any) -> Iterator[Cluster]:
    """Create and start a private cluster, for tests that stop, damage or reconfigure replicas, or read their counters.

    ``read_only`` names an extra client with read-only rights.  ``options`` are passed to ``cluster.create``.
    """
    made = cluster.create(directory, **options)
    if read_only:
        made = add_client(directory, read_only, rights="ro")
    try:
        processes.start_and_wait(made, range(made.n), ASYNC)
        yield made
    finally:
        processes.stop(made, range(made.n))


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
        mountpoint.mkdir()
        with self.client() as name:
            done("mount", self.cluster.directory, mountpoint, "--client", name, *(["-o", options] if options else []))
            log = self.log_of(mountpoint)
            try:
                yield mountpoint
            except BaseException:
                lazily = True
                raise
            finally:
                done("umount", mountpoint, *["-z"] * lazily)
        assert "Traceback" not in log.read_text(), log.read_text()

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
