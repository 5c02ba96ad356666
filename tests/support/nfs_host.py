"""A cluster with a network and a /run of its own, where port 111 and rpcbind concern nobody else."""

import contextlib
import ctypes
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import trio

from qunfs import cluster
from tests.support.namespaces import with_own_mounts
from tests.support.nlm_client import TIMEOUT_S
from tests.support.programs import QUNFS, eventually

_FURNISH = "busybox ip link set lo up; mount -n -t tmpfs run /run; echo ready; exec cat"


class Running:
    """A process whose standard error is kept."""

    def __init__(self, process: subprocess.Popen, log: Path) -> None:
        self.process = process
        self.log = log.read_text

    def says(self, text: str) -> None:
        eventually(lambda: text in self.log() or self.process.poll() is not None)
        assert text in self.log()

    def mount_command(self) -> str:
        """Waits until the server serves."""
        self.says("serving nfs://")
        return self.process.stdout.readline().strip()

    def end(self, number: int = signal.SIGTERM) -> int:
        self.process.send_signal(number)
        return self.process.wait(TIMEOUT_S)


class NfsHost:
    """Without the process that holds its namespaces, it is this machine itself."""

    def __init__(self, folder: Path, holder: int | None = None, **options) -> None:
        self._holder = holder
        self.prefix = ["nsenter", f"--target={holder}", "--net", "--mount", "--wd"] if holder else []
        self.cluster = cluster.create(folder / "c", **{"b": 0, "t": 0, "clients": 2, **options})

    def run(self, *command: str | Path) -> subprocess.CompletedProcess:
        return subprocess.run([*self.prefix, *command], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)

    def qunfs(self, verb: str, *options: str | Path) -> subprocess.CompletedProcess:
        return self.run(*QUNFS, verb, self.cluster.directory, *options)

    def refusal(self, *options: str | Path, under: Sequence[str] = (), wait_s: float = TIMEOUT_S) -> str:
        """The line with which ``qunfs nfs`` gives up."""
        done = self.run(*under, *QUNFS, "nfs", self.cluster.directory, "--wait", str(wait_s), *options)
        assert (done.returncode, done.stdout) == (1, ""), done.stderr
        assert done.stderr.splitlines()[-1].startswith("qunfs: "), done.stderr
        return done.stderr.splitlines()[-1]

    @contextlib.contextmanager
    def running(self, *command: str | Path) -> Iterator[Running]:
        whole = [*self.prefix, "setpriv", "--pdeathsig", "KILL", "env", "--default-signal", *command]
        with (
            tempfile.NamedTemporaryFile() as log,
            subprocess.Popen(whole, stdout=subprocess.PIPE, stderr=log, text=True) as process,
        ):
            running = Running(process, Path(log.name))
            try:
                yield running
            finally:
                process.kill()
                print(running.log())  # shown if the test fails
            assert "Traceback" not in running.log()

    def replica(self, server: int = 0) -> contextlib.AbstractContextManager[Running]:
        return self.running(*QUNFS, "serve", self.cluster.directory, "--server", str(server))

    def nfs(self, *options: str | Path) -> contextlib.AbstractContextManager[Running]:
        """Without delegations, for which the successor of a killed server would wait."""
        return self.running(*QUNFS, "nfs", self.cluster.directory, "--nodeleg", "--wait", str(TIMEOUT_S), *options)

    def ask(self, call, *arguments, **how):
        """Make a client's call in the machine's network."""

        def there():
            with open(f"/proc/{self._holder}/ns/net") as network:
                entered = ctypes.CDLL(None, use_errno=True).setns(network.fileno(), 0)
                assert entered == 0, os.strerror(ctypes.get_errno())
            return trio.run(lambda: call(*arguments, **how))

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(there).result()


@contextlib.contextmanager
def machine_apart(folder: Path, **options) -> Iterator[NfsHost]:
    """``options`` are those of cluster.create."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with subprocess.Popen(with_own_mounts(_FURNISH, "--net"), text=True, **pipes) as holder:
        if (said := holder.stdout.readline().strip()) != "ready":
            pytest.skip(f"port 111 is used only in namespaces of the test's own, which need root and busybox: {said}")
        machine = NfsHost(folder, holder.pid, **options)
        with contextlib.ExitStack() as stack:
            for server in range(machine.cluster.n):
                stack.enter_context(machine.replica(server))
            yield machine
