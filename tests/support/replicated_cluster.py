"""A real cluster with replicated contents, and clients that mount it."""

import contextlib
import json
import os
import signal
import subprocess
from pathlib import Path

from qunfs.host import mounts, processes
from qunfs.server.blocks.supervisor import block_pid, require_running
from tests.support.clusters import temporary_replicas
from tests.support.commands import run_here
from tests.support.programs import QUNFS, skip_without_fuse, stopped

FULL = bool(os.environ.get("QUNFS_FULL"))
TIMEOUT_S = 1800 if FULL else 120


def run(*command, cwd="/"):
    ended = subprocess.run(command, cwd=cwd, capture_output=True, check=False, timeout=TIMEOUT_S)
    assert ended.returncode == 0, ended
    return ended.stdout


def status(cluster):
    command = [*QUNFS, "status", cluster.directory, "--json"]
    return json.loads(subprocess.run(command, capture_output=True, check=False, timeout=TIMEOUT_S).stdout)


@contextlib.contextmanager
def opened(path, flags=os.O_RDWR):
    """Unlike Python's open, this does not have the kernel ask for attributes."""
    fd = os.open(path, flags)
    try:
        yield fd
    finally:
        os.close(fd)


class ReplicatedCluster:
    def __init__(self, system):
        self.system = system
        self.cluster = system.cluster

    def name(self, client):
        return self.cluster.clients[client].name

    def mount(self, client, options="") -> Path:
        skip_without_fuse()
        path = self.system.directory / f"m{client}"
        path.mkdir(exist_ok=True)
        more = ["-o", options] if options else []
        run_here("mount", self.cluster.directory, path, "--client", self.name(client), *more)
        return path

    @contextlib.contextmanager
    def mounted(self, client, options=""):
        path = self.mount(client, options)
        try:
            yield path
        finally:
            if mounts.filesystem_at(path):
                mounts.unmount(path, seconds_max=TIMEOUT_S)

    def end(self, path, how=signal.SIGKILL):
        (pid,) = mounts.daemons_of(path)
        os.kill(pid, how)
        assert not processes.wait_gone([pid], TIMEOUT_S)

    def without_block_servers(self):
        return stopped(*(block_pid(self.cluster, server) for server in range(self.cluster.n)))


@contextlib.contextmanager
def running(b, **more):
    with temporary_replicas(b, "sync", contents="replicated", **more) as system:
        yield ReplicatedCluster(system)


def kill(cluster, servers):
    pids = [find(cluster, server) for server in servers for find in (block_pid, processes.replica_pid)]
    for pid in pids:
        processes.send_signal(pid, signal.SIGKILL)
    assert not processes.wait_gone(pids, 60)


def start(machines, servers):
    processes.start_and_wait(machines.cluster, servers, machines.system.arguments)
    require_running(machines.cluster, servers)
