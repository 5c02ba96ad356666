"""Query individual replicas for the histories of objects.

A replica's object list shows only each object's newest version.  A history also shows the records of repairs: barriers,
which block older updates, and copies of a version under a newer timestamp.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Protocol

import trio

from qunfs.base.concurrency import gather
from qunfs.maintenance.scan.stragglers import deadline_for_rest
from qunfs.protocol.client.context import Question
from qunfs.protocol.model.evidence import Finding
from qunfs.protocol.model.history import ZERO_TIMESTAMP, Kind, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Query, QueryItem, QueryReply, Reply
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

TIMEOUT_S: Final = 10.0
"""Timeout for one request to a replica, after which a stopped or overloaded replica is skipped."""
TOGETHER: Final = DEFAULT_LIMITS.queries_per_message_max
"""Maximum number of histories per request.  If all have the maximum length, they fill half a reply."""
_AFTER_QUORUM_S: Final = 1.0
"""Minimum extra time that the remaining replicas get once a quorum has replied.

Without this limit, a liar could make every request take the whole of TIMEOUT_S.
"""

Histories = Mapping[int, ReplicaHistory]
"""Map from replica number to that replica's history of one object."""


class Replicas(Protocol):
    """Access to individual replicas, without a quorum.  The client driver implements this protocol."""

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        """Return the reply of a server, which may lie, or None if it does not come in time."""

    def findings(self) -> list[Finding]:
        """Return the evidence of misbehaviour that the client has collected against servers."""


async def histories_of(
    replicas: Replicas, quorums: QuorumSystem, servers: Iterable[int], objects: Sequence[int], patient: bool = False
) -> list[Histories]:
    """Return the histories that ``servers`` report for up to TOGETHER objects, omitting servers that time out.

    An object that more than b servers have replaced by a tombstone gets no histories, because what the others still
    report is obsolete.  With ``patient``, wait for slow servers even after a quorum has replied.
    """
    question = Query(tuple([QueryItem((obj,), (b"",)) for obj in objects]))
    shown: list[dict[int, ReplicaHistory]] = [{} for _ in objects]
    answered: list[int] = []
    reaped = [0] * len(objects)

    async def query(server: int) -> None:
        reply = await replicas.ask(server, question, TIMEOUT_S)
        if not isinstance(reply, QueryReply) or len(reply.results) != len(objects):
            return
        for place, result in enumerate(reply.results):
            if (history := result.histories[0].history) is not None:
                shown[place][server] = history
            reaped[place] |= (result.code is Code.GONE) << server
        answered.append(server)
        if not patient and quorums.contains_quorum(mask_of(answered)):
            scope.deadline = min(scope.deadline, deadline_for_rest(began, _AFTER_QUORUM_S))

    began = trio.current_time()
    with trio.CancelScope() as scope:
        await gather(query, servers)
    return [{} if quorums.exceeds_malevolent(mask) else one for one, mask in zip(shown, reaped, strict=True)]


def holders_of[T](shown: Mapping[int, T]) -> dict[T, int]:
    """Return the mask of the servers that have shown each value."""
    holders: dict[T, int] = {}
    for server, value in shown.items():
        holders[value] = holders.get(value, 0) | 1 << server
    return holders


def is_at_rest(quorums: QuorumSystem, histories: Histories) -> bool:
    """Return whether no update of an object is half done.

    That is so if a quorum's histories end in the same record, and it is not the barrier with which a repair begins.
    """
    holders = holders_of({server: history.latest for server, history in histories.items()})
    return any(record.kind is not Kind.BARRIER and quorums.contains_quorum(mask) for record, mask in holders.items())


def newest_agreed(quorums: QuorumSystem, holders: Mapping[LogicalTimestamp, int]) -> LogicalTimestamp:
    """Return the newest version whose mask in ``holders`` has more than b replicas, or else the initial one."""
    return max((lt for lt, mask in holders.items() if quorums.exceeds_malevolent(mask)), default=ZERO_TIMESTAMP)
