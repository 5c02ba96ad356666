"""A real cluster with replicated contents, and clients that mount it."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from qunfs import mounts, processes
from qunfs.bench.system import temporary_replicas
from qunfs.block_server.supervisor import block_pid

FULL = bool(os.environ.get("QUNFS_FULL"))
PATIENCE_S = 1800 if FULL else 120
QUNFS = (sys.executable, "-m", "qunfs.cli.main")


def run(*command, cwd="/"):
    ended = subprocess.run(command, cwd=cwd, capture_output=True, check=False, timeout=PATIENCE_S)
    assert ended.returncode == 0, ended
    return ended.stdout


def status(cluster):
    command = [*QUNFS, "status", cluster.directory, "--json"]
    return json.loads(subprocess.run(command, capture_output=True, check=False, timeout=PATIENCE_S).stdout)


def until(condition):
    end = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.02)


@contextlib.contextmanager
def opened(path, flags=os.O_RDWR):
    """Unlike Python's open, this does not have the kernel ask for attributes."""
    fd = os.open(path, flags)
    try:
        yield fd
    finally:
        os.close(fd)


class Machines:
    def __init__(self, system):
        self.system, self.cluster = system, system.cluster

    def name(self, client):
        return self.cluster.clients[client].name

    def mount(self, client, options="") -> Path:
        path = self.system.directory / f"m{client}"
        path.mkdir(exist_ok=True)
        more = ["-o", options] if options else []
        run(*QUNFS, "mount", self.cluster.directory, path, "--client", self.name(client), *more)
        return path

    @contextlib.contextmanager
    def mounted(self, client, options=""):
        path = self.mount(client, options)
        try:
            yield path
        finally:
            if mounts.filesystem_at(path):
                mounts.unmount(path, seconds_max=PATIENCE_S)

    def end(self, path, how=signal.SIGKILL):
        (pid,) = mounts.daemons_of(path)
        os.kill(pid, how)
        assert not processes.wait_gone([pid], PATIENCE_S)

    @contextlib.contextmanager
    def without_block_servers(self):
        pids = [block_pid(self.cluster, server) for server in range(self.cluster.n)]
        try:
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            yield
        finally:
            for pid in pids:
                os.kill(pid, signal.SIGCONT)


@contextlib.contextmanager
def running(b, **more):
    with temporary_replicas(b, "sync", contents="replicated", **more) as system:
        yield Machines(system)
        for log in processes.log_directory(system.cluster).iterdir():
            assert "Traceback" not in log.read_text(), log.read_text()
