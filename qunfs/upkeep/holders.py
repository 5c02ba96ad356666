"""All block servers asked at once, doing without those that fail."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

import trio

from qunfs.blocks.client import BlockClient
from qunfs.blocks.placing import is_gone
from qunfs.protocol.model.errors import LocalError

READ_TOGETHER: Final = 32
PATIENCE_S: Final = 60.0
_SLOWER_MAX: Final = 4
"""The last b servers get the patience and so many times what the others took: a liar could go on for ever."""


@dataclass(slots=True)
class Copies:
    """Who has a block, and the block if it was read."""

    name: bytes
    servers: set[int] = field(default_factory=set)
    sealed: bytes | memoryview | None = None


class Holders:
    """``source``: those of another cluster with the same key, for blocks that none of these has."""

    def __init__(self, blocks: BlockClient, source: "Holders | None" = None) -> None:
        self.blocks: Final = blocks
        self.quorums: Final = blocks.cluster.quorums
        self.left_out: Final[dict[int, str]] = {}
        """By server, why it is asked no more."""
        self._source = source

    async def each(self, work: Callable[[int], Awaitable[None]]) -> None:
        """Do something with each server.  One for which that raises OSError is left out from now on."""
        busy, began = set(range(self.quorums.n)) - self.left_out.keys(), trio.current_time()

        async def one(server: int) -> None:
            try:
                await work(server)
            except OSError as error:
                self.left_out[server] = error.strerror or str(error)
            busy.remove(server)
            if len(busy) == self.quorums.b:
                nursery.cancel_scope.deadline = began + PATIENCE_S + _SLOWER_MAX * (trio.current_time() - began)

        async with trio.open_nursery() as nursery:
            for server in busy:
                nursery.start_soon(one, server)
        self.left_out.update(dict.fromkeys(busy, "it took far longer than the others"))

    def require_enough(self) -> None:
        """Raises LocalError when so many are left out that the others need not know of a block."""
        if not is_gone(self.quorums, self.quorums.n - len(self.left_out)):
            reasons = "; ".join(f"{server}: {why}" for server, why in sorted(self.left_out.items()))
            raise LocalError(f"too few block servers answer ({reasons}); see: qunfs status")

    async def claims(self, names: Sequence[bytes]) -> list[Copies]:
        """Who says that it has each block."""
        found = [Copies(name) for name in names]

        async def ask(server: int) -> None:
            for copies, has in zip(found, await self.blocks.has(server, names), strict=True):
                if has:
                    copies.servers.add(server)

        await self.each(ask)
        return found

    async def read(self, names: Sequence[bytes]) -> list[Copies]:
        """Who serves each block.  One that comes without bytes is gone for certain; in doubt this raises LocalError."""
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
