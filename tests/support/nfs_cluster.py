"""What real clients talk to: replicas and ``qunfs nfs`` as processes, and what can befall them."""

import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from qunfs import cluster
from qunfs.host import mounts, processes
from qunfs.native import ROOT
from tests.support.clusters import mounted, up
from tests.support.killing import kill_replica
from tests.support.programs import TIMEOUT_S, done

LIAR: Final = 1


class Server:
    """A process of ``qunfs nfs``."""

    def __init__(self, directory: Path, client: str, log: Path, *options: str | Path) -> None:
        self.client = client
        self.log = log
        words = ["nfs", directory, "--client", client, "--listen", "127.0.0.1:0", "--wait", str(TIMEOUT_S), *options]
        with log.open("wb") as out:
            command = [sys.executable, "-m", "qunfs.cli.main", *words]
            self.process = subprocess.Popen(command, cwd=ROOT, stdout=out, stderr=out)

    def says(self, pattern: str) -> re.Match[str]:
        """Wait for something in its output."""
        end = time.monotonic() + TIMEOUT_S
        while (found := re.search(pattern, self.log.read_text())) is None:
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < end, self.log.read_text()
            time.sleep(0.05)
        return found

    def port(self) -> int:
        return int(self.says(r"serving nfs://127\.0\.0\.1:(\d+) ")[1])

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(TIMEOUT_S) == 0, self.log.read_text()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class NfsCluster:
    """A cluster that runs, a contents folder, and the server that has it."""

    def __init__(self, base: Path) -> None:
        self.cluster = cluster.load(base / "c")
        self.started: list[Server] = []
        self._base = base
        self._contents = ("--contents", base / "contents")
        self.server = self.start("client-1", *self._contents)

    def start(self, client: str, *options: str | Path) -> Server:
        log = self._base / f"nfs-{len(self.started)}.log"
        self.started.append(Server(self.cluster.directory, client, log, *options))
        return self.started[-1]

    def port(self) -> int:
        return self.server.port()

    def stay(self) -> None:
        """Nothing befalls the server."""

    def restart(self, *options: str) -> None:
        """Kill the server and start it again."""
        self.server.kill()
        self.server = self.start(self.server.client, *self._contents, *options)

    def fail_over(self) -> None:
        """Kill the server while one of another name stands by."""
        other = "client-2" if self.server.client == "client-1" else "client-1"
        standby = self.start(other, "--standby", *self._contents)
        standby.says("standing by")
        self.server.kill()
        self.server = standby

    def kill_replica(self, replica: int = LIAR) -> None:
        kill_replica(self.cluster, replica)

    def start_liar(self) -> None:
        """In the place of the killed replica."""
        processes.start_and_wait(
            self.cluster, [LIAR], ["--kind", "wrong-answers"], module="qunfs.bench.adversary.malevolent"
        )

    def until_lied_to(self, work: Callable[[int], object]) -> None:
        """Work until the server has proof of a lie: it takes a while to ask a replica again that was away."""
        end = time.monotonic() + TIMEOUT_S
        turn = 0
        while not any(
            suspect["server"] == LIAR and suspect["proof"]
            for record in mounts.records(self.cluster)
            for suspect in record.suspects
        ):
            assert time.monotonic() < end, self.server.log.read_text()
            work(turn := turn + 1)
            time.sleep(0.2)

    def heal(self) -> None:
        """All replicas run, and are honest."""
        processes.stop(self.cluster, [LIAR])
        done("up", self.cluster.directory)

    @contextmanager
    def fuse_mount(self) -> Iterator[Path]:
        """A mount has the contents folder for the length of a block."""
        self.server.stop()
        try:
            with mounted(self.cluster.directory, self._base / "m", *self._contents) as mountpoint:
                yield mountpoint
        finally:
            self.restart()

    def check(self) -> None:
        """The server ends well, none has logged a fault of its own, and fsck finds none."""
        self.port()
        self.server.stop()
        for server in self.started:
            assert "Traceback" not in server.log.read_text(), server.log.read_text()
        command = [sys.executable, "-m", "qunfs.cli.main", "fsck", self.cluster.directory, *self._contents]
        ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=TIMEOUT_S)
        assert ended.returncode == 0, ended.stdout + ended.stderr


@contextmanager
def serving(base: Path, *, faulty: int = 1, durability: str = "sync") -> Iterator[NfsCluster]:
    """A new site that bears ``faulty`` replicas, of which one may lie.  It is checked at the end."""
    done("init", base / "c", "-b", "1", "-t", str(faulty))
    with up(base / "c", "--durability", durability):
        site = NfsCluster(base)
        try:
            yield site
            site.check()
        finally:
            for server in site.started:
                server.kill()
