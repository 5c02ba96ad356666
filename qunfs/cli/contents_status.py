"""The part of ``qunfs status`` that only a cluster with replicated contents has."""

import shlex
import time
from contextlib import suppress
from typing import Any

import trio

from qunfs.admin.asking import ANSWER_SECONDS_MAX
from qunfs.admin.causes import cause_of
from qunfs.admin.suspects import Suspect, hearsay
from qunfs.admin.upkeep_health import complaints, date, jobs_on
from qunfs.base.words import counted, size
from qunfs.blocks import placing
from qunfs.blocks.client import BlockClient, Usage
from qunfs.blocks.names import SEALED_BYTES_MAX
from qunfs.cli.replica_view import explanations
from qunfs.cli.screen import columns, tell
from qunfs.cluster import Client, Cluster
from qunfs.driver.registers import Registers, open_registers
from qunfs.protocol.model.errors import OperationRefused
from qunfs.upkeep import notices, presence, records, scrubbing
from qunfs.upkeep.notices import Notice
from qunfs.upkeep.schedule import Record


class ContentsStatus:
    """Asks the block servers and reads the registers, for a few seconds at most."""

    def __init__(self, loaded: Cluster, client: str | None) -> None:
        self._loaded, self._client, self._copies = loaded, client, placing.copies(loaded.quorums)
        self._usages: dict[int, Usage] = {}
        self._why: dict[int, str] = {}
        self._mounts: list[Notice] = []
        self._scrub: Notice | None = None
        self._upkeep: dict[str, Record] = {}
        self._unread = {one.name for one in loaded.clients if one.rights == "rw"}
        trio.run(self._ask)
        self._mounts.sort(key=lambda mount: (mount["host"], mount["mountpoint"]))

    async def _ask(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._ask_servers)
            nursery.start_soon(self._read_registers)

    async def _ask_servers(self) -> None:
        blocks = BlockClient(self._loaded, self._client)

        async def ask(server: int) -> None:
            with trio.move_on_after(ANSWER_SECONDS_MAX), suppress(OSError):
                self._usages[server] = await blocks.usage(server)
            self._why |= blocks.why_unreached()

        async with blocks.running(), trio.open_nursery() as nursery:
            for server in range(self._loaded.n):
                nursery.start_soon(ask, server)

    async def _read_registers(self) -> None:
        async with open_registers(self._loaded, client=self._client) as registers, trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + ANSWER_SECONDS_MAX
            for name in self._unread:
                nursery.start_soon(self._read_mounts, registers, name)
            with suppress(OperationRefused):
                if scrub := await notices.read(registers, scrubbing.REGISTER, scrubbing.NOTICE):
                    self._scrub = {**scrub, "suspects": presence.suspects_in(scrub, self._loaded.n)}
                for job in jobs_on(self._loaded):
                    if (record := await records.read(registers, job)) and record.at:
                        self._upkeep[job] = record

    async def _read_mounts(self, registers: Registers, name: str) -> None:
        with suppress(OperationRefused):
            found = await presence.mounts_of(registers, name)
            self._mounts += [mount for mount in found if not presence.is_here(self._loaded, mount)]
            self._unread.remove(name)

    def suspects(self) -> list[Suspect]:
        """What other machines' mounts and the last scrub hold against servers."""
        told = [one for mount in self._mounts for one in hearsay(mount["suspects"], _name_of(mount))]
        return told + (hearsay(self._scrub["suspects"], f"scrub ({self._scrub['client']})") if self._scrub else [])

    def as_object(self) -> dict[str, Any]:
        """For programs."""
        contents = {
            "copies": self._copies,
            "servers": self._servers(),
            "clients": [
                {"client": c.name, "bytes": self._use(c), "quota": c.quota_bytes} for c in self._loaded.clients
            ],
            "scrub": self._scrub,
            "upkeep": {job: record._asdict() for job, record in self._upkeep.items()},
        }
        return {"contents": contents, "other_mounts": self._mounts, "other_mounts_complete": not self._unread}

    def _servers(self) -> list[dict[str, Any]]:
        rows = []
        for server in self._loaded.servers:
            row = {"server": server.index, "address": f"{server.host}:{server.block_port}", "state": "silent"}
            if usage := self._usages.get(server.index):
                state = "running" if usage.free >= SEALED_BYTES_MAX else "full"
                row |= {"state": state, "blocks": usage.blocks, "bytes": usage.bytes, "free": usage.free}
            else:
                reason = self._why.get(server.index)
                row |= {"cause": cause_of(reason), "reason": reason}
            rows.append(row)
        return rows

    def _use(self, client: Client) -> int:
        """An estimate without the copies.  No server counts for more than one that must be correct."""
        told, b = sorted(usage.clients.get(client.index, 0) for usage in self._usages.values()), self._loaded.b
        if len(told) <= b:
            return 0
        return sum(min(one, told[-1 - b]) for one in told) * self._loaded.n // len(told) // self._copies

    def tell_of_blocks(self) -> None:
        """For people."""
        rows, where = self._servers(), shlex.quote(str(self._loaded.directory))
        heads = ("block server", "address", "state", "blocks", "used", "free")
        print("", *columns(heads, map(_cells, rows), texts=3, needed=6), *explanations(rows, "block server"), sep="\n")
        taking = sum(row["state"] == "running" for row in rows)
        stuck = "" if taking >= self._copies else ", so nothing can be written"
        tell(
            f"{taking} of {counted(len(rows), 'block server')} can take blocks; each block needs {self._copies}{stuck}"
        )
        if any(row["state"] == "full" for row in rows):
            tell(f"to free space, remove files and run: qunfs contents gc {where}")
        for client in self._loaded.clients:
            quota = "" if client.quota_bytes is None else f" of its quota of {size(client.quota_bytes)}"
            if (use := self._use(client)) or quota:
                tell(f"{client.name} stores about {size(use)}{quota}")
        tell(_scrub_line(self._scrub) if self._scrub else f"no scrub is known; run: qunfs contents scrub {where}")
        if (gc := self._upkeep.get("gc")) and gc.has_run:
            tell(f"last gc, {date(gc.since)}")
        for line in complaints(self._loaded, self._upkeep):
            tell(line)

    def tell_of_mounts(self) -> None:
        """For people."""
        for mount in self._mounts:
            about = (
                f"qunfs {mount['version']}, since {date(mount['since'])}, {counted(mount['open_files'], 'open file')}"
            )
            doing = f"waited: {mount['waiting']}" if mount["waiting"] else "worked"
            tell(f"{_name_of(mount)}, {about}: {max(0, time.time() - mount['at']):.0f} s ago it {doing}")
        if self._unread:
            tell("mounts of other machines may be missing here: too few replicas answered in time")


def _cells(row: dict[str, Any]) -> list[int | str]:
    figures = (f"{row['blocks']:,}", size(row["bytes"]), size(row["free"])) if "blocks" in row else ("-",) * 3
    return [row["server"], row["address"], row["state"], *figures]


def _name_of(mount: Notice) -> str:
    return f"{mount['mountpoint']} on {mount['host']} ({mount['client']})"


def _scrub_line(scrub: Notice) -> str:
    return (
        f"last {'quick ' * scrub['quick']}scrub, {date(scrub['at'])} by {scrub['client']}: "
        f"{counted(scrub['blocks'], 'block')}, {scrub['short']} with too few copies, "
        f"{counted(scrub['lost_files'], 'file')} lost"
    )
