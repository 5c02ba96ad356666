"""Run a host's share of one temporary cluster, as the controller at the other end of an ssh connection asks.

The agent first sends a :class:`Greeting`.  A request is ``[number, method, arguments]``, and its reply is
``[number, error, result]``.
"""

import base64
import io
import os
import socket
import sys
import tarfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import qunfs
from qunfs import native
from qunfs.base.formatting import in_words
from qunfs.bench.cells.hosts.link import Link
from qunfs.bench.cells.launcher import Launcher, LocalLauncher
from qunfs.bench.system import System, interruptible, storage_of, temporary_directory
from qunfs.cluster import Server, load
from qunfs.cluster.cluster_creation import free_addresses
from qunfs.cluster.replication_setup import with_block_ports
from qunfs.host import processes
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError

_CONNECT_SECONDS_MAX: Final = 10.0
_PORT_TRIES: Final = 100


class Greeting(NamedTuple):
    """What a machine says of itself.  The version stays first, so that all releases can tell each other apart."""

    version: str
    boot_id: str
    """Identifies the running kernel, whatever names and addresses the machine has."""
    address: str
    """The address at which the ssh connection has arrived, or "" without one."""


def greeting() -> Greeting:
    """Describe this machine."""
    version = f"{qunfs.__version__} ({'compiled' if native.active() else 'pure Python'})"
    connection = os.environ.get("SSH_CONNECTION", "").split()
    return Greeting(version, Path("/proc/sys/kernel/random/boot_id").read_text().strip(), "".join(connection[2:3]))


def reach(addresses: Sequence[tuple[str, int]]) -> None:
    """Raise LocalError unless this machine can connect to all these addresses."""
    for host, port in addresses:
        try:
            socket.create_connection((host, port), _CONNECT_SECONDS_MAX).close()
        except OSError as error:
            raise LocalError(
                f"cannot connect to {format_address(host, port)} ({error.strerror or error}); run this in the hosts' "
                "own network, and let their firewalls pass TCP ports 20000 to 32767, or those of QUNFS_PORTS there"
            ) from error


class Agent(ExitStack):
    """The methods that a controller calls, besides those of ``launcher``.  Leaving the block removes everything."""

    launcher: Launcher | None = None
    reach = staticmethod(reach)

    def __init__(self) -> None:
        super().__init__()
        self._ports = self.enter_context(ExitStack())

    def reserve(self, count: int, *, has_blocks: bool) -> list[list[tuple[str, int]]]:
        """Listen on free ports until :meth:`install`, and return the addresses of each server, its replica's first."""
        host = greeting().address
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        for _ in range(_PORT_TRIES):
            self._ports.close()
            servers = tuple(Server(0, host, port, b"", b"") for _, port in free_addresses(count))
            addresses = [server.addresses for server in (with_block_ports(servers) if has_blocks else servers)]
            with suppress(OSError):
                for address in (address for own in addresses for address in own):
                    self._ports.enter_context(socket.create_server(address, family=family))
                return addresses
        raise LocalError(f"found no free ports at {host}; set QUNFS_PORTS there to a range that is free")

    def install(self, bundle: str, place: str | None, durability: str, delay_ms: float) -> dict[str, Any]:
        """Unpack the servers' keys in a new directory, and describe its file system."""
        directory = self.enter_context(temporary_directory(Path(place) if place else None))
        with tarfile.open(fileobj=io.BytesIO(base64.b64decode(bundle))) as archive:
            archive.extractall(directory / "cluster", filter="tar")
        system = System(directory, load(directory / "cluster"), directory, directory, durability, delay_ms)
        self.launcher = LocalLauncher(system, processes.SERVE, ())
        self._ports.close()
        return storage_of(directory)


def serve() -> None:
    """Answer the requests on the standard input, until it ends or falls silent."""
    # Without a buffer, whose lock the heartbeat might hold when Python exits.
    link = Link(sys.stdin.fileno(), io.FileIO(sys.stdout.fileno(), "w", closefd=False))
    with interruptible(), Agent() as agent:
        link.send(0, None, greeting())
        for number, name, arguments in iter(link.receive, None):
            try:
                link.send(number, None, getattr(agent if hasattr(agent, name) else agent.launcher, name)(**arguments))
            except (LocalError, OSError) as error:
                link.send(number, in_words(error), None)
