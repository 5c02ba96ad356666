"""The histories that single replicas show.  A list gives only the newest version, and hides barriers and renewals."""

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
"""How long a replica may take for a page; one that is stopped or full of work is then done without."""
TOGETHER: Final = DEFAULT_LIMITS.queries_per_message_max
"""Histories asked for at once.  The longest ones fill half a reply."""
_AFTER_QUORUM_S: Final = 1.0
"""How long the rest is waited for, or a liar could make each question last for all of PATIENCE_S."""

Histories = Mapping[int, ReplicaHistory]
"""Of one object, by replica."""


class Replicas(Protocol):
    """The replicas one by one, as the driver reaches them."""

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        """What a server, which may lie, replies; None when it does not in time."""

    def findings(self) -> list[Finding]:
        """What speaks against servers."""


async def histories_of(
    replicas: Replicas, quorums: QuorumSystem, servers: Iterable[int], objects: Sequence[int], patient: bool = False
) -> list[Histories]:
    """What some servers show of up to TOGETHER objects.  Those that do not say in time are missing.

    Nothing is given of an object that a correct server has buried: what others still show of it is of no account.
    ``patient``: a quorum does not shorten that time.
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
    """Whether the histories of a quorum end in one record that is no barrier (protocol.md, "Settled objects")."""
    holders: dict[Candidate, int] = {}
    for server, history in histories.items():
        holders[history.latest] = holders.get(history.latest, 0) | 1 << server
    return any(record.kind is not Kind.BARRIER and quorums.contains_quorum(mask) for record, mask in holders.items())
