"""Start, stop and trigger the servers of a temporary cluster, wherever they run."""

import signal
from collections.abc import Sequence
from typing import Final, Protocol

from qunfs.base.own_code import python_command
from qunfs.base.paths import open_log
from qunfs.bench.system import System
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import block_pid, require_running

LIAR: Final = "fickle"
"""The kind of Byzantine replica to run, as a ``--kind`` of :mod:`qunfs.bench.adversary.malevolent`.

It changes its lie every round and leaves little evidence.  A liar that is detected at once would cost no more than a
crashed server.
"""
BLOCK_LIAR: Final = "none"
"""The kind of Byzantine block server to run.

This kind also lies about writes.  Lying only about reads would have little effect, because the mount's cache serves
most of them.
"""


class Launcher(Protocol):
    """Control over the processes of a cluster.  A server is a replica with its block server.  Raises LocalError."""

    def start(self, servers: Sequence[int], *, as_liars: bool = False) -> None:
        """Start servers that do not run, and wait until they listen.  Liars are honest until :meth:`begin_lies`."""

    def stop(self, servers: Sequence[int]) -> None:
        """Stop those of the servers that run, and wait until they are gone."""

    def kill(self, servers: Sequence[int]) -> None:
        """Kill servers without waiting.  This happens in mid-run, so it must be quick."""

    def begin_lies(self) -> None:
        """Make the liars lie.  This happens in mid-run too."""

    def end_lies(self) -> int:
        """Make the liars honest again, and return how often their block servers have lied."""


class LocalLauncher(Launcher):
    """The launcher for servers on this machine.  The honest ones run ``module`` with ``arguments``."""

    def __init__(self, system: System, module: str, arguments: Sequence[str]) -> None:
        self._system = system
        self._cluster = system.cluster
        self._honest = (module, arguments)
        self._trigger = system.directory / "lying"
        """Liars are honest unless this file exists.  Their block servers append a byte to it for each lie."""

    def start(self, servers: Sequence[int], *, as_liars: bool = False) -> None:
        system = self._system
        trigger = ("--while", str(self._trigger))
        liar = ("qunfs.bench.adversary.malevolent", ("--kind", LIAR, *trigger))
        module, arguments = liar if as_liars else self._honest
        words = [*system.arguments, *arguments]
        processes.start_and_wait(self._cluster, servers, words, module=system.as_server(module))
        if self._cluster.replicates_contents:
            blocks = [*system.as_server("qunfs.bench.adversary.lying_blocks").split(), str(self._cluster.directory)]
            for server in servers if as_liars else ():
                command = python_command(*blocks, "--server", str(server), "--kind", BLOCK_LIAR, *trigger)
                with open_log(processes.server_log(self._cluster, server)) as log:
                    processes.detached(command, log)
            require_running(self._cluster, servers)

    def stop(self, servers: Sequence[int]) -> None:
        if processes.wait_gone(self._signal(servers, signal.SIGTERM), processes.STOP_SECONDS_MAX):
            raise LocalError(f"one of the servers {list(servers)} does not stop")

    def kill(self, servers: Sequence[int]) -> None:
        self._signal(servers, signal.SIGKILL)

    def begin_lies(self) -> None:
        self._trigger.touch()

    def end_lies(self) -> int:
        lies = self._trigger.stat().st_size
        self._trigger.unlink()
        return lies

    def _signal(self, servers: Sequence[int], number: signal.Signals) -> list[int]:
        """Signal replicas and their block servers, and return the PIDs of those that were running."""
        finders = [processes.replica_pid, *[block_pid] * self._cluster.replicates_contents]
        pids = [pid for find in finders for server in servers if (pid := find(self._cluster, server)) is not None]
        for pid in pids:
            processes.send_signal(pid, number)
        return pids
