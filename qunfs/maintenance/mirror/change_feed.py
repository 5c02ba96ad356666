"""Read the change feeds of a set of servers, each from its own cursor.

A server's *change feed* lists what has changed there, in pages.  A *cursor* is a position in one server's feed.
"""

import math
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from qunfs.base.formatting import named
from qunfs.maintenance.scan.throttle import PauseRatio, Throttle, no_pauses
from qunfs.protocol.model.change_feed_pages import START, ChangeFeedPage
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import QuorumSystem, servers_of

SILENT_MAX_S: Final = 60.0
"""Time without a reply after which a server's feed is abandoned."""
_RETRY_S: Final = 0.2
_LONGER_MAX: Final = 3
"""A server's feed may be this many times as long as the longest feed of the first quorum that has finished."""
_PAGES_FREE: Final = 8
"""Pages that a server may send beyond three times a quorum's longest feed.  A liar's feed could be endless."""

Ask = Callable[[int, bytes], Awaitable[ChangeFeedPage | None]]
"""Function that requests the page after a cursor from a server, and returns None if there is no reply."""


class ChangeFeedReader:
    """A reader of all servers' change feeds.  It calls ``take`` with the server's number and the rows of each page."""

    def __init__(self, quorums: QuorumSystem, take: Callable[[int, bytes], None], who: str = "old servers") -> None:
        self._quorums = quorums
        self._take = take
        self._who = who
        self.cursors = [START] * quorums.n
        self._pages = [0] * quorums.n
        self.unheard: list[int] = []
        """Servers whose feeds the last call of :meth:`listen` did not read to the end."""

    async def listen(self, ask: Ask, timeout_s: float, rests: PauseRatio = no_pauses) -> None:
        """Read the feeds of a quorum to the end, and the other feeds for up to ``timeout_s`` longer.

        ``rests`` gives the ratio of pause time to working time.  Raises LocalError if too few servers reply.
        """
        everyone = (1 << self._quorums.n) - 1
        heard = 0
        pages_max = math.inf

        async def read_feed(server: int) -> None:
            nonlocal heard, pages_max
            if not await self._read_feed(ask, server, Throttle(rests), lambda: self._pages[server] < pages_max):
                return
            heard |= 1 << server
            if math.isinf(pages_max) and self._quorums.contains_quorum(heard):
                pages_max = _LONGER_MAX * max(self._pages[one] for one in servers_of(heard)) + _PAGES_FREE
                nursery.cancel_scope.deadline = trio.current_time() + timeout_s

        async with trio.open_nursery() as nursery:
            for server in range(self._quorums.n):
                nursery.start_soon(read_feed, server)
        self.unheard = list(servers_of(everyone & ~heard))
        if not self._quorums.contains_quorum(heard):
            raise LocalError(f"too few {self._who} answer: check {named('server', self.unheard)}")

    async def _read_feed(self, ask: Ask, server: int, pace: Throttle, may_continue: Callable[[], bool]) -> bool:
        """Read one server's feed, and return whether its end was reached."""
        until = trio.current_time() + SILENT_MAX_S
        while may_continue() and trio.current_time() < until:
            changes = await ask(server, self.cursors[server])
            if changes is None:
                await trio.sleep(_RETRY_S)
                continue
            self._take(server, changes.rows)
            self.cursors[server] = changes.cursor
            if not changes.more:
                return True
            self._pages[server] += 1
            await pace.step()
            until = trio.current_time() + SILENT_MAX_S
        return False
