"""The number of files that ``df -i`` shows to a confined client."""

from dataclasses import replace

import trio
import trio.testing

from qunfs import cluster
from qunfs.client.driver.client import QuClient
from qunfs.objects import REGISTRY


def test_statfs_neither_waits_for_faulty_replicas_nor_asks_each_time(tmp_path):
    made = cluster.create(tmp_path / "c", b=1, clients=1)
    (client,) = made.clients
    honest = {"growth": [(client.index, 500_000, 4_000_000, 0)]}
    statuses = [honest] * 6
    asked = []

    class Confined(QuClient):
        async def server_status(self, server, timeout_s=2.0):
            asked.append(server)
            await trio.sleep(0 if statuses[server] is not None else timeout_s)
            return statuses[server]

    async def main():
        core = Confined(replace(made, clients=(replace(client, volume=1),)), client.name, REGISTRY)

        async def look(after_s):
            """Return the files, the simulated time that it took, and the number of requests."""
            await trio.sleep(after_s)
            asked.clear()
            began = trio.current_time()
            return await core.file_allowance(), trio.current_time() - began, len(asked)

        files = (8000, 7000)
        statuses[0] = {"growth": [(client.index, 1 << 60, 1 << 60, 0)] * 6}
        assert await look(0) == (files, 0, 6)
        assert await look(0) == (files, 0, 0)
        core._client.counters["updates"] += 1
        assert await look(0) == (files, 0, 6)
        statuses[:2] = None, {}  # One is stopped, and one has no account yet.
        assert await look(2) == (files, 0, 6)
        statuses[:] = [None] * 6
        assert await look(2) == (files, 2, 6)
        assert await look(2) == (files, 0, 0)
        core.close()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
