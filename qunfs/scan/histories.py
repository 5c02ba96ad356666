"""This module asks single replicas for histories.

Their lists give only the newest version, without barriers and renewals.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Protocol

import trio

from qunfs.protocol.client.context import Question
from qunfs.protocol.model.evidence import Finding
from qunfs.protocol.model.history import Candidate, Kind, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Query, QueryItem, QueryReply, Reply
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

PATIENCE_S: Final = 10.0
"""A replica may take so long for a page.  After that, one that is stopped or overloaded is left out."""
TOGETHER: Final = DEFAULT_LIMITS.queries_per_message_max
"""So many histories are asked for at once.  The longest ones then fill half a reply."""
_AFTER_QUORUM_S: Final = 1.0
"""After a quorum has answered, the rest gets so long.

Otherwise a liar could make each question last for all of PATIENCE_S.
"""

Histories = Mapping[int, ReplicaHistory]
"""This maps each replica to its history of one object."""


class Replicas(Protocol):
    """The driver implements this to reach the replicas one by one."""

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        """Return the reply of a server, which may lie, or None if it does not come in time."""

    def findings(self) -> list[Finding]:
        """Return the evidence against servers."""


async def histories_of(
    replicas: Replicas, quorums: QuorumSystem, servers: Iterable[int], objects: Sequence[int], patient: bool = False
) -> list[Histories]:
    """Return what some servers show of up to TOGETHER objects.  Servers that do not answer in time are missing.

    An object that a correct server has buried gets no histories, since what others still show of it does not count.
    With ``patient``, slow servers are waited for even when a quorum has answered.
    """
    question = Query(tuple([QueryItem((obj,), (b"",)) for obj in objects]))
    shown: list[dict[int, ReplicaHistory]] = [{} for _ in objects]
    answered: list[int] = []
    buried = [0] * len(objects)

    async def look(server: int) -> None:
        reply = await replicas.ask(server, question, PATIENCE_S)
        if not isinstance(reply, QueryReply) or len(reply.results) != len(objects):
            return
        for place, result in enumerate(reply.results):
            if (history := result.histories[0].history) is not None:
                shown[place][server] = history
            buried[place] |= (result.code is Code.GONE) << server
        answered.append(server)
        if not patient and quorums.contains_quorum(mask_of(answered)):
            scope.deadline = min(scope.deadline, trio.current_time() + _AFTER_QUORUM_S)

    async with trio.open_nursery() as nursery:
        scope = nursery.cancel_scope
        for server in servers:
            nursery.start_soon(look, server)
    return [{} if quorums.exceeds_malevolent(mask) else one for one, mask in zip(shown, buried, strict=True)]


def is_at_rest(quorums: QuorumSystem, histories: Histories) -> bool:
    """Return whether a quorum's histories end in one record that is no barrier (protocol.md, "Settled objects")."""
    holders: dict[Candidate, int] = {}
    for server, history in histories.items():
        holders[history.latest] = holders.get(history.latest, 0) | 1 << server
    return any(record.kind is not Kind.BARRIER and quorums.contains_quorum(mask) for record, mask in holders.items())
