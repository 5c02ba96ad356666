"""Decide when a query's answer is valid (protocol.md, "The query rule"; paper section 3.5, optimistic query execution).

An answer at version c is valid if, in some quorum V of replies to this query, c is proven and held by more servers than
can lie, and no later version can have been established.  That is, for every later non-barrier record d, the servers of
V that hold d, together with those whose base is later than c, do not form a repairable set.  Looser rules return stale
answers.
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


class CurrentReply(NamedTuple):
    """One server's reply to the current query, for one object.  It never comes from an earlier operation."""

    history: ReplicaHistory
    lt: LogicalTimestamp
    code: Code
    answer: bytes


class Agreed(NamedTuple):
    """The accepted answer, and the bitmap of the servers that gave it."""

    code: Code
    answer: bytes
    servers: int


class NeedsVersions(NamedTuple):
    """A verdict that the newest versions are known but too few servers answered at them, so they must be requested."""

    versions: Versions


@dataclass(frozen=True, slots=True)
class Unsettled:
    """A verdict that the replies do not determine the newest established version."""


Judgement = Agreed | NeedsVersions | Unsettled


def newest_established(
    quorums: QuorumSystem,
    obj: int,
    histories: Mapping[int, ReplicaHistory],
    evidence: Iterable[ObjectHistorySet],
    views_max: int,
) -> Candidate | None:
    """Return the record of the version that a query must be answered from, or None if the histories leave it open."""
    servers = list(histories)
    everything = ObjectHistorySet.of(obj, histories, mask_of(servers))
    proof = proven(quorums, (everything, *evidence))
    shown = [
        record for history, _ in everything.groups for record in history.records if record.kind is not Kind.BARRIER
    ]
    newest = max([record for record in shown if proof.of_version(record)], key=lambda r: r.src, default=None)
    if newest is None:
        return None
    # That is the newest proven version.  Now rule out that a later one is established without a proof in sight.
    versions: dict[LogicalTimestamp, int] = {}
    for segment, mask in everything.holders().items():
        versions[segment[0]] = versions.get(segment[0], 0) | mask
    holders = versions[newest.src]
    later = [mask for version, mask in versions.items() if version > newest.src]
    beyond = mask_of([server for server, history in histories.items() if history.floor(obj) > newest.src])
    # Any one quorum that rules it out is enough, so try the servers that raise no doubt first.
    doubtful = beyond | ~holders
    for mask in later:
        doubtful |= mask
    servers.sort(key=lambda s: doubtful >> s & 1)
    for view in quorums.views_within(servers, views_max):
        if _is_newest_in(quorums, view, holders, later, beyond):
            return newest
    return None


def _is_newest_in(quorums: QuorumSystem, view: int, holders: int, later: list[int], beyond: int) -> bool:
    """Return whether, within the quorum ``view``, a correct server holds the version and none later can be established.

    ``later`` has the holders of each later version.  The servers in ``beyond`` claim that a later version is
    established, so they may have held and pruned any of those versions.
    """
    if not quorums.exceeds_malevolent(holders & view) or quorums.contains_repairable(beyond & view):
        return False
    return not any(quorums.contains_repairable((mask | beyond) & view) for mask in later)


def _computed_at(replies: Mapping[int, CurrentReply], version: LogicalTimestamp) -> dict[int, CurrentReply]:
    """Return the replies computed at ``version``.  Others do not count, however many servers agree on them."""
    return {server: reply for server, reply in replies.items() if reply.lt == version}


def judge(
    quorums: QuorumSystem,
    obj: int,
    replies: Mapping[int, CurrentReply],
    evidence: Iterable[ObjectHistorySet],
    views_max: int,
) -> Judgement:
    """Apply the query rule to the replies to a query on one object."""
    if not quorums.contains_quorum(mask_of(list(replies))):
        return Unsettled()
    histories = {server: reply.history for server, reply in replies.items()}
    record = newest_established(quorums, obj, histories, evidence, views_max)
    if record is None:
        return Unsettled()
    agreed = agreement(quorums, _computed_at(replies, record.src))
    return NeedsVersions((record.src,)) if agreed is None else agreed


def unanimous_answer(quorums: QuorumSystem, joint: Sequence[CurrentReply], servers: int) -> Agreed | None:
    """Return the answer if a quorum gave identical replies, computed at the newest version in each history.

    This is the fast path for the usual case, and the caller must have no other replies.  :func:`judge` and
    :func:`newest_snapshot` would give the same result, because a quorum holds each history's newest version and nothing
    later.  ``joint`` has one entry for each object of the query.  None means that the caller must use those functions
    instead.
    """
    first = joint[0]
    if first.code is Code.NO_VERSION or not quorums.contains_quorum(servers):
        return None
    for reply in joint:
        if reply.lt != reply.history.head.src:
            return None
    return new_tuple(Agreed, (first.code, first.answer, servers))


def agreement(quorums: QuorumSystem, replies: Mapping[int, CurrentReply]) -> Agreed | None:
    """Return the answer that more servers gave than can lie, or None.

    BAD_ARGUMENT needs so many that no quorum is left, because some may have outdated access rights or lack the method.
    """
    votes: dict[tuple[Code, bytes], int] = {}
    for server, reply in replies.items():
        if reply.code is Code.NO_VERSION:
            continue
        mask = votes.get((reply.code, reply.answer), 0) | 1 << server
        votes[reply.code, reply.answer] = mask
        if reply.code is Code.BAD_ARGUMENT:
            is_agreed = quorums.blocks_quorums(mask)
        else:
            is_agreed = quorums.exceeds_malevolent(mask)
        if is_agreed:
            return Agreed(reply.code, reply.answer, mask)
    return None


def newest_snapshot(
    quorums: QuorumSystem,
    objects: Sequence[int],
    replies: Mapping[int, Sequence[ReplicaHistory]],
    evidence: Sequence[ObjectHistorySet],
    views_max: int,
) -> Versions | None:
    """Return the newest established version of each object of a query, or None if the replies leave one open.

    These versions may never have been the newest at the same time.  If two successive reads find the same versions,
    they were: each was the newest between the reads.
    """
    versions: list[LogicalTimestamp] = []
    for place, obj in enumerate(objects):
        histories = {server: joint[place] for server, joint in replies.items()}
        record = newest_established(quorums, obj, histories, evidence, views_max)
        if record is None:
            return None
        versions.append(record.src)
    return tuple(versions)
