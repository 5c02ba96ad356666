"""Registers through a rebuild and a resize, on real processes."""

import shutil

import pytest
import trio

from qunfs import cluster
from qunfs.client.driver.register_copies import open_copies
from qunfs.client.driver.registers import open_registers
from qunfs.host import processes
from qunfs.maintenance.upkeep import missing_blocks
from qunfs.registers.variants import a_masking, u_dissemination
from tests.maintenance.resize.commands import running
from tests.support.programs import done

pytestmark = pytest.mark.full

VALUES = {b"contents/folders/0": b"{}", **{b"%d" % number: bytes([number]) * 40_000 for number in range(5)}}


async def write(made):
    async with open_registers(made, client="client-2") as registers:
        for name, value in VALUES.items():
            await registers.write(name, value)
    async with open_registers(made, a_masking(0)) as registers:
        await registers.write("masked", b"1")
    async with open_registers(made) as registers:
        assert await missing_blocks.write(registers, missing_blocks.LOAD)


async def check(made):
    listed = {}
    async with open_copies(made) as copies:
        while (page := await copies.next_page()) is not None:
            listed |= {(one.variant, one.name): (one.writer, one.value) for one in page if one.is_valid}
    for name, value in VALUES.items():
        assert listed[u_dissemination(1), name] == (made.client("client-2").index, value)
    assert listed[a_masking(0), b"masked"][1] == b"1"
    assert listed[u_dissemination(0), b"0"][1] == VALUES[b"0"]
    async with open_registers(made) as registers:
        assert (await missing_blocks.read(registers)).cause == missing_blocks.LOAD


def test_values_and_writers_survive_a_resize_and_the_rebuilds_of_most_servers(tmp_path):
    c = tmp_path / "c"
    with running(c):
        trio.run(write, cluster.load(c))
        done("resize", c, "-t", 1)
        made = cluster.load(c)
        for server in (1, 2, 3):
            processes.stop(made, [server])
            shutil.rmtree(made.registers_directory(server) if server == 1 else made.data_directory(server))
            done("rebuild", c, "--server", server)
        processes.stop(made, [3])
        trio.run(check, made)
