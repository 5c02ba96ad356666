"""This module asks all block servers at once, and leaves out those that fail."""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import trio

from qunfs.blocks.client import BlockClient
from qunfs.blocks.placing import is_gone
from qunfs.protocol.model.errors import LocalError

READ_TOGETHER: Final = 32
CONNECT_S: Final = 10.0
"""The timeout for the first connection.  A server that misses it is left out, and block servers have a low priority."""
PATIENCE_S: Final = 60.0
"""A server may fall behind by so much.  Delays add up, so a liar gains nothing by answering each time just in time."""
_SLOWER_MAX: Final = 4
"""A server falls behind when it takes so many times as long as all but b, and a round trip more."""
_ROUND_TRIP_S: Final = 0.25


@dataclass(slots=True)
class Copies:
    """This says which servers have a block, and has its bytes if it was read."""

    name: bytes
    servers: set[int] = field(default_factory=set)
    sealed: bytes | memoryview | None = None


def left_out_lines(reasons: Mapping[int, str]) -> list[str]:
    """Return a line for each server that was left out."""
    return [f"block server {server} was left out: {why}" for server, why in sorted(reasons.items())]


class Holders:
    """These are a cluster's block servers.

    ``source`` has those of another cluster with the same key, which are asked for blocks that none of these has.
    """

    def __init__(self, blocks: BlockClient, source: "Holders | None" = None) -> None:
        self.blocks: Final = blocks
        self.quorums: Final = blocks.cluster.quorums
        self.left_out: Final[dict[int, str]] = {}
        """This says why each of these servers is asked no more."""
        self._source = source
        self._behind_s = [0.0] * self.quorums.n
        self._hurried_s: float | None = None

    def hurry(self, patience_s: float) -> None:
        """From now on, leave out up to t servers that fall so far behind, since others wait for this work."""
        self._behind_s = [0.0] * self.quorums.n
        self._hurried_s = patience_s

    async def each(self, work: Callable[[int], Awaitable[None]], allowed_s: float = 0.0) -> None:
        """Do something with each server.  One that raises OSError or falls too far behind is left out from now on.

        If the work is not shared evenly, a server may take ``allowed_s`` even if the others take no time.
        """
        busy = {server: trio.CancelScope() for server in range(self.quorums.n) if server not in self.left_out}
        began, due = trio.current_time(), math.inf

        async def one(server: int) -> None:
            nonlocal due
            await self._attempt(work, server, busy[server])
            del busy[server]
            now = trio.current_time()
            in_time = min(due, began + _SLOWER_MAX * (now - began) + _ROUND_TRIP_S + allowed_s)
            self._behind_s[server] = max(0.0, self._behind_s[server] + now - in_time)
            if len(busy) <= self._spare():
                due = in_time
                for other, scope in busy.items():
                    scope.deadline = due + self._patience_s(other)

        async with trio.open_nursery() as nursery:
            for server in busy:
                nursery.start_soon(one, server)

    async def _attempt(self, work: Callable[[int], Awaitable[None]], server: int, scope: trio.CancelScope) -> None:
        try:
            with scope:
                await work(server)
        except OSError as error:
            self.left_out[server] = error.strerror or str(error)
        if scope.cancelled_caught:
            self.left_out[server] = "it took far longer than the others"

    def _patience_s(self, server: int) -> float:
        return (PATIENCE_S if self._hurried_s is None else self._hurried_s) - self._behind_s[server]

    def _spare(self) -> int:
        """Return how many servers may be left out for being slow."""
        return self.quorums.b if self._hurried_s is None else self.quorums.t - len(self.left_out)

    def reasons(self) -> str:
        """Return one line that says which servers are left out, and why."""
        return "; ".join(f"{server}: {why}" for server, why in sorted(self.left_out.items()))

    def require_enough(self) -> None:
        """Raises LocalError when so many are left out that the others need not know of a block."""
        if not is_gone(self.quorums, self.quorums.n - len(self.left_out)):
            raise LocalError(f"too few block servers answer ({self.reasons()}); see: qunfs status")

    async def claims(self, names: Sequence[bytes]) -> list[Copies]:
        """Return which servers say that they have each block."""
        found = [Copies(name) for name in names]

        async def ask(server: int) -> None:
            for copies, has in zip(found, await self.blocks.has(server, names), strict=True):
                if has:
                    copies.servers.add(server)

        await self.each(ask)
        return found

    async def read(self, names: Sequence[bytes]) -> list[Copies]:
        """Read each block from all servers.

        One that is returned without bytes is gone for certain.  In doubt this raises LocalError.
        """
        found = [Copies(name) for name in names]

        async def ask(server: int) -> None:
            for copies, sealed in zip(found, await self.blocks.get_from(server, names), strict=True):
                if sealed is not None:
                    copies.servers.add(server)
                    copies.sealed = sealed

        await self.each(ask)
        if missing := {copies.name: copies for copies in found if copies.sealed is None}:
            self.require_enough()
            for there in await self._source.read(list(missing)) if self._source else ():
                missing[there.name].sealed = there.sealed
        return found
