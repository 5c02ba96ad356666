"""Rules for choosing the history that a rebuilding server applies, given the histories of a quorum of its peers.

For the safety argument, see docs/internals/lost-data.md, "Rebuilding".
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


class ChosenHistory(NamedTuple):
    """The history chosen for an object that is being rebuilt."""

    history: ReplicaHistory
    holders: int
    """Bit mask of the servers that hold the history's newest update or copy (its ``head``)."""
    is_proven: bool
    """True if that newest record is known to be established."""


def history_in(listed: Mapping[int, bytes], obj: int) -> ReplicaHistory | None:
    """Return an object's history from a server's reply, or None if the server lacks it or sent a malformed one.

    An object that the reply does not list has the empty history.
    """
    wire = listed.get(obj)
    if wire is None:
        return ZERO_HISTORY
    try:
        return parse_history_untrusted(wire, obj) if wire else None
    except MalformedMessage:
        return None


def least_time(quorums: QuorumSystem, histories: Mapping[int, ReplicaHistory]) -> LogicalTimestamp:
    """Return the latest timestamp that a repairable set of servers has reached or passed."""
    latest = sorted(histories, key=lambda s: histories[s].latest.lt, reverse=True)
    server = completing(quorums.contains_repairable, latest)
    return ZERO.lt if server is None else histories[server].latest.lt


def least_time_without(
    quorums: QuorumSystem, histories: Mapping[int, ReplicaHistory], lacking: list[int]
) -> LogicalTimestamp | None:
    """Return :func:`least_time`, or None if it is unknown.

    ``lacking`` lists the servers that report having lost the object.  If the other servers are too few for a quorum,
    these count towards it.  They may have reached any time, so they are treated as the latest.
    """
    if quorums.contains_quorum(mask_of(list(histories))):
        return least_time(quorums, histories)
    if not quorums.contains_quorum(mask_of([*histories, *lacking])):
        return None
    latest = sorted(histories, key=lambda s: histories[s].latest.lt, reverse=True)
    server = completing(quorums.contains_repairable, [*lacking, *latest])
    return None if server is None or server in lacking else histories[server].latest.lt


def found_in(
    quorums: QuorumSystem, histories: Mapping[int, ReplicaHistory], least: LogicalTimestamp
) -> ChosenHistory | None:
    """Return a trustworthy history whose latest record is no earlier than ``least``, or None if there is none.

    ``least`` is the bound from :func:`least_time`.  The peers' histories are tried from the latest to the earliest.
    One qualifies if a repairable set holds its latest record, and either a quorum holds its head or, if no barrier
    follows the head, b+1 servers show exactly this history.
    """
    shown_by: dict[ReplicaHistory, int] = {}
    for server, history in histories.items():
        shown_by[history] = shown_by.get(history, 0) | 1 << server
    for history in sorted(shown_by, key=lambda shown: (shown.latest.lt, shown_by[shown].bit_count()), reverse=True):
        head = history.head
        latest = history.latest
        if latest.lt < least:
            break
        if not quorums.contains_repairable(_holders(histories, latest)):
            continue
        if latest is not head:
            holders = _holders_as_head(histories, head)
            if quorums.contains_quorum(holders):  # The record is established, so no later version can be.
                return ChosenHistory(ReplicaHistory((head, latest)), holders, True)
            continue
        holders = _holders(histories, head)
        if quorums.contains_quorum(holders):  # The record is established, so its predecessor does not matter.
            return ChosenHistory(ReplicaHistory((head,)), holders, True)
        if _is_credible(quorums, shown_by[history]):
            bases = mask_of([s for s, other in histories.items() if other.base.segment == head.segment])
            if quorums.exceeds_malevolent(bases):  # This server too may have known it to be established.
                return ChosenHistory(based_on_head(history), holders, True)
            return ChosenHistory(history, holders, False)
    return None


def found_closed(
    quorums: QuorumSystem, obj: int, histories: Mapping[int, ReplicaHistory], closers: int
) -> ChosenHistory | None:
    """Return a history with the version that removed the object, or None unless b+1 ``closers`` show it.

    ``closers`` is the bit mask of the servers that report the removal as established.  Others may have only a
    tombstone.
    """
    holders: dict[Segment, int] = {}
    for server, history in histories.items():
        if closers >> server & 1:
            segment = history.base.segment
            holders[segment] = holders.get(segment, 0) | 1 << server
            if quorums.exceeds_malevolent(holders[segment]):
                hosts = mask_of([s for s, other in histories.items() if other.base.segment == segment])
                return ChosenHistory(ReplicaHistory((private_renewal(obj, history.base),)), hosts, True)
    return None


def private_renewal(obj: int, shown: Candidate) -> Candidate:
    """Build a new COPY record of the version in ``shown``, using only the fields that identify that version.

    Each server that has the version may hold a different record, and any one of them may be forged.  The new record
    follows a barrier that no server has, so no server can be made to adopt it.
    """
    version = shown.src
    digest = blake2b(version.digest + pack_ids((obj,)), digest_size=DIGEST_BYTES).digest()
    barrier = LogicalTimestamp(version.time, 1, 0, digest)
    return copy(LogicalTimestamp(version.time + 1, 0, 0, digest), (obj,), (version,), (barrier,), shown)


def newest_established(found: ChosenHistory) -> LogicalTimestamp:
    """Return the timestamp of the newest version known to be established.

    That is the time of the update that created it, since a later COPY of it may still be discarded.
    """
    return found.history.head.src if found.is_proven else found.history.base.src


def versions_of(history: ReplicaHistory) -> list[LogicalTimestamp]:
    """Return the versions that a history refers to, oldest first."""
    return [record.src for record in history.records if record.kind is not Kind.BARRIER and record != ZERO]


def _holders(histories: Mapping[int, ReplicaHistory], record: Candidate) -> int:
    return mask_of([server for server, history in histories.items() if record in history])


def _holders_as_head(histories: Mapping[int, ReplicaHistory], record: Candidate) -> int:
    """Return the bit mask of the servers that hold this record and have accepted no later version."""
    return mask_of([server for server, history in histories.items() if history.head == record])


def _is_credible(quorums: QuorumSystem, shown_by: int) -> bool:
    """Return whether b+1 servers show an identical history, as needed to trust that its first record is established."""
    return quorums.exceeds_malevolent(shown_by)
