"""A client process of the register benchmark."""

import sys
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any, Final

from qunfs import cluster
from qunfs.bench.harness import closed_loop
from qunfs.driver.registers import Registers, open_registers
from qunfs.registers.variants import Variant, all_variants

BOUND_S: Final = 5.0
"""Of the self-timed variants; no server is faulty here, so nobody waits for it."""
VALUE_BYTES: Final = 8
"""As many as a counter has."""


@dataclass(frozen=True, slots=True)
class Task:
    """What one client process does."""

    cluster: str
    client: str
    registers: tuple[int, ...]
    """The register of each loop."""
    variant: str
    operation: str
    """read, first read (of a value whose signature the client has not seen), or write."""


def measured_variants(f: int) -> dict[str, Variant]:
    """With θ halfway: at θ = f the self-timed variants are as large as the a- ones."""
    return all_variants(f, f // 2, BOUND_S)


async def run(fields: dict[str, Any]) -> None:
    """Be ready, and run what comes."""
    task = Task(**fields)
    loaded = cluster.load(Path(task.cluster))
    async with open_registers(loaded, measured_variants(loaded.b)[task.variant], task.client) as registers:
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
