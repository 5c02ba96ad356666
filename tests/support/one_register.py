"""One register of a running cluster, for tests that follow its value through faults."""

import trio

from qunfs.client.driver.registers import open_registers
from qunfs.cluster import Cluster


def read(made: Cluster, new: bytes | None = None) -> bytes | None:
    """Return the register's value, after writing ``new`` if that is given."""

    async def run() -> bytes | None:
        async with open_registers(made) as registers:
            if new is not None:
                await registers.write("x", new)
            return await registers.read("x")

    return trio.run(run)
