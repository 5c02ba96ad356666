"""Tell a repair that cannot succeed from one that is only delayed.

When more than t servers have lost updates, an established version may have too few holders to be copied.  The repair
then finds no step, or plans the same hopeless COPY for ever.  Stale cached histories can look just the same.  So they
only say what to look for, and a new read decides.

For the proof, see docs/internals/protocol.md, "Repairs that cannot succeed".
"""

from collections.abc import Mapping

from qunfs.protocol.model.history import ZERO_TIMESTAMP, Candidate, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.quorum import QuorumSystem, completing, mask_of

ByServer = Mapping[int, ReplicaHistory]
ByObject = Mapping[int, ByServer]


def shows_loss(quorums: QuorumSystem, known: ByObject, copy: Candidate | None, shown: ByObject) -> bool:
    """Return whether a repair is hopeless by the ``known`` histories, and the ``shown`` ones lack what is established.

    ``copy`` is the planned COPY, or None if no step is possible.  The result is a proof only if ``shown`` was read
    after ``known``.
    """
    if copy is None:
        return any(is_forgotten(quorums, known[obj], shown[obj]) for obj in known)
    refusing = 0
    unchanged = -1  # All servers.
    for obj, source, barrier in zip(copy.objects, copy.lt_co, copy.cur, strict=True):
        holders = mask_of([server for server, history in known[obj].items() if history.holds(source)])
        if not quorums.exceeds_malevolent(holders) and is_lost(quorums, source, _heads(shown[obj])):
            return True
        refusing |= mask_of([server for server, history in known[obj].items() if history.base.src > source])
        unchanged &= mask_of([server for server, history in shown[obj].items() if history.latest.lt <= barrier])
    return quorums.blocks_quorums(refusing) and quorums.contains_repairable(unchanged)


def is_forgotten(quorums: QuorumSystem, earlier: ByServer, later: ByServer) -> bool:
    """Return whether disks have lost an established version of an object.

    ``later`` must be requested after ``earlier`` has arrived, or a concurrent update would look the same.
    """
    bases = {server: history.base.src for server, history in earlier.items()}
    return is_lost(quorums, newest_reached(quorums, bases), _heads(later))


def newest_reached(quorums: QuorumSystem, versions: Mapping[int, LogicalTimestamp]) -> LogicalTimestamp:
    """Return the newest version that more servers reach than can lie."""
    last = completing(quorums.exceeds_malevolent, sorted(versions, key=lambda server: versions[server], reverse=True))
    return ZERO_TIMESTAMP if last is None else versions[last]


def is_lost(quorums: QuorumSystem, established: LogicalTimestamp, heads: Mapping[int, LogicalTimestamp]) -> bool:
    """Return whether so many servers are behind an established version that one of them has accepted it."""
    return quorums.contains_repairable(mask_of([server for server, head in heads.items() if head < established]))


def _heads(histories: ByServer) -> dict[int, LogicalTimestamp]:
    return {server: history.head.src for server, history in histories.items()}
