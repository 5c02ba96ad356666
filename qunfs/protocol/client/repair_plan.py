"""What a client does next about some objects, given the histories it holds (Figure 3, ``c_repair``).

Objects may use different views, and a proof found anywhere holds for all of them.  A repair copies the greatest
candidate first; a merely repairable record of several objects is repaired on all of them together.  Requests carry no
more evidence than they need, from the least suspected servers: one history with a bad MAC has a request refused.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from qunfs.protocol.client.history_cache import HistoryCache, history_set
from qunfs.protocol.client.server_choice import Trust
from qunfs.protocol.model.classify import (
    Classification,
    Proof,
    Request,
    RequestRefused,
    Setup,
    classify,
    proven,
    setup,
    unanimous,
)
from qunfs.protocol.model.history import (
    ZERO,
    Candidate,
    Kind,
    LogicalTimestamp,
    ObjectHistorySet,
    ReplicaHistory,
    Segment,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of

_STEPS_PER_PLAN: Final = 3
"""Steps spent on one group of objects before the next is tried: two inline repairs, then a barrier."""


class Prepared:
    """A request and the candidate that it makes at every replica that accepts it."""

    __slots__ = ("made", "request")

    def __init__(self, request: Request, made: Setup) -> None:
        self.request: Final = request
        self.made: Final = made


@dataclass(frozen=True, slots=True)
class Ready:
    """Every object calls for a METHOD."""


@dataclass(frozen=True, slots=True)
class NeedObjects:
    """A repair needs the histories of these siblings too."""

    objects: frozenset[int]
    greatest: tuple[int, ...]
    """The objects of the greatest of the candidates that need them."""


@dataclass(frozen=True, slots=True)
class Inline:
    """Complete a candidate in place: have it adopted by the servers that lack it."""

    record: Candidate
    hosts: int


@dataclass(frozen=True, slots=True)
class Repair:
    """Send a BARRIER or COPY."""

    prepared: "Prepared"


@dataclass(frozen=True, slots=True)
class Stuck:
    """The histories at hand allow no step; read them again."""


Plan = Ready | NeedObjects | Inline | Repair | Stuck

_Barrier = tuple[tuple[int, ...], int, Candidate | None]
"""Objects that need a barrier, the view that says so, and the candidate that could be repaired inline instead."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Who the client is: its id and its session, 128 random bits per process start."""

    client: int
    session: bytes


