"""The client process of the benchmark of Byzantine-fault-tolerant read/write registers."""

import sys
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Final

from qunfs.bench.harness import closed_loop
from qunfs.client.driver.registers import Registers, open_registers
from qunfs.cluster import load as load_cluster
from qunfs.registers.variants import Variant, all_variants

BOUND_S: Final = 5.0
"""Timeout for the register protocols that rely on one ("self-timed").  No server is faulty, so it never expires."""
VALUE_BYTES: Final = 8
"""Size of a register value, chosen to match the size of a counter."""


@dataclass(frozen=True, slots=True)
class RegisterClientParameters:
    """The parameters of one client process."""

    cluster: str
    client: str
    registers: tuple[int, ...]
    """The number of the register that each simulated client (closed loop) reads or writes."""
    variant: str
    operation: str
    """"read", "write", or "first read" (a read whose signature check is not cached)."""


def measured_variants(f: int) -> dict[str, Variant]:
    """Return the register variants to measure for ``f`` faults, by name.

    The variants and their parameter θ are defined in :mod:`qunfs.registers.variants`.  θ is set to f/2, because at
    θ = f the self-timed variants need as many servers as the asynchronous (a-) ones.
    """
    return all_variants(f, f // 2, BOUND_S)


async def run(fields: dict[str, Any]) -> None:
    """Write each register once, report readiness, and then perform the runs that the parent process schedules."""
    task = RegisterClientParameters(**fields)
    cluster = load_cluster(Path(task.cluster))
    async with open_registers(cluster, measured_variants(cluster.b)[task.variant], task.client) as registers:
        names = [b"%d" % number for number in task.registers]
        for name in names:
            await registers.write(name, bytes(VALUE_BYTES))
        await registers.flush()
        await closed_loop.serve_through(registers, [_loop(registers, name, task.operation) for name in names])


def _loop(registers: Registers, name: bytes, operation: str) -> closed_loop.Operation:
    if operation == "read":
        return lambda: registers.read(name)
    if operation == "write":
        values = count()
        return lambda: registers.write(name, next(values).to_bytes(VALUE_BYTES))

    async def first_read() -> None:
        await registers.read(name)
        registers.signatures.forget()

    return first_read


if __name__ == "__main__":
    sys.exit(closed_loop.main(run))
