"""Real replicas and mounts for tests of delegations.  A mount's journal and counters show that it really holds one."""

import contextlib
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from unittest.mock import patch

from qunfs import cluster
from qunfs.client.vfs.journal import NAME, JournalFile
from qunfs.host import mounts, processes
from tests.support.clusters import running
from tests.support.content_files import content_file
from tests.support.fuse_mounts import REPOSITORY, is_mounted
from tests.support.lingering import OBSERVES
from tests.support.programs import eventually, said, skip_without_fuse, stopped

TIMEOUT_S = 120.0
HANG_S = 900.0
ASKING = "attr_timeout=0,entry_timeout=0"
READ_ONLY = "guest"

_numbers = count()


def fsync(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def names(directory: Path) -> list[str]:
    return sorted(os.listdir(directory))


class WriteBackMount:
    """One client's mount, which can be started again.  ``lingers``: see tests/support/lingering.py."""

    def __init__(self, made: cluster.Cluster, client: str, options: str, lingers: bool, contents: Path | None) -> None:
        self.cluster = made
        self.client = client
        self.options = options
        self._lingers = lingers
        self.path = made.directory.parent / client
        self.path.mkdir()
        self.contents = contents or made.contents_directory(client)
        self.journal = self.contents / NAME
        self.log = self.path.with_suffix(".log")
        self._home = self.path / client
        self._spawn()

    def _spawn(self) -> None:
        program = ["tests.support.lingering", "qunfs"] if self._lingers else ["qunfs.cli.main"]
        words = ["mount", self.cluster.directory, self.path, "--client", self.client, "--contents", self.contents]
        words += ["--foreground", *(["-o", self.options] if self.options else [])]
        environment = {**os.environ, "QUNFS_PURE": "1"} if self._lingers else None
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", *program, *words], cwd=REPOSITORY, env=environment, stdout=log, stderr=log
            )

    def start(self) -> None:
        """Be mounted, whatever has happened before."""
        if self.process.poll() is not None:
            self.kill()
            self._spawn()
        eventually(lambda: "ready\n" in self.log.read_text() or self.process.poll() is not None)
        assert self.process.poll() is None, self.log.read_text()
        if self.client != READ_ONLY:
            self._home.mkdir(exist_ok=True)

    def kill(self, detach: bool = True) -> None:
        self.process.kill()
        self.process.wait()
        if detach and is_mounted(self.path):
            mounts.detach(self.path, lazy=True)
        assert "Traceback" not in self.log.read_text()

    def umount(self, code: int = 0) -> str:
        told = said("umount", self.path, code=code)
        self.process.wait(TIMEOUT_S)
        return told

    def gathers(self) -> bool:
        """Whether a change of a new file goes through the journal, which takes ``-o writeback`` and a lease."""
        before = self._journalled()
        with (self._home / f"probe{next(_numbers)}").open("x") as file:
            os.utime(file.fileno())
        return self._journalled() != before

    def has_lease(self) -> bool:
        """Make a change, so that the mount wants a lease.  Return whether it has one."""
        has_gathered = self.gathers()
        return has_gathered if "writeback" in self.options else self.counter("leases") > self.counter("leases recalled")

    def _journalled(self) -> bytes:
        return self.journal.read_bytes() if self.journal.exists() else b""

    def delegated(self) -> Path:
        """A new directory that is delegated to this mount, and known to the replicas."""
        self.start()
        eventually(self.has_lease)
        made = self._home / f"d{next(_numbers)}"
        made.mkdir()
        made.chmod(0o777)
        fsync(made)
        return made

    def view(self, path: Path) -> Path:
        """What another mount has at a path."""
        return self.path.joinpath(*path.relative_to(self.path.parent).parts[1:])

    def unsent(self) -> int:
        return len(JournalFile(self.contents).backlog().entries)

    def counter(self, name: str) -> float:
        """As last published."""
        records = [record for record in mounts.records(self.cluster) if record.pid == self.process.pid]
        return records[0].statistics.get(name, 0)

    def contents_of(self, path: Path) -> Path:
        obj = path.stat().st_ino
        return content_file(self.contents, obj)


class WriteBackCluster:
    """A running cluster, and its mounts."""

    def __init__(self, made: cluster.Cluster, endings: contextlib.ExitStack) -> None:
        self.cluster = made
        self._endings = endings
        self.mounts: list[WriteBackMount] = []

    def mount(
        self, options: str = "", lingers: bool = False, contents: Path | None = None, client: str = ""
    ) -> WriteBackMount:
        """A mount of the next client, unless one is named."""
        mount = WriteBackMount(
            self.cluster, client or self.cluster.clients[len(self.mounts)].name, options, lingers, contents
        )
        self.mounts.append(mount)
        self._endings.callback(mount.kill)
        mount.start()
        return mount

    def observer(self) -> WriteBackMount:
        """A mount that shows what the replicas have, whatever others have queued."""
        with patch.dict(os.environ, {OBSERVES: "1"}):
            return self.mount(ASKING, lingers=True)

    def without_quorum(self) -> contextlib.AbstractContextManager[None]:
        return stopped(*[processes.replica_pid(self.cluster, server) for server in range(self.cluster.n)])


@contextlib.contextmanager
def running_site(clients: int, b: int = 1, contents: str = "local") -> Iterator[WriteBackCluster]:
    """Six replicas by default.  System calls that hang end with the mounts, and their test fails."""
    skip_without_fuse()
    with contextlib.ExitStack() as endings:
        base = Path(endings.enter_context(tempfile.TemporaryDirectory(prefix="qunfs-holders-")))
        base.chmod(0o755)
        site = WriteBackCluster(
            endings.enter_context(running(base / "c", READ_ONLY, b=b, clients=clients, contents=contents)), endings
        )
        watchdog = threading.Timer(HANG_S, lambda: [mount.process.kill() for mount in site.mounts])
        watchdog.start()
        endings.callback(watchdog.cancel)
        yield site