class Planner:
    """Plans for one client."""

    def __init__(
        self,
        quorums: QuorumSystem,
        cache: HistoryCache,
        identity: Identity,
        trust: Trust,
        views_max: int = 0,  # noqa: ARG002
    ) -> None:
        """``views_max`` has no effect any more: few views are enough to plan."""
        self._quorums, self._cache, self._identity, self._trust = quorums, cache, identity, trust

    def _ranked(self, obj: int, servers: Container[int]) -> list[int]:
        return [s for s in self._trust.preference(obj).to_show if s in servers]

    def _masks(
        self, obj: int, held: Sequence[Mapping[int, ReplicaHistory]], ahead: int, sides: Sequence[int] = (0,)
    ) -> Iterator[int]:
        """The quorums whose histories are worth showing (docs/internals/protocol.md, "Few views").

        First the least suspected one, with as many of the servers ``ahead`` as it can hold; then one for each latest
        record, with the same servers that are ahead.  These are enough: what a view calls for follows from its latest
        record.  Any other record, even a liar's, is either earlier and harmless, or later and left out.
        """
        ranked = self._ranked(obj, held[0])
        ranked = sorted([s for s in ranked if all(s in h for h in held)], key=lambda s: not ahead >> s & 1)
        first = next(self._quorums.views_within(ranked, 1), 0)
        if not first:
            return
        yield first
        yield from self._masks_by_latest(ranked, held, sides, first, first & ahead)

    def _masks_by_latest(
        self,
        ranked: list[int],
        held: Sequence[Mapping[int, ReplicaHistory]],
        sides: Sequence[int],
        first: int,
        needed: int,
    ) -> Iterator[int]:
        """For each latest record, newest first, a quorum that has it, nothing later, and all ``needed`` servers.

        There is one for each of the ``sides``, with as many servers of that side as it can hold.
        """
        seen = {first}
        for histories in held:
            tops: dict[LogicalTimestamp, list[int]] = {}
            for server in ranked:
                tops.setdefault(histories[server].latest.lt, []).append(server)
            for top in sorted(tops, reverse=True):
                below = [s for s in ranked if histories[s].latest.lt <= top]
                for side in sides:
                    order = sorted(
                        below, key=lambda s: (histories[s].latest.lt != top, not needed >> s & 1, not side >> s & 1)
                    )
                    order = [order[0], *self._quorums.to_ask(1 << order[0], order[1:], len(order))]
                    mask = next(self._quorums.views_within(order, 1), 0)
                    if mask and mask not in seen and mask & needed == needed:
                        seen.add(mask)
                        yield mask

    def _sides(self, histories: Mapping[int, ReplicaHistory], proof: Proof) -> list[int]:
        """Sets of servers to build views from where multi-object candidates compete that are repairable but unproven.

        First what is left after dropping servers until no such candidate is repairable, or just a quorum remains; then
        the holders of each.  A quorum of correct servers has at most one such candidate, and has it on all its objects.
        """
        holders: dict[Segment, int] = {}
        for server, history in histories.items():
            for record in history.records:
                if len(record.whole) > 1 and record.kind is not Kind.BARRIER and not proof.of_version(record):
                    holders[record.segment] = holders.get(record.segment, 0) | 1 << server
        repairable = self._quorums.contains_repairable
        rivals = [mask for mask in holders.values() if repairable(mask)]
        kept = mask_of(list(histories))
        while True:
            among = [mask & kept for mask in rivals if repairable(mask & kept)]
            spare = [s for s in servers_of(kept) if self._quorums.contains_quorum(kept & ~(1 << s))]
            if not among or not spare:
                return [kept, *rivals]
            kept &= ~(1 << max(spare, key=lambda s: sum([mask >> s & 1 for mask in among])))

    def _views(self, obj: int, held: Mapping[int, ReplicaHistory], ahead: int) -> Iterator[ObjectHistorySet]:
        for mask in self._masks(obj, (held,), ahead):
            yield history_set(obj, held, servers_of(mask))

    # ---- METHOD

    def method(
        self, operation: Operation, fresh: frozenset[int], ahead: int = 0, objects: tuple[int, ...] = ()
    ) -> Prepared | None:
        """A METHOD request from what is held, or None when it does not allow one.

        ``fresh`` objects are shown with no history at all: their version is ⟨0⟩.  ``ahead``: whose histories must be
        shown.  ``objects``: those of the operation that are not gone, if some are.
        """
        objects = objects or operation.objects
        views = self.method_views(objects, fresh, ahead)
        return None if views is None else self._prepare(Kind.METHOD, operation, views, objects)

    def method_views(
        self, objects: Sequence[int], fresh: frozenset[int], ahead: int = 0
    ) -> list[ObjectHistorySet] | None:
        """Views under which every object classifies METHOD, given all proofs at hand."""
        if ahead:
            return self.searched_views(objects, fresh, ahead)
        return self.agreed_views(objects, fresh) or self.searched_views(objects, fresh)

    def agreed_views(self, objects: Sequence[int], fresh: frozenset[int]) -> list[ObjectHistorySet] | None:
        """The views if, on each object, the preferred quorum shows one history that ends in an object version.

        That is nearly always so.  It is what :meth:`searched_views` finds first; None says to ask that.
        """
        views = []
        for obj in objects:
            view = ObjectHistorySet(obj, ()) if obj in fresh else self._agreed_view(obj)
            if view is None:
                return None
            views.append(view)
        return views

    def _agreed_view(self, obj: int) -> ObjectHistorySet | None:
        view = self._trust.preference(obj).view
        for held in self._cache.of(obj):
            if held.servers & view == view != 0 and held.vectors and held.history.latest.kind is not Kind.BARRIER:
                return ObjectHistorySet(obj, ((held.history, view),))
        return None

    def searched_views(
        self, objects: Sequence[int], fresh: frozenset[int], ahead: int = 0
    ) -> list[ObjectHistorySet] | None:
        """The same in general: objects may use different views, and a proof found anywhere holds for all of them."""
        held = {obj: self._cache.authenticated(obj) for obj in objects if obj not in fresh}
        first = self._first_views(objects, fresh, held, ahead)
        if first is None or all(unanimous(self._quorums, view) for view in first):
            return first
        proof = proven(self._quorums, self.proofs(objects))
        chosen: list[ObjectHistorySet] = []
        for obj in objects:
            options = iter((ObjectHistorySet(obj, ()),)) if obj in fresh else self._views(obj, held[obj], ahead)
            view = next((v for v in options if self._all_method((v,), proof)), None)
            if view is None:
                return None
            chosen.append(view)
        return chosen

    def _first_views(
        self, objects: Sequence[int], fresh: frozenset[int], held: dict[int, dict[int, ReplicaHistory]], ahead: int
    ) -> list[ObjectHistorySet] | None:
        """The least suspected view of each object; None when too few histories of one are held."""
        first: list[ObjectHistorySet] = []
        for obj in objects:
            view = ObjectHistorySet(obj, ()) if obj in fresh else next(self._views(obj, held[obj], ahead), None)
            if view is None:
                return None
            first.append(view)
        return first

    def _all_method(self, views: Sequence[ObjectHistorySet], proof: Proof) -> bool:
        return all(classify(self._quorums, view, proof).kind is Kind.METHOD for view in views)

    # ---- repair

    def repair(
        self, objects: frozenset[int], wanted: Sequence[int], turn: int, ahead: int = 0, alone: bool = False
    ) -> Plan:
        """One step towards METHOD on the wanted objects, from one joint read of ``objects``.

        ``turn``: how many steps the repair has taken.
        ``alone``: candidates overlap in a chain, so do what can be done about the wanted objects, by any view, without
        asking for siblings; or else ask for those of one candidate.
        """
        if self.method_views(sorted(wanted), frozenset(), ahead) is not None:
            return Ready()
        held = {obj: self._cache.authenticated(obj) for obj in sorted(objects)}
        proof = proven(self._quorums, self.proofs(sorted(objects)))
        sides = [side for obj in wanted for side in self._sides(held[obj], proof)] if alone else (0,)
        masks = self._masks(sorted(wanted)[0], list(held.values()), ahead, list(dict.fromkeys(sides)))
        views = [{o: history_set(o, h, servers_of(mask)) for o, h in held.items()} for mask in masks]
        search = _Search(self._quorums, views, proof)
        unready = [(index, obj) for index in range(len(views)) for obj in search.unready(index)]
        own = _in_the_way(unready, wanted)
        plan: Plan = Stuck()
        for places in ([place for place in own if search.is_furthest(*place)], own, unready):
            plan = self._step(search, held, turn, places, alone, frozenset(wanted))
            if not isinstance(plan, Stuck):
                break
        return plan

    def _step(
        self,
        search: "_Search",
        held: dict[int, dict[int, ReplicaHistory]],
        steps: int,
        places: Sequence[tuple[int, int]],
        alone: bool,
        wanted: frozenset[int],
    ) -> Plan:
        """The first COPY that ``places`` (pairs of view and object) allow; else a wider read, or a barrier."""
        related = self._related(sorted(held))
        incomplete: list[Candidate] = []
        barriers: list[_Barrier] = []
        for index, obj in places:
            source = search.classes[index][obj].obj_cand
            group = search.repaired_together(obj, source)
            if not set(group) <= set(held):
                incomplete.append(source)
                continue
            if not search.is_candidate_of_all(index, group, source):
                continue
            copies = search.copies(group, source)
            prepared = None
            if copies is not None:
                shown = [search.views[i][o] for o, i in sorted(copies.items())]
                prepared = self._prepare(Kind.COPY, None, shown, related)
            if prepared is not None:
                return Repair(prepared)
            lacking = tuple(o for o in group if search.needs_barrier(o, source))
            if lacking:
                barriers.append((lacking, index, source if search.is_latest_of_all(index, group, source) else None))
        if _needs_siblings(incomplete, barriers, alone):
            greatest = max(incomplete, key=_by_time)
            return NeedObjects(frozenset([obj for source in incomplete for obj in source.whole]), greatest.whole)
        if not barriers:
            return Stuck()
        return self._barrier_or_inline(search, held, related, barriers, steps, wanted)

    def _barrier_or_inline(
        self,
        search: "_Search",
        held: dict[int, dict[int, ReplicaHistory]],
        related: list[int],
        barriers: list[_Barrier],
        steps: int,
        wanted: frozenset[int],
    ) -> Plan:
        """Choose a group of objects that needs a barrier, and repair it inline instead where that may work.

        Plan 0 puts one barrier on all wanted groups, because a round trip for each may not fit into the client's turn.
        The other plans take one group each.
        """
        groups = list(dict.fromkeys([lacking for lacking, _, _ in barriers]))
        together = [group for group in groups if wanted.issuperset(group)]
        number = _plan_number(steps, len(groups) + (len(together) > 1))
        chosen = groups[number % len(groups)]
        inline = next((source for lacking, _, source in barriers if lacking == chosen), None)
        if inline is not None and inline != ZERO and _may_repair_inline(steps) and not self._trust.disputed:
            hosts = _holders(inline, held)
            if self._quorums.contains_repairable(hosts):  # with fewer hosts, too few may vouch for it
                return Inline(inline, hosts)
        barred: dict[int, ObjectHistorySet] = {}
        for group in [chosen, *together] if number == 0 else [chosen]:
            if barred.keys().isdisjoint(group):
                index = search.latest_view([i for lacking, i, _ in barriers if lacking == group], group)
                barred.update({obj: search.views[index][obj] for obj in group})
        prepared = self._prepare(Kind.BARRIER, None, [barred[obj] for obj in sorted(barred)], related)
        return Stuck() if prepared is None else Repair(prepared)

    # ---- evidence

    def proofs(self, objects: Sequence[int]) -> tuple[ObjectHistorySet, ...]:
        """What is held now of the objects and of those that may prove something of them."""
        return self._evidence(self._related(objects), self._quorums.n)

    def _evidence(self, objects: Iterable[int], servers: int) -> tuple[ObjectHistorySet, ...]:
        """The histories held of some objects, from that many of the least suspected servers.

        Evidence need not be of a quorum: a proof that only a liar's late history completes is refused for ever.
        """
        sets = []
        for obj in sorted(objects):
            held = self._cache.authenticated(obj, least=False)
            ranked = self._quorums.to_ask(0, self._ranked(obj, held), servers)
            if ranked:
                sets.append(history_set(obj, held, ranked))
        return tuple(sets)

    def _prepare(
        self, kind: Kind, operation: Operation | None, views: Sequence[ObjectHistorySet], objects: Sequence[int]
    ) -> Prepared | None:
        """The request with the least evidence under which it amounts to what it does with all of it."""
        n = self._quorums.n
        client, session = self._identity.client, self._identity.session if operation is None else operation.session
        wanted: Setup | None = None
        if kind is Kind.METHOD:  # nearly always without any
            request = Request(kind, client, session, operation, tuple(views), ())
            made = _attempt(self._quorums, request)
            if made is not None:
                return Prepared(request, made)
        else:
            evidence = self._evidence(objects, n)
            wanted = _attempt(self._quorums, Request(kind, client, session, operation, tuple(views), evidence))
            if wanted is None:
                return None
        for evidence in self._growing_evidence(kind, objects):
            request = Request(kind, client, session, operation, tuple(views), evidence)
            made = _attempt(self._quorums, request)
            if made is not None and (wanted is None or made.conditioned == wanted.conditioned):
                return Prepared(request, made)
        return None

    def _growing_evidence(self, kind: Kind, objects: Sequence[int]) -> Iterator[tuple[ObjectHistorySet, ...]]:
        n = self._quorums.n
        yield ()
        for servers in range(self._quorums.q, n + 1):
            yield self._evidence(objects, servers)
        if kind is Kind.METHOD:
            yield self.proofs(objects)

    def _related(self, objects: Sequence[int]) -> list[int]:
        """The objects and those siblings on which their heads may be proven: as many as a request can show.

        Heads that only liars may have come last, or what they name would leave no room for the others.
        """
        shown: dict[Candidate, int] = {}
        for obj in objects:
            for server, history in self._cache.authenticated(obj).items():
                shown[history.head] = shown.get(history.head, 0) | 1 << server
        heads = sorted(shown, key=lambda r: (self._quorums.exceeds_malevolent(shown[r]), r.lt), reverse=True)
        siblings = dict.fromkeys([sibling for head in heads for sibling in head.whole])
        more = [sibling for sibling in siblings if sibling not in objects and self._cache.of(sibling)]
        return [*objects, *more[: DEFAULT_LIMITS.evidence_sets_max - len(objects)]]


