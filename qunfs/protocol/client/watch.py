"""Wait for the replicas' hint that a row has been written (:mod:`qunfs.protocol.replica.row_watches`)."""

from typing import Final

from qunfs.protocol.client.context import ClientContext, Running
from qunfs.protocol.client.phase import MatchingReplies, Phase
from qunfs.protocol.model.messages import Watch
from qunfs.protocol.model.quorum import QuorumSystem

WATCH: Final = "WATCH"
_WATCH_S: Final = 20.0


def watch(context: ClientContext, request: Watch) -> Running:
    """Wait for the hint, or for 20 s."""
    yield _Watching(context.quorums, request)


class _Watching(Phase):
    """A request to all servers, which ends when more have replied than may be lying or behind."""

    __slots__ = ("_quorums", "_request")

    def __init__(self, quorums: QuorumSystem, request: Watch) -> None:
        super().__init__(WATCH, range(quorums.n), (), everyone=True)
        self._quorums = quorums
        self._request = request
        self.held_s = self.resend_wait = _WATCH_S

    def message(self, _server: int) -> bytes:
        return self._request.pack(self.number)

    def note(self, _alike: MatchingReplies, _servers: int) -> None:
        """Do nothing, since the replies have no content."""

    def judge(self, _final: bool) -> bool | None:
        return True if self._quorums.contains_repairable(self.replied) else None
