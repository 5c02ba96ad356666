"""Reads and writes of each register protocol, on the servers that also serve counters."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.checks import ClientCount, Seconds, WarmUp, require
from qunfs.bench.jobs.protocol_job import ProtocolJob
from qunfs.bench.measure.client_loop import Load, Order
from qunfs.bench.measure.clients import client_processes
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import Case, Fault
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import load
from qunfs.registers.variants import Variant, all_variants

_BOUND_S: Final = 5.0
"""Timeout of the self-timed protocols.  No server is faulty, so it never expires."""
_VALUE_BYTES: Final = 8
"""The size of a counter."""


def _variants(f: int) -> dict[str, Variant]:
    # At θ = f, the self-timed variants would need as many servers as the asynchronous ones.
    return all_variants(f, f // 2, _BOUND_S)


@dataclass
class Registers(ProtocolJob):
    """Reads and writes of registers.  A "first read" checks the writer's signature, and a "read" has done so before."""

    faults = frozenset({Fault.HEALTHY})

    variant: str = ""
    """One protocol of :mod:`qunfs.registers.variants`, or empty for all."""
    clients: ClientCount = 1
    seconds: Seconds = 0.5
    warm_up: WarmUp = 0.1

    @property
    def case(self) -> Case:
        return Case(workload="registers", operation="write", variant=self.variant or "normal", clients=self.clients)

    def check(self) -> None:
        known = _variants(1)
        require(self.variant in ("", *known), f"{self.variant!r} is not a variant: choose from {', '.join(known)}")

    def run(self, target: Target, meter: Meter) -> None:
        system = target.system
        variants = _variants(system.cluster.b)
        for name in [self.variant] if self.variant else variants:
            variant = variants[name]
            opener = partial(_opened, system.cluster.directory, system.clients[-1], name, self.clients)
            with client_processes([opener], target.scratch) as clients:
                for operation in ("read", *["first read"] * variant.self_verifying, "write"):
                    case = replace(self.case, operation=operation, variant=name)
                    timed, _ = clients.run(meter, Order(self.seconds, loops=operation), self.warm_up, case=case)
                    timed.extra = {"servers": variant.n, "read_quorum": variant.read_quorum(), "theta": variant.theta}
                    timed.projected_from = None  # A projection is valid only for the quorums of Q/U.


@asynccontextmanager
async def _opened(directory: Path, client: str, variant: str, clients: int) -> AsyncIterator[Load]:
    cluster = load(directory)
    names = [b"%d" % number for number in range(clients)]
    values = count()
    async with open_registers(cluster, _variants(cluster.b)[variant], client) as registers:

        async def write(name: bytes) -> None:
            await registers.write(name, next(values).to_bytes(_VALUE_BYTES))

        async def first_read(name: bytes) -> None:
            await registers.read(name)
            registers.signatures.forget()

        for name in names:
            await write(name)
        await registers.flush()
        operations = {"read": registers.read, "first read": first_read, "write": write}
        yield Load({what: [partial(do, name) for name in names] for what, do in operations.items()}, [registers])