def _plan_number(steps: int, plans: int) -> int:
    """Rotate among the plans: any one of them may rest on a liar's history and never succeed."""
    return steps // _STEPS_PER_PLAN % plans


def _may_repair_inline(steps: int) -> bool:
    """A plan's last step is always a barrier: a liar that only claims to hold a record can foil every inline repair."""
    return steps % _STEPS_PER_PLAN != _STEPS_PER_PLAN - 1


def _in_the_way(unready: list[tuple[int, int]], wanted: Sequence[int]) -> list[tuple[int, int]]:
    """The wanted objects come first: repairing siblings for their own sake would follow a chain to its end."""
    return [(index, obj) for index, obj in unready if obj in wanted]


def _needs_siblings(incomplete: list[Candidate], barriers: list[_Barrier], alone: bool) -> bool:
    """The unread objects of candidates are read first, unless a chain is being cut and a barrier can do without."""
    return bool(incomplete) and not (alone and barriers)


def _by_time(candidate: Candidate) -> LogicalTimestamp:
    return candidate.src  # a liar can renew anything at any time


def _attempt(quorums: QuorumSystem, request: Request) -> Setup | None:
    """What replicas will make of a request; None when they would refuse it."""
    try:
        return setup(quorums, request)
    except RequestRefused:
        return None


