"""Revalidate cached query answers, and rerun only queries whose object has changed.

A caller that polls many objects, such as a mount that watches for changes, keeps each answer with its version.  Reading
only the histories shows whether that version is still the newest, and is far cheaper than running the queries again.

The answer holds if a whole quorum shows the same history, which ends in the answer's version.  If the answer names a
write-back lease, its holder may have queued later updates, and must still be asked to flush them
(:mod:`.lease_flushes`).
"""

from collections.abc import Sequence
from typing import Final

from qunfs.protocol.client.context import ClientContext, Running
from qunfs.protocol.client.history_read import HistoryRead
from qunfs.protocol.client.lease_exemptions import DualClockReading
from qunfs.protocol.client.query import not_covered
from qunfs.protocol.client.query_attempts import ask_replicas
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import Moved
from qunfs.protocol.model.history import LogicalTimestamp
from qunfs.protocol.model.messages import QueryItem, QueryReply
from qunfs.protocol.model.operation import Code


class CachedAnswer:
    """A cached answer to a query on one object, which the caller keeps.  ``value`` is the answer at ``version``."""

    def __init__(
        self, call: Call, version: LogicalTimestamp | None = None, value: bytes = b"", leases: bytes = b""
    ) -> None:
        self.call: Final = call
        self.obj: Final = call.objects[0][0]
        self.version: Final = version
        self.value: Final = value
        self.leases: Final = leases


def recheck(context: ClientContext, kept: Sequence[CachedAnswer]) -> Running:
    """Revalidate cached answers.  Their objects must share a preferred quorum and fit into one message.

    Return the current answers, and the objects whose answers may lack updates that a lease holder has queued.
    """
    began = DualClockReading(context.now(), context.wall_ns())
    count = context.exemptions.reading.count
    known = [cached for cached in kept if cached.version is not None]
    unchanged: set[int] = set()
    if known:
        phase = _VersionCheck(context, known)
        try:
            yield phase
            unchanged = phase.unchanged
        except Moved:
            unchanged = set()
    present = [cached for cached in kept if cached.obj in unchanged]
    items = yield from ask_replicas(context, [cached.call for cached in kept if cached.obj not in unchanged])
    present += [CachedAnswer(item.call, item.version, item.result.answer, item.leases) for item in items]
    return present, {cached.obj for cached in present if not_covered(context, cached.leases, began, count)}


class _VersionCheck(HistoryRead):
    """A phase that reads only histories, to find the objects whose version is unchanged.

    Replicas run no method, and do not resend histories that the client has cached.
    """

    def __init__(self, context: ClientContext, known: list[CachedAnswer]) -> None:
        most = context.limits.objects_per_operation_max
        self._groups = [known[start : start + most] for start in range(0, len(known), most)]
        self._quorums = context.quorums
        self.unchanged: set[int] = set()
        objects = tuple([tuple([cached.obj for cached in group]) for group in self._groups])
        super().__init__("QUERY", context.suspicion.preference(known[0].obj).to_ask, context.cache, objects, False)

    def items(self, claims: tuple[bytes, ...], chosen: bool) -> tuple[QueryItem, ...]:  # noqa: ARG002
        items = []
        place = 0
        for ids in self.objects:
            items.append(QueryItem(ids, claims[place : place + len(ids)], b"", b"", False))
            place += len(ids)
        return tuple(items)

    def judge(self, final: bool) -> bool | None:  # noqa: ARG002 - undecided objects get an ordinary query
        """Mark an object as unchanged if a whole quorum has the same history, which ends in the cached version."""
        answered = 0
        for matching in self.alike:
            answered |= matching.servers
        if not self._quorums.contains_quorum(answered):
            return None
        place = 0
        for index, group in enumerate(self._groups):
            agreeing: dict[tuple[int, bytes], int] = {}
            for matching in self.alike:
                reply = matching.reply
                if not isinstance(reply, QueryReply) or reply.results[index].code is not Code.OK:
                    continue
                for _, servers, histories in self.shown(place, reply.results[index].histories, matching.servers):
                    for at, history in enumerate(histories):
                        if history.head.src == group[at].version:
                            key = (group[at].obj, history.digest)
                            agreeing[key] = agreeing.get(key, 0) | servers
            for (obj, _digest), servers in agreeing.items():
                if self._quorums.contains_quorum(servers):
                    self.unchanged.add(obj)
            place += len(group)
        return True
