"""The history that a replica gives a damaged object when it can take none of its peers' histories.

That happens if several servers each lack another object of one unfinished update.  The replica then returns to what it
had itself.  For the safety argument, see docs/internals/lost-data.md, "Restoring a replica's own state".

A *kept sibling* is another object of the same record, which this replica has not lost.  A *renewal* is a COPY that
gives an existing version a later timestamp.  A record's ``segment`` identifies its version, and is the same in all
renewals.
"""

from collections.abc import Callable, Mapping

from qunfs.protocol.model.history import Candidate, LogicalTimestamp, ReplicaHistory, barrier, digest_of
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from qunfs.protocol.replica.rebuild_rule import ChosenHistory, least_time_without, private_renewal


class Restoration:
    """The peers' replies about one damaged object.

    ``histories`` maps each peer to its history of the object, and ``lacking`` lists the peers that have lost it too.
    ``kept(record)`` returns this replica's histories of those of the record's objects that it still serves.
    """

    def __init__(
        self,
        quorums: QuorumSystem,
        obj: int,
        histories: Mapping[int, ReplicaHistory],
        lacking: list[int],
        kept: Callable[[Candidate], dict[int, ReplicaHistory]],
    ) -> None:
        self._quorums = quorums
        self._obj = obj
        self._histories = histories
        self._lacking = lacking
        self._kept = kept

    def history(self, own: Candidate | None) -> ChosenHistory | None:
        """Return the history to restore, or None if the replica may have had more than that history shows.

        The history has an established version, then ``own`` if it builds on that version, and then a barrier.
        ``own`` is the record, not known to be established, that the replica holds on a kept sibling.
        """
        least = least_time_without(self._quorums, self._histories, self._lacking)
        base = self._base()
        if least is None or base is None or not self._is_reached(least):
            return None
        records = [base]
        if own is not None and own.src == base.src:
            records = [own]
        elif own is not None and own.bottom(self._obj) == base.src and own.lt > base.lt:
            records = [base, own]
        head = records[-1]
        if self._may_forget(base, head) or not self._quorums.exceeds_malevolent(self._holders(head)):
            return None
        history = ReplicaHistory([*records, self._barrier(least, head)])
        return ChosenHistory(history, self._holders(base) | self._holders(head), len(records) == 1)

    def _showing(self, test: Callable[[ReplicaHistory], bool]) -> int:
        return mask_of([server for server, history in self._histories.items() if test(history)])

    def _holders(self, record: Candidate) -> int:
        """Return the bit mask of the peers that hold a record's version, in any renewal."""
        return self._showing(lambda history: record.segment in (history.base.segment, history.head.segment))

    def _is_reached(self, time: LogicalTimestamp) -> bool:
        """Return whether a correct peer has reached a time, so that no liar has chosen it."""
        return self._quorums.exceeds_malevolent(self._showing(lambda history: history.latest.lt >= time))

    def _base(self) -> Candidate | None:
        """Return a record of the newest version that is known to be established."""
        shown = [record for history in self._histories.values() for record in (history.base, history.head)]
        proven = [record for record in shown if self._is_established(record)]
        if not proven:
            return None
        newest = max(proven, key=lambda record: (record.src, self._is_original(record)))
        return newest if self._is_original(newest) else private_renewal(self._obj, newest)

    def _is_established(self, record: Candidate) -> bool:
        exceeds = self._quorums.exceeds_malevolent
        if not exceeds(self._holders(record)):
            return False
        is_known_here = any(history.base.src == record.src for history in self._kept(record).values())
        return is_known_here or exceeds(self._showing(lambda history: history.floor(self._obj) == record.src))

    def _is_original(self, record: Candidate) -> bool:
        """Return whether a record began its version.  A renewal may have lost, although its version is established."""
        if not record.starts_segment:
            return False
        return self._quorums.exceeds_malevolent(self._showing(lambda history: record in history))

    def _may_forget(self, base: Candidate, head: Candidate) -> bool:
        """Return whether the replica may have helped to establish a version after ``base``, other than ``head``."""
        # These peers may have accepted any later version, without showing it now.
        unknown = mask_of(self._lacking) | self._showing(lambda history: history.floor(self._obj) > base.src)
        later = [history.head for history in self._histories.values() if base.src < history.head.src != head.src]
        holders = [self._holders(record) for record in later if not self._has_missed(record)]
        return any(self._quorums.contains_repairable(unknown | servers) for servers in [0, *holders])

    def _has_missed(self, record: Candidate) -> bool:
        """Return whether a kept sibling has neither a record's version nor one that may build on it."""
        kept = self._kept(record)
        return any(history.head.src != record.src and history.floor(obj) < record.src for obj, history in kept.items())

    def _barrier(self, least: LogicalTimestamp, head: Candidate) -> Candidate:
        """Return a barrier that refuses everything that the replica may have promised to refuse."""
        time = max(least, head.lt).time + 1
        digest = digest_of(head.wire + self._obj.to_bytes(8, "big"))
        return barrier(LogicalTimestamp(time, 1, 0, digest), (self._obj,), (head.src,))
