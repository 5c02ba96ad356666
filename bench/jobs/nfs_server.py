"""The speed of ``qunfs nfs``, with clients that need neither the kernel's NFS client nor root."""

import itertools
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Final, Literal

from msgspec import Meta

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.background import in_background
from qunfs.bench.jobs.checks import Seconds, WarmUp, require_names
from qunfs.bench.jobs.nfs_client import NfsClient
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.measure.client_loop import Load, Order
from qunfs.bench.measure.clients import client_processes
from qunfs.bench.measure.meter import Meter
from qunfs.bench.measure.usage import cpu_s
from qunfs.bench.rows import Case
from qunfs.bench.system import command_line, scratch_name

_LOOPBACK: Final = "127.0.0.1"
_SETTLING_CREATES: Final = 32
"""Enough for the server to acquire its lease and use delegations from the start of the run."""


@dataclass
class NfsServer(ProtocolJob):
    """Let `clients` NFS clients repeat the `operation` create or getattr through qunfs nfs."""

    operation: Literal["create", "getattr"] = "create"
    clients: Annotated[int, Meta(ge=1, le=256)] = 1
    seconds: Seconds = 2.0
    warm_up: WarmUp = 0.2

    @property
    def case(self) -> Case:
        count = self.clients
        return Case(workload="nfs-server", operation=self.operation, variant="nfs", clients=count, processes=count)

    def run(self, target: Target, meter: Meter) -> None:
        system = target.system
        name = scratch_name()
        with target.mounted(1) as (top,):
            (top / name).mkdir()
        command = [*command_line(system, "nfs"), "--client", system.clients[-1], "--listen", f"{_LOOPBACK}:0"]
        with in_background("qunfs nfs", [command], r"\bport=(\d+),", target.scratch) as started:
            ((pid, port),) = started.items()
            openers = [partial(_open, int(port[1]), f"/{name}", rank) for rank in range(self.clients)]
            with client_processes(openers, target.scratch) as clients:
                clients.untimed(Order(count=_SETTLING_CREATES, loops="create"))
                settled = clients.done
                clients.untimed(Order(self.warm_up, loops=self.operation))
                before_s = cpu_s(pid)
                timed, _ = clients.run(meter, Order(self.seconds, loops=self.operation))
                timed.client_cpu_s += cpu_s(pid) - before_s  # To the cluster, the NFS server is the client.
        with target.mounted(1) as (top,):
            require_names(top / name, self.clients + (clients.done if self.operation == "create" else settled))


@asynccontextmanager
async def _open(port: int, export: str, rank: int) -> AsyncIterator[Load]:
    numbers = itertools.count()
    mode = 0o400 + rank  # No two clients' files have the same, so a reply about another file is noticed.
    with socket.create_connection((_LOOPBACK, port)) as link:
        client = NfsClient(link, export)
        own = client.create(str(rank), mode)

        async def create() -> None:  # Blocking is harmless, because a process runs only one loop.
            client.create(f"{rank}-{next(numbers)}", 0o644)

        async def get_attributes() -> None:
            client.require_mode(own, mode)

        yield Load({"create": [create], "getattr": [get_attributes]})
