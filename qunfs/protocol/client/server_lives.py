"""What a client knows of the lives that servers live: what one said in an earlier life does not count any more.

Servers tell clients of each other's new lives before anything that they say later.  A client believes in a life when
more tell of it than can lie, and listens to those servers only that know of the same lives as it does.  So whatever it
counts together was said before all of them knew of a life, or after.

A life may come to nothing that some servers have told of and forgotten since.  So when a quorum goes on telling of
others than the client knows, it goes by theirs.
"""

from typing import Final

from qunfs.protocol.model.messages import LivesReply
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of

_GIVE_UP_S: Final = 1.0
"""How long a quorum must report other lives before the client adopts them: news takes a moment to go round."""


class Renewals:
    """One client's knowledge."""

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums = quorums
        self._first = (0,) * quorums.n
        self._known = self._first
        self._told: dict[int, tuple[int, ...]] = {}
        """By server what it has said of all on the latest connection."""
        self.apart = 0
        """The servers that have told of other lives than those that are known."""
        self.begun: list[int] = []
        """The servers whose life has changed since this was last emptied."""
        self._others: tuple[int, ...] | None = None
        """The lives of which a quorum told instead when :meth:`give_up` was last called, and since when."""
        self._since = 0.0

    def connected(self, server: int) -> None:
        """A connection to a server is new; one that knows of new lives begins with them."""
        self._told[server] = self._first
        self._judge()

    def disconnected(self, server: int) -> None:
        """A server is gone; another may take its place, so that what it has said of lives does not count any more."""
        self._told.pop(server, None)
        self._judge()

    def told(self, server: int, lives: LivesReply) -> bool:
        """What a server says of all; whether a life has become known, and everything said before is void."""
        self._told[server] = lives.numbers
        known = tuple([max(life, self._credible(other)) for other, life in enumerate(self._known)])
        return self._go_by(known)

    def _go_by(self, known: tuple[int, ...]) -> bool:
        changed = [server for server, life in enumerate(known) if life != self._known[server]]
        self.begun += changed
        self._others = None if changed else self._others
        self._known = known
        self._judge()
        return changed != []

    def give_up(self, now: float) -> bool:
        """Whether a quorum has told of other lives for a while, so that these are known from now on."""
        tellers: dict[tuple[int, ...], int] = {}
        for server, told in self._told.items():
            tellers[told] = tellers.get(told, 0) | 1 << server
        others = next((told for told, mask in tellers.items() if self._quorums.contains_quorum(mask)), self._known)
        if others != self._others:
            self._others, self._since = others, now
        return others != self._known and now >= self._since + _GIVE_UP_S and self._go_by(others)

    def _credible(self, server: int) -> int:
        """The latest life of a server that more tell of than can lie."""
        told = self._told
        teller = completing(self._quorums.exceeds_malevolent, sorted(told, key=lambda s: told[s][server], reverse=True))
        return 0 if teller is None else told[teller][server]

    def _judge(self) -> None:
        self.apart = mask_of([server for server, said in self._told.items() if said != self._known])
