"""What a server that has lost its past may take over, judged by the histories that a quorum of the others shows.

docs/internals/protocol.md, "Rebuilding", has the argument.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import NamedTuple

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import (
    DIGEST_BYTES,
    ZERO,
    ZERO_HISTORY,
    Candidate,
    Kind,
    LogicalTimestamp,
    ReplicaHistory,
    Segment,
    copy,
    parse_history_untrusted,
)
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of
from qunfs.protocol.model.removal import pack_ids
from qunfs.protocol.replica.acceptance import based_on_head


class Found(NamedTuple):
    """A history to take over."""

    history: ReplicaHistory
    holders: int
    """The servers that have its head."""
    is_proven: bool
    """Whether that is established."""


def history_in(listed: Mapping[int, bytes], obj: int) -> ReplicaHistory | None:
    """What a server has shown of an object; None when it does without it, or lies."""
    wire = listed.get(obj)
    if wire is None:
        return ZERO_HISTORY
    try:
        return parse_history_untrusted(wire, obj) if wire else None
    except MalformedMessage:
        return None


def least_time(quorums: QuorumSystem, histories: Mapping[int, ReplicaHistory]) -> LogicalTimestamp:
    """The latest time that a repairable set shows, or something later than that."""
    latest = sorted(histories, key=lambda s: histories[s].latest.lt, reverse=True)
    server = completing(quorums.contains_repairable, latest)
    return ZERO.lt if server is None else histories[server].latest.lt


def found_in(quorums: QuorumSystem, histories: Mapping[int, ReplicaHistory], least: LogicalTimestamp) -> Found | None:
    """A history whose latest record is not earlier than ``least``, if there is one to be believed and gone by."""
    shown_by: dict[ReplicaHistory, int] = {}
    for server, history in histories.items():
        shown_by[history] = shown_by.get(history, 0) | 1 << server
    for history in sorted(shown_by, key=lambda shown: (shown.latest.lt, shown_by[shown].bit_count()), reverse=True):
        head, latest = history.head, history.latest
        if latest.lt < least:
            break
        if not quorums.contains_repairable(_holders(histories, latest)):
            continue
        if latest is not head:
            holders = _holders_as_head(histories, head)
            if quorums.contains_quorum(holders):  # what comes after that has lost
                return Found(ReplicaHistory((head, latest)), holders, True)
            continue
        holders = _holders(histories, head)
        if quorums.contains_quorum(holders):  # established, whatever it is based on
            return Found(ReplicaHistory((head,)), holders, True)
        if _is_credible(quorums, shown_by[history]):
            bases = mask_of([s for s, other in histories.items() if other.base.segment == head.segment])
            if quorums.exceeds_malevolent(bases):  # this server may have been one of them
                return Found(based_on_head(history), holders, True)
            return Found(history, holders, False)
    return None


def found_closed(
    quorums: QuorumSystem, obj: int, histories: Mapping[int, ReplicaHistory], closers: int
) -> Found | None:
    """The final version of an object, if more servers than can lie have closed it.  Others may have buried it."""
    holders: dict[Segment, int] = {}
    for server, history in histories.items():
        if closers >> server & 1:
            segment = history.base.segment
            holders[segment] = holders.get(segment, 0) | 1 << server
            if quorums.exceeds_malevolent(holders[segment]):
                hosts = mask_of([s for s, other in histories.items() if other.base.segment == segment])
                return Found(ReplicaHistory((_renewal(obj, history.base),)), hosts, True)
    return None


def _renewal(obj: int, shown: Candidate) -> Candidate:
    """A record of the same version, made of its segment only: each closer may have another, and any may be a liar's.

    It follows a barrier that nobody has, so nobody can be made to adopt it.
    """
    version = shown.src
    digest = blake2b(version.digest + pack_ids((obj,)), digest_size=DIGEST_BYTES).digest()
    barrier = LogicalTimestamp(version.time, 1, 0, digest)
    return copy(LogicalTimestamp(version.time + 1, 0, 0, digest), (obj,), (version,), (barrier,), shown)


def newest_established(found: Found) -> LogicalTimestamp:
    """The newest version known to be established: when it began, for a later renewal of it may still lose."""
    return found.history.head.src if found.is_proven else found.history.base.src


def versions_of(history: ReplicaHistory) -> list[LogicalTimestamp]:
    """Those that a history stands on, the older one first."""
    return [record.src for record in history.records if record.kind is not Kind.BARRIER and record != ZERO]


def _holders(histories: Mapping[int, ReplicaHistory], record: Candidate) -> int:
    return mask_of([server for server, history in histories.items() if record in history])


def _holders_as_head(histories: Mapping[int, ReplicaHistory], record: Candidate) -> int:
    """The holders that have accepted no later version."""
    return mask_of([server for server, history in histories.items() if history.head == record])


def _is_credible(quorums: QuorumSystem, shown_by: int) -> bool:
    """A history's base is believed only if more servers than can lie show the very same history."""
    return quorums.exceeds_malevolent(shown_by)
