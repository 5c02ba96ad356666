"""Closed-loop clients that run transactions of a user-defined type, for comparison with the built-in counter."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from qunfs.api.client import Client
from qunfs.api.own_types.installed import install
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.bank import account, open_account, transfer
from qunfs.bench.jobs.checks import ClientCount, Seconds, WarmUp
from qunfs.bench.jobs.counter import Counter
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.measure.client_loop import Load, Order
from qunfs.bench.measure.clients import client_processes
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case
from qunfs.client.driver.client import open_client
from qunfs.cluster import load
from qunfs.objects import REGISTRY


@dataclass
class Transfers(ProtocolJob):
    """Clients that transfer money between two accounts of their own, each as fast as it can."""

    clients: ClientCount = 1
    seconds: Seconds = 2.0
    warm_up: WarmUp = 0.5

    @property
    def case(self) -> Case:
        processes = Counter(self.clients).process_count
        return Case(workload="transfers", operation="transfer", clients=self.clients, processes=processes)

    def run(self, target: Target, meter: Meter) -> None:
        cluster = target.system.cluster
        install(cluster, range(cluster.n), [account])
        step = self.case.processes
        opener = partial(_opened, cluster.directory, target.system.clients[-1])
        openers = [partial(opener, range(first, self.clients, step)) for first in range(step)]
        with client_processes(openers, target.scratch) as clients:
            clients.run(meter, Order(self.seconds), self.warm_up)


@asynccontextmanager
async def _opened(directory: Path, name: str, loops: range) -> AsyncIterator[Load]:
    registry = REGISTRY.copy()
    pairs = [(f"from {loop}", f"to {loop}") for loop in loops]
    async with open_client(load(directory), name, registry) as core:
        client = Client(core, name, registry)
        for source, target in pairs:
            await client.call(open_account, source)
            await client.call(open_account, target)
        yield Load([partial(client.call, transfer, pair) for pair in pairs], [core])
