"""This module finds the part of a cluster's status that only replicated contents have."""

from contextlib import suppress
from typing import Any

import trio

from qunfs.admin.asking import ANSWER_SECONDS_MAX
from qunfs.admin.block_news import BlockNews
from qunfs.admin.causes import cause_of
from qunfs.admin.suspects import Suspect, hearsay
from qunfs.admin.upkeep_health import jobs_on
from qunfs.blocks import placing
from qunfs.blocks.names import SEALED_BYTES_MAX
from qunfs.cluster import Client, Cluster
from qunfs.driver.registers import Registers, open_registers
from qunfs.protocol.model.errors import OperationRefused
from qunfs.upkeep import collecting, notices, presence, records, scrubbing
from qunfs.upkeep.notices import Notice
from qunfs.upkeep.schedule import Record


class BlockStatus:
    """This asks the block servers and reads the registers, for a few seconds at most."""

    def __init__(self, loaded: Cluster, client: str | None) -> None:
        self.cluster, self._client, self.copies = loaded, client, placing.copies(loaded.quorums)
        self.mounts: list[Notice] = []
        self.scrub: Notice | None = None
        self.pinned: Notice | None = None
        """The last gc has found that only snapshots hold so many bytes."""
        self.news = BlockNews(loaded)
        self.upkeep: dict[str, Record] = {}
        self.unread = {one.name for one in loaded.clients if one.rights == "rw"}
        trio.run(self._ask)
        self.mounts.sort(key=lambda mount: (mount["host"], mount["mountpoint"]))

    async def _ask(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._read_registers)
            nursery.start_soon(self.news.ask, self._client, ANSWER_SECONDS_MAX)

    async def _read_registers(self) -> None:
        async with open_registers(self.cluster, client=self._client) as registers, trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + ANSWER_SECONDS_MAX
            for name in self.unread:
                nursery.start_soon(self._read_mounts, registers, name)
            with suppress(OperationRefused):
                if scrub := await notices.read(
                    registers, scrubbing.REGISTER, scrubbing.NOTICE, {"damaged_snapshots": 0}
                ):
                    self.scrub = {**scrub, "suspects": presence.suspects_in(scrub, self.cluster.n)}
                self.pinned = await notices.read(registers, collecting.REGISTER, collecting.NOTICE) or None
                for job in jobs_on(self.cluster):
                    if (record := await records.read(registers, job)) and record.at:
                        self.upkeep[job] = record

    async def _read_mounts(self, registers: Registers, name: str) -> None:
        with suppress(OperationRefused):
            found = await presence.mounts_of(registers, name)
            self.mounts += [mount for mount in found if not presence.is_here(self.cluster, mount)]
            self.unread.remove(name)

    def suspects(self) -> list[Suspect]:
        """Return what other machines' mounts and the last scrub hold against servers."""
        told = [one for mount in self.mounts for one in hearsay(mount["suspects"], name_of(mount))]
        return told + (hearsay(self.scrub["suspects"], f"scrub ({self.scrub['client']})") if self.scrub else [])

    def as_object(self) -> dict[str, Any]:
        """Return the status as ``--json`` has it."""
        contents = {
            "copies": self.copies,
            "servers": self.servers(),
            "clients": [{"client": c.name, "bytes": self.use(c), "quota": c.quota_bytes} for c in self.cluster.clients],
            "scrub": self.scrub,
            "upkeep": {job: record._asdict() for job, record in self.upkeep.items()},
            "snapshots": self.snapshots(),
        }
        return {"contents": contents, "other_mounts": self.mounts, "other_mounts_complete": not self.unread}

    def snapshots(self) -> dict[str, Any]:
        """Return count, newest time and room of the snapshots.  What is not known is None."""
        listings = self.news.listings()
        return {
            "count": None if listings is None else len(listings),
            "newest": listings[-1].at_ns / 1e9 if listings else None,
            "bytes": self.pinned["bytes"] if self.pinned else None,
            "bytes_at": self.pinned["at"] if self.pinned else None,
            "schedule": list(map(str, self.cluster.snapshots.schedule)),
        }

    def servers(self) -> list[dict[str, Any]]:
        """Return a row for each block server."""
        rows = []
        for server in self.cluster.servers:
            row = {"server": server.index, "address": f"{server.host}:{server.block_port}", "state": "silent"}
            if usage := self.news.usages.get(server.index):
                state = "running" if usage.free >= SEALED_BYTES_MAX else "full"
                row |= {"state": state, "blocks": usage.blocks, "bytes": usage.bytes, "free": usage.free}
                row["losses"] = self.news.losses.get(server.index, 0)
            else:
                reason = self.news.why_unreached.get(server.index)
                row |= {"cause": cause_of(reason), "reason": reason}
            rows.append(row)
        return rows

    def use(self, client: Client) -> int:
        """Estimate how much a client stores, not counting copies.

        The b highest figures are cut down, since they may be lies.
        """
        told, b = sorted(usage.clients.get(client.index, 0) for usage in self.news.usages.values()), self.cluster.b
        if len(told) <= b:
            return 0
        return sum(min(one, told[-1 - b]) for one in told) * self.cluster.n // len(told) // self.copies


def name_of(mount: Notice) -> str:
    """Return how status names a mount of another machine."""
    return f"{mount['mountpoint']} on {mount['host']} ({mount['client']})"
