"""This module asks the block servers for their room, losses and snapshots, and words what is wrong."""

import math
import shlex
import time
from collections.abc import Iterator
from contextlib import suppress

import trio

from qunfs.admin.upkeep_health import date
from qunfs.blocks.client import BlockClient
from qunfs.blocks.messages import Entered, Usage
from qunfs.blocks.names import SEALED_BYTES_MAX
from qunfs.cluster import Cluster
from qunfs.snapshots import schedule
from qunfs.snapshots.catalog import Listing, believed
from qunfs.upkeep.shortage import shortage_of


class BlockNews:
    """This holds what the block servers have said within some seconds.  Any client may ask."""

    def __init__(self, loaded: Cluster) -> None:
        self._cluster = loaded
        self._catalogs: dict[int, list[Entered]] = {}
        self.losses: dict[int, int] = {}
        self.usages: dict[int, Usage] = {}
        self.why_unreached: dict[int, str] = {}

    async def ask(self, client: str | None, seconds: float) -> None:
        """Ask all servers.  One that does not answer in time shows as another problem."""
        blocks = BlockClient(self._cluster, client)

        async def one(server: int) -> None:
            with trio.move_on_after(seconds), suppress(OSError):
                self.usages[server] = await blocks.usage(server)
                self.losses[server] = (await blocks.condition(server)).losses
                self._catalogs[server] = await blocks.catalog(server)
            self.why_unreached |= blocks.why_unreached()

        async with blocks.running(), trio.open_nursery() as nursery:
            for server in range(self._cluster.n):
                nursery.start_soon(one, server)

    def listings(self) -> list[Listing] | None:
        """Return the snapshots, oldest first, or None if too few servers have answered to tell."""
        is_known = len(self._catalogs) >= self._cluster.n - self._cluster.t
        return believed(self._cluster.b, self._catalogs) if is_known else None

    def complaints(self, up_s: float = math.inf) -> Iterator[str]:
        """Yield cause and remedy of each problem.  The cluster has been running for ``up_s`` seconds."""
        where, now = shlex.quote(str(self._cluster.directory)), time.time()
        for server in sorted(server for server, count in self.losses.items() if count):
            yield f"block server {server}: has lost blocks; see its log, and run: qunfs contents scrub {where} --quick"
        usages = list(self.usages.values())
        if shortage_of(self._cluster, usages).disks or any(usage.free < SEALED_BYTES_MAX for usage in usages):
            yield f"block servers are short of room; to free space, remove files and run: qunfs contents gc {where}"
            if self.listings():
                drop = f"qunfs snapshot drop {where} --since TIME"
                yield f"snapshots hold removed files; the servers' operators can free their room: {drop}"
        if (listings := self.listings()) is not None:
            newest_s = max((one.at_ns // 10**9 for one in listings if one.at_ns / 1e9 < now + 600), default=0)
            if schedule.is_missed(self._cluster, newest_s, now, up_s):
                since = f"since {date(newest_s)}" if newest_s else "by the schedule"
                yield f"no snapshot has been taken {since}; see the log of upkeep, or start: qunfs upkeep {where}"
