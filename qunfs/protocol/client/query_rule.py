"""When a query's answers count (protocol.md, "The query rule"; paper section 3.5, optimistic query execution).

An answer counts when, in some quorum V of fresh replies, its version c is proven and held by more servers than can lie,
and no later version can have been established: for every later non-barrier record d, the servers of V with d and those
whose base is later than c are no repairable set.  Looser rules return stale answers.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from qunfs.protocol.model.classify import proven
from qunfs.protocol.model.history import Candidate, Kind, LogicalTimestamp, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.packing import new_tuple
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

Versions = tuple[LogicalTimestamp, ...]
"""One version for each object of a query."""


class Fresh(NamedTuple):
    """One server's fresh reply about one object."""

    history: ReplicaHistory
    lt: LogicalTimestamp
    code: Code
    answer: bytes


class Agreed(NamedTuple):
    """The answer that counts, and the servers that gave it."""

    code: Code
    answer: bytes
    servers: int


class Named(NamedTuple):
    """The versions are settled, but too few have answered at them: ask for them by name."""

    versions: Versions


@dataclass(frozen=True, slots=True)
class Unsettled:
    """The replies do not settle which version is the newest established one."""


Judgement = Agreed | Named | Unsettled


def newest_established(
    quorums: QuorumSystem,
    obj: int,
    histories: Mapping[int, ReplicaHistory],
    evidence: Iterable[ObjectHistorySet],
    views_max: int,
) -> Candidate | None:
    """The version that a query on the object must be answered from, if the fresh histories settle it."""
    servers = list(histories)
    everything = ObjectHistorySet.of(obj, histories, mask_of(servers))
    proof = proven(quorums, (everything, *evidence))
    shown = [
        record for history, _ in everything.groups for record in history.records if record.kind is not Kind.BARRIER
    ]
    newest = max([record for record in shown if proof.of_version(record)], key=lambda r: r.src, default=None)
    if newest is None:
        return None
    versions: dict[LogicalTimestamp, int] = {}
    for segment, mask in everything.holders().items():
        versions[segment[0]] = versions.get(segment[0], 0) | mask
    holders = versions[newest.src]
    later = [mask for version, mask in versions.items() if version > newest.src]
    beyond = mask_of([server for server, history in histories.items() if history.floor(obj) > newest.src])
    doubtful = beyond | ~holders
    for mask in later:
        doubtful |= mask
    servers.sort(key=lambda s: doubtful >> s & 1)
    for view in quorums.views_within(servers, views_max):
        if _is_newest_in(quorums, view, holders, later, beyond):
            return newest
    return None


def _is_newest_in(quorums: QuorumSystem, view: int, holders: int, later: list[int], beyond: int) -> bool:
    """The query rule for one quorum: a correct server holds the version, and no later one can be established.

    ``later`` has the holders of each later version.  The servers ``beyond`` have a later base, so they may have held
    any of these and pruned it.
    """
    if not quorums.exceeds_malevolent(holders & view) or quorums.contains_repairable(beyond & view):
        return False
    return not any(quorums.contains_repairable((mask | beyond) & view) for mask in later)


def _computed_at(replies: Mapping[int, Fresh], version: LogicalTimestamp) -> dict[int, Fresh]:
    """Only answers from the settled version count, however many servers agree on another."""
    return {server: fresh for server, fresh in replies.items() if fresh.lt == version}


def judge(
    quorums: QuorumSystem,
    obj: int,
    replies: Mapping[int, Fresh],
    evidence: Iterable[ObjectHistorySet],
    views_max: int,
) -> Judgement:
    """What the fresh replies to a query on one object amount to."""
    if not quorums.contains_quorum(mask_of(list(replies))):
        return Unsettled()
    histories = {server: fresh.history for server, fresh in replies.items()}
    record = newest_established(quorums, obj, histories, evidence, views_max)
    if record is None:
        return Unsettled()
    agreed = agreement(quorums, _computed_at(replies, record.src))
    return Named((record.src,)) if agreed is None else agreed


def unanimous_answer(quorums: QuorumSystem, joint: Sequence[Fresh], servers: int) -> Agreed | None:
    """The answer if a whole quorum and nobody else has replied, all the same and at the heads of the same histories.

    That is nearly always so, and what :func:`judge` and :func:`newest_snapshot` come to then: all records of these
    histories but barriers are proven, so the newest version is the head, and nothing is later.  ``joint`` has one entry
    for each object of the query.  None says to ask them.
    """
    first = joint[0]
    if first.code is Code.NO_VERSION or not quorums.contains_quorum(servers):
        return None
    for fresh in joint:
        if fresh.lt != fresh.history.head.src:
            return None
    return new_tuple(Agreed, (first.code, first.answer, servers))


def agreement(quorums: QuorumSystem, replies: Mapping[int, Fresh]) -> Agreed | None:
    """The answer that more servers gave than can lie; a refusal takes more, as some may know outdated rights."""
    votes: dict[tuple[Code, bytes], int] = {}
    for server, fresh in replies.items():
        if fresh.code is Code.NO_VERSION:
            continue
        mask = votes.get((fresh.code, fresh.answer), 0) | 1 << server
        votes[fresh.code, fresh.answer] = mask
        exceeds = quorums.exceeds_faulty if fresh.code is Code.BAD_ARGUMENT else quorums.exceeds_malevolent
        if exceeds(mask):
            return Agreed(fresh.code, fresh.answer, mask)
    return None


def newest_snapshot(
    quorums: QuorumSystem,
    objects: Sequence[int],
    replies: Mapping[int, Sequence[ReplicaHistory]],
    evidence: Sequence[ObjectHistorySet],
    views_max: int,
) -> Versions | None:
    """The newest established version of each object of a query, if the fresh joint replies settle it.

    They need never have been the newest together.  Two successive joint reads that find the same show that they were:
    each was the newest between the reads.
    """
    versions: list[LogicalTimestamp] = []
    for place, obj in enumerate(objects):
        histories = {server: joint[place] for server, joint in replies.items()}
        record = newest_established(quorums, obj, histories, evidence, views_max)
        if record is None:
            return None
        versions.append(record.src)
    return tuple(versions)
