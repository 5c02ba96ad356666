"""A keeper has the block servers pin blocks and list snapshots.  Taking and scrubbing both use one."""

from collections.abc import Container, Sequence
from typing import Final

from qunfs.blocks.messages import Condition
from qunfs.cluster import FILE_NAME
from qunfs.cluster.times import time_text
from qunfs.protocol.model.errors import LocalError
from qunfs.upkeep.collecting import require_right_clock
from qunfs.upkeep.holders import Copies, Holders


class Keeper:
    """Methods leave out the servers that refuse, and raise LocalError when too few are left."""

    def __init__(self, holders: Holders, retain: bool = False) -> None:
        self._holders, self._blocks, self._retain = holders, holders.blocks, retain
        self.conditions: Final[dict[int, Condition]] = {}

    async def begin(self) -> None:
        """Ask how the servers are.  A server that drops snapshots after this enters none of ours."""

        async def ask(server: int) -> None:
            self.conditions[server] = await self._blocks.condition(server)

        await self._holders.each(ask)

    async def begin_checked(self, keep_s: float = 0.0) -> None:
        """Begin without the servers that have a wrong clock or a pending drop.  Refuse more than ``keep_max``."""
        if keep_s > (keep_max_s := self._blocks.cluster.times.keep_max_s):
            remedy = f"to allow more: qunfs snapshot schedule DIR --keep-max {time_text(keep_s)}"
            raise LocalError(f"block servers keep a snapshot for {time_text(keep_max_s)} at most; {remedy}")

        async def ask(server: int) -> None:
            require_right_clock((condition := await self._blocks.condition(server)).now_ns)
            self.conditions[server] = condition

        await self._holders.each(ask)
        self.leave_out_those_yet_to_drop()

    async def require_no_drop(self) -> None:
        """Raises LocalError if more servers than can lie have dropped snapshots since :meth:`begin`."""
        since = Keeper(self._holders)
        await since.begin()
        dropping = [
            server for server, now in since.conditions.items() if now.dropped != self.conditions[server].dropped
        ]
        if len(dropping) > self._holders.quorums.b:
            raise LocalError("snapshots were dropped meanwhile; run this again")

    def leave_out_those_yet_to_drop(self) -> None:
        """Leave out servers with an older cluster.toml.  They list what was dropped, and will end new pins too."""
        for server, condition in self.conditions.items():
            if condition.dropped < self._blocks.cluster.snapshots.drop_version:
                self._holders.left_out[server] = f"it has yet to drop snapshots: bring it the newest {FILE_NAME}"
        self._holders.require_enough()

    async def pin(self, names: Sequence[bytes], until_ns: int) -> list[Copies]:
        """Return which servers have promised to keep each of up to NAMES_MAX blocks."""
        found = [Copies(name) for name in names]

        async def ask(server: int) -> None:
            for copies, has in zip(found, await self._blocks.pin(server, names, until_ns, self._retain), strict=True):
                if has:
                    copies.servers.add(server)

        await self._holders.each(ask)
        self._holders.require_enough()
        return found

    def is_safe(self, copies: Copies) -> bool:
        """Return whether a server that is not faulty has promised to keep a block."""
        return len(copies.servers) > self._holders.quorums.t

    async def enter(self, name: bytes, sealed: bytes, until_ns: int, at: Container[int], is_copy: bool) -> set[int]:
        """Give a head to some servers and have them list it.  Return those that will not."""
        refusing = set()

        async def ask(server: int) -> None:
            if server not in at:
                return
            if await self._blocks.pin(server, [name], until_ns) != [True]:
                await self._blocks.put_to(server, {name: sealed})
                await self._blocks.pin(server, [name], until_ns)
            if not await self._blocks.enter(server, name, until_ns, self.conditions[server].dropped, is_copy):
                refusing.add(server)

        await self._holders.each(ask, allowed_s=1.0)
        return refusing
