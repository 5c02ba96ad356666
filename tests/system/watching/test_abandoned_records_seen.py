"""status and the metrics name a client that litters."""

import re

import pytest
import trio

from qunfs import cluster
from qunfs.admin.health.status_queries import with_client
from qunfs.host import processes
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from tests.support.commands import ASYNC, fits, here, told
from tests.support.prometheus import address_in, get

pytestmark = pytest.mark.full


IDS = 520


async def _abandon_records(core):
    async def some(first):
        for obj in range(6000 + first, 6000 + IDS, 10):
            await core.update(Call("counter.increment", ((obj, "counter"),), NO_ARGUMENT, Credentials(0, 0), obj))

    async with trio.open_nursery() as nursery:
        for first in range(10):
            nursery.start_soon(some, first)


def test_a_litterer_is_named_also_after_a_restart(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, t=0)
    name = made.clients[1].name
    try:
        processes.start_and_wait(made, [0], ASYNC)
        assert told("status", made.directory)["litter"] == []
        with_client(made, name, _abandon_records)
        processes.stop(made, [0])
        processes.start_and_wait(made, [0], [*ASYNC, "--metrics", "0"])
        assert told("status", made.directory)["litter"] == [
            {"client": made.clients[1].index, "name": name, "objects": IDS}
        ]
        text = here("status", made.directory)[1]
        assert f"qunfs client remove {made.directory} {name}" in text
        assert fits(text)
        page = get(address_in(processes.server_log(made, 0)))[1]
        assert re.findall(r'^qunfs_replica_littered_ids{client="(.*?)".* (\S+)$', page, re.M) == [(name, f"{IDS}.0")]
    finally:
        processes.stop(made, [0])
