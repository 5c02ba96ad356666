"""What must hold of dead objects after every step (docs/internals/lost-data.md, "Dead objects")."""

from collections.abc import Iterable, Sequence

from qunfs.protocol.model.classify import classify, proven
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Candidate, Kind, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from tests.simulation.oracles import Oracles, Violation
from tests.simulation.watched import Change, HistoryChanged, Reaped, TakenOver


class ReapingOracles(Oracles):
    """The dead stay dead, and nobody needs one that is reaped."""

    def __init__(self, quorums: QuorumSystem, objects: Sequence[int], malevolent: Iterable[int]) -> None:
        super().__init__(quorums, objects, malevolent)
        self.graves: set[int] = set()
        """The objects that some benign server has ever reaped."""
        self._closers: dict[int, int] = {}
        """By object, the benign servers that have ever had its final version as their base."""

    def committed(self, server: int, changes: Sequence[Change]) -> list[Candidate]:
        graves = len(self.graves)
        for change in changes:
            if isinstance(change, HistoryChanged | TakenOver) and self.is_final(change.obj, change.new.base.src):
                self._closers[change.obj] = self._closers.get(change.obj, 0) | 1 << server
        accepted = super().committed(server, changes)
        for change in changes:
            if isinstance(change, TakenOver):
                self.seen["learners that closed"] += self.is_final(change.obj, change.new.base.src)
            elif isinstance(change, HistoryChanged) and change.new.base.src != change.old.base.src:
                self.seen["closings"] += self.is_final(change.obj, change.new.base.src)
        changed = sorted({change.obj for change in changes if not isinstance(change, Reaped)})
        for obj in self.objects if len(self.graves) > graves else changed:
            if self.graves and obj not in self.graves:
                self._check_repairable(obj)
        for obj in [change.obj for change in changes if isinstance(change, Reaped)]:
            if not self._quorums.contains_quorum(self._closers.get(obj, 0) | self._liars):
                raise Violation(f"burial: s{server} has buried {obj:x}, which no quorum has closed")
        return accepted

    def _reap(self, server: int, obj: int) -> None:
        if obj in self.forgotten.get(server, ()):
            self.seen["learners that buried"] += 1
        elif not self.is_final(obj, self.histories[server][obj].head.src):
            self.seen["burials of what was missed"] += 1
        super()._reap(server, obj)
        self.seen["burials"] += 1
        self.graves.add(obj)

    def _taken_over(self, server: int, change: TakenOver) -> None:
        """A record that only liars had may have any conditions, and the rebuilding server would vouch for it."""
        for record in change.new.records:
            is_own = record.lt.client == 0 and record.objects == (change.obj,) and self._may_make(record, change)
            if record != ZERO and record not in self.acceptors and not is_own:
                raise Violation(f"forgery: s{server} has taken over {record}, which no benign server had accepted")
        super()._taken_over(server, change)

    def _may_make(self, record: Candidate, change: TakenOver) -> bool:
        """Return whether a rebuilding server may make up a record that no client has sent."""
        return self.is_final(change.obj, record.src)

    # ---- resurrection

    def _accepted(self, server: int, record: Candidate) -> None:
        if record.kind is Kind.METHOD:
            for obj in record.objects:
                if self.is_final(obj, record.conditioned_on(obj)):
                    raise Violation(f"resurrection: s{server} accepted {record} on the final version of {obj:x}")
        super()._accepted(server, record)

    def _establish(self, record: Candidate) -> None:
        for obj in record.objects:
            if self.is_dead(obj) and record.src > self.established[obj][-1].src:
                raise Violation(f"resurrection: {record} is established after the removal of {obj:x}")
        super()._establish(record)

    # ---- stuck objects

    def _check_repairable(self, obj: int) -> None:
        """No view of an object, whatever liars show in it, calls for a repair together with one that is reaped."""
        honest = {s: self.histories[s][obj] for s in self.benign if not self.does_without(s, obj)}
        heads = {history.head for history in honest.values() if history.head != history.base}
        for record in sorted(filter(self._has_reaped_sibling, heads), key=lambda head: head.lt):
            for lie in (ZERO_HISTORY, ReplicaHistory((ZERO, record)))[: 1 + bool(self.malevolent)]:
                shown = {**dict.fromkeys(sorted(self.malevolent), lie), **honest}
                for mask in self._worst_views(shown, record):
                    view = ObjectHistorySet.of(obj, shown, mask)
                    proof = proven(self._quorums, [view])
                    source = classify(self._quorums, view, proof).obj_cand
                    self.seen["views beside a buried object"] += 1
                    if self._has_reaped_sibling(source) and not proof.of_version(source):
                        raise Violation(f"stuck: {obj:x} needs a buried object for {source}: {view.groups}")

    def _has_reaped_sibling(self, record: Candidate) -> bool:
        return not self.graves.isdisjoint(record.whole)

    def _worst_views(self, shown: dict[int, ReplicaHistory], record: Candidate) -> set[int]:
        """With as few servers as can be that know a record's fate; and with as many or as few of its holders."""
        views: set[int] = set()
        for holds in (False, True):
            ranks = {s: (h.base.src >= record.src, h.holds(record.src) is holds) for s, h in shown.items()}
            views.update(self._quorums.views_within(sorted(shown, key=ranks.__getitem__), 1))
        return views

    # ---- the end

    def may_be_reaped(self, obj: int, servers: Sequence[int]) -> bool:
        """Whether these benign servers can reap a dead object with nobody's help."""
        version = self.established[obj][-1].src
        reaped = mask_of([s for s in servers if obj in self.reaped[s]])
        held = {s: self.histories[s][obj] for s in servers if obj not in self.reaped[s]}
        heads = {s: history.head for s, history in held.items() if history.head.src == version}
        bases = mask_of([s for s, history in held.items() if history.base.src == version])
        is_quorum = self._quorums.contains_quorum
        is_believed = self._quorums.exceeds_malevolent
        is_proven = is_believed(bases) or any(
            is_quorum(mask_of([s for s in heads if heads[s] == head])) for head in heads.values()
        )
        return is_believed(reaped) or (is_proven and is_quorum(reaped | mask_of(list(heads))))
