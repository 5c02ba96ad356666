"""Track each server's incarnation number, so that replies from earlier incarnations are not counted.

A server starts a new incarnation when it loses its data.  Servers report new incarnations to clients before sending
anything else.  A client accepts an incarnation once more servers report it than can lie, and counts replies only from
servers that report the same incarnations as it knows.  So the replies that it combines were all sent either before
those servers knew of an incarnation, or after.

Some servers may report an incarnation that is then abandoned and forgotten.  So if a quorum keeps reporting other
incarnations than the client knows, the client adopts the quorum's.
"""

from collections.abc import Mapping
from typing import Final

from qunfs.protocol.model.messages import IncarnationsReply
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of

_ADOPT_AFTER_S: Final = 1.0
"""How long a quorum must report other incarnations before the client adopts them.  Reports take time to spread."""


def find_last_empty(status: Mapping[str, object], confirmed: int) -> int | None:
    """Return the incarnation in which a server was last empty, given its status and its confirmed incarnation.

    Return None while it is starting, perhaps on the wrong disk.  Without a valid claim, the confirmed one counts.
    """
    if status.get("stage", "learning") != "learning":
        return None
    claimed = status.get("empty_in_incarnation")
    return claimed if type(claimed) is int and 0 <= claimed < confirmed else confirmed


class KnownIncarnations:
    """One client's record of the servers' incarnation numbers."""

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums = quorums
        self._first = (0,) * quorums.n
        self._known = self._first
        self._reports: dict[int, tuple[int, ...]] = {}
        """Map from server to the incarnation numbers of all servers that it reported on its current connection."""
        self.apart = 0
        """Bitmap of the servers that report other incarnations than the client knows."""
        self.begun: list[int] = []
        """Servers whose incarnation has changed since the caller last emptied this list."""
        self._others: tuple[int, ...] | None = None
        """The incarnations that a quorum reported at the last :meth:`give_up`, unchanged since ``_since``."""
        self._since = 0.0

    def known(self, server: int) -> int:
        """Return the number of a server's incarnation."""
        return self._known[server]

    def connected(self, server: int) -> None:
        """Reset a server's report on a new connection.  If it knows of new incarnations, it sends them first."""
        self._reports[server] = self._first
        self._update_apart()

    def disconnected(self, server: int) -> None:
        """Discard a disconnected server's report, since another server may take its place."""
        self._reports.pop(server, None)
        self._update_apart()

    def told(self, server: int, incarnations: IncarnationsReply) -> bool:
        """Record a server's report, and return whether it makes a new incarnation known.

        If it does, all earlier replies are invalid.
        """
        self._reports[server] = incarnations.numbers
        known = tuple([max(incarnation, self._credible(other)) for other, incarnation in enumerate(self._known)])
        return self._adopt(known)

    def _adopt(self, known: tuple[int, ...]) -> bool:
        changed = [server for server, incarnation in enumerate(known) if incarnation != self._known[server]]
        self.begun += changed
        self._others = None if changed else self._others
        self._known = known
        self._update_apart()
        return changed != []

    def give_up(self, now: float) -> bool:
        """Adopt a quorum's incarnations if they have differed from the known ones for a while.  Return True if so."""
        reporters: dict[tuple[int, ...], int] = {}
        for server, report in self._reports.items():
            reporters[report] = reporters.get(report, 0) | 1 << server
        others = next(
            (report for report, mask in reporters.items() if self._quorums.contains_quorum(mask)), self._known
        )
        if others != self._others:
            self._others = others
            self._since = now
        return others != self._known and now >= self._since + _ADOPT_AFTER_S and self._adopt(others)

    def _credible(self, server: int) -> int:
        """Return the latest incarnation of a server that more servers report, or exceed, than can lie."""
        reports = self._reports
        reporter = completing(
            self._quorums.exceeds_malevolent, sorted(reports, key=lambda s: reports[s][server], reverse=True)
        )
        return 0 if reporter is None else reports[reporter][server]

    def _update_apart(self) -> None:
        self.apart = mask_of([server for server, report in self._reports.items() if report != self._known])
