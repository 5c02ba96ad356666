"""Describe a round trip that has ended, for ``qunfs trace --protocol``.

Liars choose what they reply.  So a report has only numbers and names of our own, and no bytes of a reply.

A ``Phase`` is one round trip from the client to the replicas.  Its sets of servers are bitmaps, and ``alike`` groups
the servers whose replies matched.
"""

from collections import defaultdict
from typing import Any

from qunfs.protocol.client.history_read import HistoryRead
from qunfs.protocol.client.phase import Phase
from qunfs.protocol.client.query_round import QueryRound, answer_digest
from qunfs.protocol.client.update_round import UpdateRound
from qunfs.protocol.model.messages import FollowUpResult, QueryReply, Reply, Status, UpdateReply
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.quorum import servers_of

_Answers = tuple[tuple[Code, bytes], ...]


def report_of(phase: Phase, q: int, attempt: int | None = None) -> dict[str, Any]:
    """Return who was asked, and who replied what.  Answers are numbered, and equal ones have the same number.

    Servers with the same status, timestamps and answer form one group.  ``order`` is the paper's term for how many
    servers have the same version, and an operation is complete when that reaches the quorum size ``q``.
    """
    sent = {answer for matching in phase.alike for _, answer in _answers(phase, matching.reply)}
    # One server sends a long answer, and the others its digest.
    whole = {answer_digest(answer): answer for answer in sent}
    numbers: dict[_Answers, int] = {}
    groups: defaultdict[tuple[str, tuple[str, ...], int | None], list[int]] = defaultdict(list)
    holders: defaultdict[tuple[str, ...], list[int]] = defaultdict(list)
    for matching in sorted(phase.alike, key=lambda matching: -matching.servers.bit_count()):
        answers = tuple((code, whole.get(answer, answer)) for code, answer in _answers(phase, matching.reply))
        number = numbers.setdefault(answers, len(numbers) + 1) if answers else None
        for server in servers_of(matching.servers):
            timestamps = _timestamps(phase, matching.reply, server)
            groups[_status(phase, matching.reply), timestamps, number].append(server)
            if timestamps:
                holders[timestamps].append(server)
    order = max(map(len, holders.values()), default=0)
    objects = []
    if isinstance(phase, UpdateRound):
        order = phase.agreed.bit_count()
        record = phase.candidate
        objects = [{"id": f"{obj:016x}", "conditioned_on": str(record.conditioned_on(obj))} for obj in record.objects]
    operation = phase.first_operation()
    return {
        "request": phase.name,
        "method": operation.method if operation else None,
        "attempt": attempt,
        "objects": objects,
        "asked": servers_of(phase.sent),
        "replies": [
            {"servers": sorted(servers), "status": status, "timestamps": timestamps, "answer": number}
            for (status, timestamps, number), servers in groups.items()
        ],
        "unanswered": servers_of(phase.sent & ~phase.replied),
        "order": order,
        "q": q,
        "agreed": len(numbers) == 1 if numbers else None,
        "outvoted": [{"servers": servers_of(servers), "text": text} for servers, text in phase.wrong_answers],
    }


def _as_rider(phase: Phase, reply: Reply) -> FollowUpResult | None:
    """Return the result of a waiting update, if a reply says that it has run in another client's record."""
    return reply.results[0].followed if phase.name == "QUEUE" and isinstance(reply, QueryReply) else None


def _status(phase: Phase, reply: Reply) -> str:
    if _as_rider(phase, reply):
        return Status.ACCEPTED.name
    if isinstance(reply, UpdateReply):
        return reply.status.name
    if isinstance(reply, QueryReply) and reply.results:
        return reply.results[0].code.name
    return "-"


def _answers(phase: Phase, reply: Reply) -> _Answers:
    """Return the results of the methods that a server has run for this reply."""
    if isinstance(phase, QueryRound) and isinstance(reply, QueryReply):
        return tuple((result.code, result.answer) for result in reply.results)
    if result := _as_rider(phase, reply):
        return ((result.code, result.answer),)
    if phase.name != "METHOD" or not isinstance(reply, UpdateReply):
        return ()
    # A server that has fetched the version from its peers accepts it without an answer.
    if reply.status is Status.ANSWERED or (reply.status is Status.ACCEPTED and reply.answer):
        return ((reply.code, reply.answer),)
    return ()


def _timestamps(phase: Phase, reply: Reply, server: int) -> tuple[str, ...]:
    """Return the latest timestamp in the server's history of each object."""
    histories = []
    if isinstance(reply, UpdateReply):
        histories = [one.history for one in reply.histories]
    elif isinstance(reply, QueryReply) and isinstance(phase, HistoryRead):
        place = 0
        for objects, result in zip(phase.objects, reply.results, strict=True):
            # A server leaves out the histories that the client has cached.
            resolved = phase.shown(place, result.histories, 1 << server)
            histories += resolved[0][2] if resolved else [one.history for one in result.histories]
            place += len(objects)
    return tuple(str(history.latest.lt) for history in histories if history is not None)