class _Search:
    """All views of one joint read, classified under all proofs."""

    def __init__(self, quorums: QuorumSystem, views: list[dict[int, ObjectHistorySet]], proof: Proof) -> None:
        self.views, self.proof = views, proof
        self.classes: list[dict[int, Classification]] = [
            {obj: classify(quorums, view, proof) for obj, view in by_object.items()} for by_object in views
        ]
        objects = views[0].keys() if views else ()
        self._ready = {o: any(c[o].kind is Kind.METHOD for c in self.classes) for o in objects}

    def unready(self, index: int) -> list[int]:
        """The objects for which no view calls for a METHOD, greatest candidate first."""
        classes = self.classes[index]
        return sorted((o for o in classes if not self._ready[o]), key=lambda o: classes[o].obj_cand.src, reverse=True)

    def is_furthest(self, index: int, obj: int) -> bool:
        """Whether a view has an object under a barrier, or none has: liars can show a later barrier in any other."""
        return self.classes[index][obj].kind is Kind.COPY or all(c[obj].kind is not Kind.COPY for c in self.classes)

    def repaired_together(self, obj: int, source: Candidate) -> tuple[int, ...]:
        """An unproven candidate is repaired on all its objects at once; a proven one on each by itself."""
        return source.whole if len(source.whole) > 1 and not self.proof.of_version(source) else (obj,)

    def is_candidate_of_all(self, index: int, group: tuple[int, ...], source: Candidate) -> bool:
        """Whether a view has the same candidate on all objects of a group.  If not, their joint repair has to wait."""
        return all(self.classes[index][obj].obj_cand.segment == source.segment for obj in group)

    def is_latest_of_all(self, index: int, group: tuple[int, ...], source: Candidate) -> bool:
        """Whether a view shows nothing later on any object of a group, so that servers can still adopt the source."""
        return all(self.classes[index][obj].latest == source.lt for obj in group)

    def _copy_view(self, obj: int, source: Candidate) -> int | None:
        for index, classes in enumerate(self.classes):
            if classes[obj].kind is Kind.COPY and classes[obj].obj_cand.segment == source.segment:
                return index
        return None

    def copies(self, group: tuple[int, ...], source: Candidate) -> dict[int, int] | None:
        """For each object of a group a view that calls for a COPY of the source, if all have one."""
        found = {obj: self._copy_view(obj, source) for obj in group}
        views = {obj: index for obj, index in found.items() if index is not None}
        return views if len(views) == len(group) else None

    def latest(self, index: int, objects: tuple[int, ...]) -> LogicalTimestamp:
        """The latest time that a view shows on any of some objects: a barrier from it is later than all that."""
        return max(self.classes[index][obj].latest for obj in objects)

    def latest_view(self, indexes: list[int], objects: tuple[int, ...]) -> int:
        """Which of some views to put a barrier on: a server that holds anything later would refuse it."""
        return max([(self.latest(index, objects), index) for index in indexes])[1]

    def needs_barrier(self, obj: int, source: Candidate) -> bool:
        """Whether an object is neither ready nor under a barrier already."""
        return not self._ready[obj] and self._copy_view(obj, source) is None


def _holders(record: Candidate, held: dict[int, dict[int, ReplicaHistory]]) -> int:
    """The servers that showed a record."""
    mask = 0
    for histories in held.values():
        for server, history in histories.items():
            if record in history:
                mask |= 1 << server
    return mask
