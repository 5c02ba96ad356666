"""A stage for hand-made schedules: benign replicas as they are, and a liar whose histories the schedule makes up."""

from collections.abc import Collection, Mapping, Sequence

from qunfs.protocol.client.query_rule import CurrentReply, NeedsVersions, Unsettled, judge
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import Candidate, LogicalTimestamp, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Status
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.quorum import threshold
from tests.simulation.scripted import Scripted
from tests.support.ledgers import entries, pack, unpack
from tests.support.records import view_of


class ScriptedWithLiar(Scripted):
    """Requests of lying clients: any authentic histories of any time, and of the liar whatever it signs.

    One of ``t`` faulty servers lies, the last; the others are only slow.
    """

    def __init__(self, objects: Sequence[int], t: int = 1, b: int = 1, liar: bool = True) -> None:
        super().__init__(objects, liar, threshold(b, t))
        self.liar = self.quorums.n - 1

    def shown(self, obj: int, servers: Sequence[int], lie: ReplicaHistory | None = None) -> ObjectHistorySet:
        """The histories of some servers as they are now, with ``lie`` for that of the liar."""
        return self.of(obj, {s: self.stores[s].history(obj) for s in servers}, lie)

    def of(self, obj: int, histories: Mapping[int, ReplicaHistory], lie: ReplicaHistory | None) -> ObjectHistorySet:
        """Histories that servers had at some time, with ``lie`` for that of the liar."""
        shown = dict(histories) if lie is None else {**histories, self.liar: lie}
        return view_of(obj, shown)

    def take(self, request: Request, to: Sequence[int]) -> Candidate:
        """Have benign servers accept a request; its record."""
        statuses = self.send(request, to)
        assert statuses == [Status.ACCEPTED] * len(to), statuses
        return self.stores[to[0]].history(request.views[0].obj).latest

    def read(self, obj: int, servers: Collection[int], lie: ReplicaHistory) -> Sequence[bytes] | None:
        """What a correct client reads when it has the answers of some servers, and the liar agrees with the oldest.

        None when these answers settle nothing.
        """
        replies: dict[int, CurrentReply] = {}
        for server in servers:
            history = self.stores[server].history(obj)
            replies[server] = CurrentReply(
                history, history.head.src, Code.OK, self._content(server, obj, history.head.src)
            )
        replies[self.liar] = CurrentReply(lie, lie.head.src, Code.OK, b"")
        judgement = judge(self.quorums, obj, replies, (), DEFAULT_LIMITS.views_tried_max)
        if isinstance(judgement, Unsettled):
            return None
        if isinstance(judgement, NeedsVersions):
            return entries(dict(self.oracles.states[obj, judgement.versions[0]]))
        return tuple(unpack(judgement.answer))

    def _content(self, server: int, obj: int, version: LogicalTimestamp) -> bytes:
        return pack(list(entries(dict(self.stores[server].open(obj, version).scan()))))
