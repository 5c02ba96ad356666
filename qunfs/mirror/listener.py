"""Fetch the change lists of a set of servers, each from its own cursor."""

import math
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from qunfs.base.words import named
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.news import START, News
from qunfs.protocol.model.quorum import QuorumSystem, servers_of
from qunfs.scan.pace import Pace

SILENT_MAX_S: Final = 60.0
"""A listener gives up on a server that has not answered for so long."""
_AGAIN_S: Final = 0.2
_LONGER_MAX: Final = 3
_PAGES_FREE: Final = 8
"""A server may send three times the pages of any in a quorum, and a few more.  A liar's list could be endless."""

Ask = Callable[[int, bytes], Awaitable[News | None]]
"""This asks a server with a cursor, and gives None if there is no answer."""


class Listener:
    """``take`` gets each server's number with the rows of each page."""

    def __init__(self, quorums: QuorumSystem, take: Callable[[int, bytes], None], who: str = "old servers") -> None:
        self._quorums, self._take, self._who = quorums, take, who
        self.cursors = [START] * quorums.n
        self._pages = [0] * quorums.n
        self.unheard: list[int] = []
        """The last call of :meth:`listen` has not heard these servers to their end."""

    async def listen(self, ask: Ask, patience_s: float, rests: float = 0.0) -> None:
        """Hear a quorum to their end, and the others for ``patience_s`` more.  Raises LocalError if too few answer."""
        everyone = (1 << self._quorums.n) - 1
        heard, pages_max = 0, math.inf

        async def hear(server: int) -> None:
            nonlocal heard, pages_max
            if not await self._hear(ask, server, Pace(rests), lambda: self._pages[server] < pages_max):
                return
            heard |= 1 << server
            if math.isinf(pages_max) and self._quorums.contains_quorum(heard):
                pages_max = _LONGER_MAX * max(self._pages[one] for one in servers_of(heard)) + _PAGES_FREE
                nursery.cancel_scope.deadline = trio.current_time() + patience_s

        async with trio.open_nursery() as nursery:
            for server in range(self._quorums.n):
                nursery.start_soon(hear, server)
        self.unheard = list(servers_of(everyone & ~heard))
        if not self._quorums.contains_quorum(heard):
            raise LocalError(f"too few {self._who} answer: see to {named('server', self.unheard)}")

    async def _hear(self, ask: Ask, server: int, pace: Pace, may_go_on: Callable[[], bool]) -> bool:
        """Return whether a server has told all that it had."""
        until = trio.current_time() + SILENT_MAX_S
        while may_go_on() and trio.current_time() < until:
            news = await ask(server, self.cursors[server])
            if news is None:
                await trio.sleep(_AGAIN_S)
                continue
            self._take(server, news.rows)
            self.cursors[server] = news.cursor
            if not news.more:
                return True
            self._pages[server] += 1
            await pace.step()
            until = trio.current_time() + SILENT_MAX_S
        return False
