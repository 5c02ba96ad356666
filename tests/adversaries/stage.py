"""A stage for hand-made schedules: benign replicas as they are, and a liar whose histories the schedule makes up."""

from collections.abc import Collection, Mapping, Sequence
from random import Random

from qunfs.protocol.client.query_rule import Fresh, Named, Unsettled, judge
from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import Candidate, Kind, LogicalTimestamp, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Status
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Replica
from qunfs.protocol.store.interface import MemoryRows
from tests.protocol.scripted import RIGHTS, Scripted
from tests.simulation.objects import SIMULATED, entries, pack, unpack
from tests.simulation.oracles import Oracles
from tests.simulation.watched import WatchedStore
from tests.support.records import view_of


class Stage(Scripted):
    """Requests of lying clients: any authentic histories of any time, and of the liar whatever it signs.

    One of ``t`` faulty servers lies, the last; the others are only slow.
    """

    def __init__(self, objects: Sequence[int], t: int = 1) -> None:
        super().__init__(objects)
        self.quorums = threshold(1, t)
        n = self.quorums.n
        chance = Random(1)
        keys = {(i, j): chance.randbytes(32) for i in range(n) for j in range(i, n)}
        self.authenticators = [Authenticator(i, {j: keys[min(i, j), max(i, j)] for j in range(n)}) for i in range(n)]
        self.liar = n - 1
        self.benign = range(n - 1)
        self.oracles = Oracles(self.quorums, objects, [self.liar])
        self.stores = {i: WatchedStore(MemoryRows(), DEFAULT_LIMITS) for i in self.benign}
        rights = dict.fromkeys(range(1, 30), RIGHTS)
        self.replicas = {
            i: Replica(i, self.quorums, self.authenticators[i], SIMULATED, self.stores[i], rights) for i in self.benign
        }

    def shown(self, obj: int, servers: Sequence[int], lie: ReplicaHistory | None = None) -> ObjectHistorySet:
        """The histories of some servers as they are now, with ``lie`` for that of the liar."""
        return self.of(obj, {s: self.stores[s].history(obj) for s in servers}, lie)

    def of(self, obj: int, histories: Mapping[int, ReplicaHistory], lie: ReplicaHistory | None) -> ObjectHistorySet:
        """Histories that servers had at some time, with ``lie`` for that of the liar."""
        shown = dict(histories) if lie is None else {**histories, self.liar: lie}
        return view_of(obj, shown)

    def ask(
        self,
        kind: Kind,
        views: Sequence[ObjectHistorySet],
        client: int = 1,
        evidence: Sequence[ObjectHistorySet] = (),
    ) -> Request:
        """A request that shows just that."""
        objects = [view.obj for view in views]
        operation = self.operation(objects) if kind is Kind.METHOD else None
        session = bytes(16) if operation is None else operation.session
        return Request(kind, client, session, operation, tuple(views), tuple(evidence))

    def take(self, request: Request, to: Sequence[int]) -> Candidate:
        """Have benign servers accept a request; its record."""
        statuses = self.send(request, to)
        assert statuses == [Status.ACCEPTED] * len(to), statuses
        return self.stores[to[0]].history(request.views[0].obj).latest

    def read(self, obj: int, servers: Collection[int], lie: ReplicaHistory) -> Sequence[bytes] | None:
        """What a correct client reads when it has the answers of some servers, and the liar agrees with the oldest.

        None when these answers settle nothing.
        """
        replies: dict[int, Fresh] = {}
        for server in servers:
            history = self.stores[server].history(obj)
            replies[server] = Fresh(history, history.head.src, Code.OK, self._content(server, obj, history.head.src))
        replies[self.liar] = Fresh(lie, lie.head.src, Code.OK, b"")
        judgement = judge(self.quorums, obj, replies, (), DEFAULT_LIMITS.views_tried_max)
        if isinstance(judgement, Unsettled):
            return None
        if isinstance(judgement, Named):
            return entries(dict(self.oracles.states[obj, judgement.versions[0]]))
        return tuple(unpack(judgement.answer))

    def _content(self, server: int, obj: int, version: LogicalTimestamp) -> bytes:
        return pack(list(entries(dict(self.stores[server].open(obj, version).scan()))))
