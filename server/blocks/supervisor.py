"""Keep a block server running as a child of its replica.  The kernel kills the child when the replica exits."""

import logging
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from qunfs.base import libc
from qunfs.base.own_code import python_command
from qunfs.cluster import Cluster
from qunfs.host import daemon_records, deaths, directory_tracking, disks, processes
from qunfs.host.daemon_records import Record, Stage
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger("qunfs.blocks")

_MODULE: Final = "qunfs.daemons.serve_blocks"
_PAUSE_FIRST_S: Final = 0.5
_PAUSE_MAX_S: Final = 15.0
_PR_SET_PDEATHSIG: Final = 1


class Supervisor:
    """A thread that runs a block server process and restarts it when it exits, unless it keeps crashing."""

    def __init__(self, cluster: Cluster, server: int, durability: str, line: socket.socket | None = None) -> None:
        """Start the block server.  ``line`` becomes its standard input, over which its metrics are requested."""
        self._server = server
        self._input = line.fileno() if line else subprocess.DEVNULL
        self._command = python_command(_MODULE)
        self._run_directory = cluster.run_directory
        self._arguments = [cluster.label(server), durability, str(os.getpid()), *(["asked"] if line else [])]
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._record = processes.block_server_file(cluster, server).name
        _allow_restart(cluster, server)
        self._child = self._start()
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Kill the block server.  That is safe, because everything that it has acknowledged is already written."""
        with self._lock:
            self._stopping.set()
            self._child.kill()
        self._thread.join(processes.STOP_SECONDS_MAX / 2)

    def _start(self) -> subprocess.Popen[bytes]:
        run = self._run_directory
        directory = (directory_tracking.now(run) if directory_tracking.has_moved(run) else run).parent
        command = [*self._command, str(directory), *self._arguments]
        return subprocess.Popen(command, stdin=self._input, start_new_session=True)  # noqa: S603 - this program

    def _watch(self) -> None:
        pause_s = _PAUSE_FIRST_S / 2
        same_deaths = 0
        last_fault = None
        while True:
            began = time.monotonic()
            oom_kills = deaths.oom_kills()
            code = self._child.wait()
            ran_s = time.monotonic() - began
            fault = deaths.fault_of(code, oom_kills)
            same_deaths = same_deaths + 1 if ran_s < deaths.SOON_S and fault == last_fault else 1
            last_fault = fault
            if fault and same_deaths >= deaths.DEATHS_MAX and not self._stopping.is_set():
                self._give_up(fault)
            has_failed_at_once = code > 0 and ran_s < _PAUSE_MAX_S
            pause_s = min(_PAUSE_MAX_S, 2 * pause_s) if has_failed_at_once else _PAUSE_FIRST_S
            self._stopping.wait(pause_s)
            with self._lock:
                if self._stopping.is_set():
                    return
                log.warning("block server %d exited with status %d and is being restarted", self._server, code)
                try:
                    self._child = self._start()
                except OSError as error:
                    log.error("block server %d cannot be started: %s", self._server, error)
                    last_fault = None  # The next wait reports the old child's death again.

    def _give_up(self, cause: str) -> None:
        """Record why the block server is not restarted, and wait until a command replaces that record."""
        log.error("block server %d keeps dying of a signal (%s), and is not restarted", self._server, cause)
        try:
            daemon_records.leave(self._path(), Record(stage=Stage.GIVEN_UP, deaths=deaths.DEATHS_MAX, cause=cause))
        except OSError:  # Nobody could ask for a restart, so only slow down.
            self._stopping.wait(_PAUSE_MAX_S)
        while daemon_records.read(self._path()).record.stage is Stage.GIVEN_UP:
            if self._stopping.wait(_PAUSE_FIRST_S):
                return

    def _path(self) -> Path:
        return directory_tracking.now(self._run_directory) / self._record


def given_up(cluster: Cluster, server: int) -> deaths.Death | None:
    """Return how a block server has died, if its replica has given up restarting it."""
    found = processes.block_server(cluster, server)
    return deaths.death_of(found) if found.record.stage is Stage.GIVEN_UP else None


def _allow_restart(cluster: Cluster, server: int) -> None:
    if given_up(cluster, server):
        with suppress(OSError):
            daemon_records.leave(processes.block_server_file(cluster, server), Record())


def serve_alone(cluster: Cluster) -> None:
    """Run this machine's stopped block servers, without replicas, until SIGINT or SIGTERM.

    Raises LocalError if there is none to start.
    """
    cluster.claim_directory()
    here = filter(cluster.is_here, range(cluster.n))
    servers = [server for server in here if processes.block_server(cluster, server).pid is None]
    if not servers:
        raise LocalError("all block servers of this machine run already, or it has none; see: qunfs status")
    directory_tracking.hold(cluster.run_directory)
    ending = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: ending.set())
    supervisors = [Supervisor(cluster, server, "sync") for server in servers]
    ending.wait()
    for supervisor in supervisors:
        supervisor.stop()


def end_with(parent: int) -> None:
    """Make the kernel kill this process when its parent exits, for whatever reason."""
    libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        sys.exit()


def block_pid(cluster: Cluster, server: int) -> int | None:
    """Return the pid of a block server if it is listening on this machine, and otherwise None."""
    found = processes.block_server(cluster, server)
    return found.pid if found.state.is_listening else None


def require_running(cluster: Cluster, servers: Sequence[int]) -> None:
    """Wait until these block servers are listening.  Raise LocalError if one fails or takes too long.

    One that is no longer restarted gets another try.
    """
    end = time.monotonic() + processes.START_SECONDS_MAX
    for server in servers:
        _allow_restart(cluster, server)
        before = processes.block_server(cluster, server).record
        while not (found := processes.block_server(cluster, server)).state.is_listening:
            if death := given_up(cluster, server):
                raise LocalError(f"block server {server} does not listen: {death}; see: qunfs status DIR")
            if missing := disks.why_missing(cluster, cluster.blocks_directory(server)):
                raise LocalError(f"block server {server} does not listen: {missing}")
            if (found.record.message and found.record != before) or time.monotonic() > end:
                path = processes.server_log(cluster, server)
                why = found.record.message or processes.tail_of(path)
                raise LocalError(
                    f"block server {server} does not listen: {why}; its replica keeps trying (log: {path})"
                )
            time.sleep(processes.POLL_SECONDS)
