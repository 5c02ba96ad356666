"""Choose the next update or repair request from the cached histories (Figure 3, ``c_repair``).

A request shows, for each object, a *view*: the histories of exactly a quorum of servers.  The view determines whether
the request may be a METHOD (an update), a BARRIER or a COPY (``model/classify.py``).  The client usually has more
histories than a quorum, and different views call for different steps.  The ``Planner`` chooses among them.  It sends
nothing and keeps no state of its own.  Replicas accept any step that an authentic view allows, so a poor choice costs
time but never safety.

**Which views.**  Always using the same servers fails, because a lying server among them can keep showing a later
barrier.  Trying all quorums fails too: from b = 4 on there are thousands.  But a view's step depends on its latest
record.  So the planner tries the least suspected quorum, and then one view for each distinct latest record, newest
first.  One of these records is the latest among the correct servers, and they all accept what its view calls for.  If
servers have refused an update because they are *ahead*, views must include them, or the client would send the same
hopeless update again.  Such a view calls for a barrier, which those servers accept too.  So a liar that claims to be
ahead costs one repair.

**Which step.**  :meth:`Planner.repair` returns the first of these that applies:

    Ready          each wanted object has a view that calls for a METHOD
    Repair         a COPY, if some objects are under a barrier already
    NeedObjects    the record to be kept also updates objects that have not been read
    Inline         nothing is later than the record to be kept, so servers that lack it can still adopt it
    Repair         a BARRIER
    Stuck          no view allows any step

A liar can foil one particular plan again and again, for example by claiming a record that it never hands over.  So
every third step is a barrier and not an inline repair, and then the next group of objects gets its turn.

**Several objects.**  The other objects of a record are its *siblings*.  Objects may use different views, and a proof
that a record is established holds for all its siblings.  A proven record can be repaired on one object.  An unproven
one must be repaired on all of them together, or half of an update would survive.  Those objects may be blocked by other
records in turn.  To keep that from spreading, the newest record goes first, and siblings are repaired for their own
sake only if no step on the wanted objects is possible.

**Which evidence.**  Histories beyond the views, called *evidence*, supply such proofs.  One history with a bad MAC gets
the whole request refused.  So a request carries the least evidence that gives the same result as all of it, and takes
that from the least suspected servers.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from qunfs.protocol.client.history_cache import HistoryCache, history_set
from qunfs.protocol.client.server_choice import ServerSuspicion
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
"""Repair steps spent on one group of objects before trying the next.

Two try to complete the unfinished update in place (inline repair), and the third cancels it with a barrier.
"""


class Prepared:
    """A request that is ready to send, and the history record that every accepting replica will derive from it."""

    __slots__ = ("request", "setup")

    def __init__(self, request: Request, setup: Setup) -> None:
        self.request: Final = request
        self.setup: Final = setup


@dataclass(frozen=True, slots=True)
class Ready:
    """The plan when no repair is needed: every wanted object is ready for an update (a METHOD request)."""


@dataclass(frozen=True, slots=True)
class NeedObjects:
    """The plan to read the histories of more objects, which share an unfinished update with those being repaired."""

    objects: frozenset[int]
    greatest: tuple[int, ...]
    """The objects of the newest unfinished update among those that need more histories."""


@dataclass(frozen=True, slots=True)
class Inline:
    """The plan to complete an unfinished update in place: servers that lack its record fetch it from ``hosts``."""

    record: Candidate
    hosts: int


@dataclass(frozen=True, slots=True)
class Repair:
    """The plan to send a BARRIER, which stops older updates, or a COPY, which carries a version past one."""

    prepared: Prepared


@dataclass(frozen=True, slots=True)
class Stuck:
    """The plan to reread the histories, because the cached ones allow no step."""


Plan = Ready | NeedObjects | Inline | Repair | Stuck

_Barrier = tuple[tuple[int, ...], int, Candidate | None]
"""Objects that need a barrier, the index of the quorum that shows this, and any record to complete instead."""


@dataclass(frozen=True, slots=True)
class Identity:
    """A client's number and its session id, which is 128 random bits chosen at each process start."""

    client: int
    session: bytes


class Planner:
    """The builder of a client's update and repair requests, which works from its cached histories."""

    def __init__(
        self, quorums: QuorumSystem, cache: HistoryCache, identity: Identity, suspicion: ServerSuspicion
    ) -> None:
        self._quorums = quorums
        self._cache = cache
        self._identity = identity
        self._suspicion = suspicion

    def _ranked(self, obj: int, servers: Container[int]) -> list[int]:
        """Return ``servers`` in the order in which their histories should be used, the least suspected first."""
        return [s for s in self._suspicion.preference(obj).to_show if s in servers]

    def _view_masks(
        self, obj: int, held: Sequence[Mapping[int, ReplicaHistory]], ahead: int, pools: Sequence[int] = (0,)
    ) -> Iterator[int]:
        """Yield the bitmaps of the quorums whose histories are worth building a request on (its *view*).

        ``held`` has, for each object, a map from server to history.  Only servers that are in all of them are used.

        The first is the least suspected quorum, with as many of the ``ahead`` servers as fit.  Then comes one for each
        distinct latest record, with those same ``ahead`` servers.  These suffice, because the request that a view calls
        for depends on its latest record.  Any other record, even a lying server's, is either earlier and harmless, or
        later and excluded.
        """
        complete = [server for server in self._ranked(obj, held[0]) if all(server in histories for histories in held)]
        ranked = sorted(complete, key=lambda s: not ahead >> s & 1)
        first = next(self._quorums.views_within(ranked, 1), 0)
        if not first:
            return
        yield first
        yield from self._view_masks_by_latest(ranked, held, pools, first, first & ahead)

    def _view_masks_by_latest(
        self,
        ranked: list[int],
        held: Sequence[Mapping[int, ReplicaHistory]],
        pools: Sequence[int],
        first: int,
        needed: int,
    ) -> Iterator[int]:
        """Yield for each latest record, newest first, a quorum with it, no later record, and all ``needed`` servers.

        There is one quorum for each bitmap in ``pools``, with as many of that bitmap's servers as fit.
        """
        seen = {first}
        for histories in held:
            by_latest: dict[LogicalTimestamp, list[int]] = {}
            for server in ranked:
                by_latest.setdefault(histories[server].latest.lt, []).append(server)
            for latest in sorted(by_latest, reverse=True):
                not_later = [s for s in ranked if histories[s].latest.lt <= latest]
                for pool in pools:
                    # Start with a server that has the record, and complete a quorum around it.
                    order = sorted(
                        not_later,
                        key=lambda s: (histories[s].latest.lt != latest, not needed >> s & 1, not pool >> s & 1),
                    )
                    order = [order[0], *self._quorums.to_ask(1 << order[0], order[1:], len(order))]
                    mask = next(self._quorums.views_within(order, 1), 0)
                    if mask and mask not in seen and mask & needed == needed:
                        seen.add(mask)
                        yield mask

    def _server_pools(self, histories: Mapping[int, ReplicaHistory], proof: Proof) -> list[int]:
        """Return the server bitmaps to draw quorums from when unfinished multi-object updates compete.

        These are the updates that enough servers hold to be repairable, but that are not proven to be established.  The
        first bitmap is what remains after dropping servers until no such update is repairable or only a quorum is left.
        The rest are the holders of each update.  A quorum of correct servers has at most one such update, and has it on
        all its objects.
        """
        holders: dict[Segment, int] = {}
        for server, history in histories.items():
            for record in history.records:
                if len(record.whole) > 1 and record.kind is not Kind.BARRIER and not proof.of_version(record):
                    holders[record.segment] = holders.get(record.segment, 0) | 1 << server
        repairable = self._quorums.contains_repairable
        rivals = [mask for mask in holders.values() if repairable(mask)]
        kept = mask_of(list(histories))
        while True:  # Drop the server that holds the most of the updates that are still repairable.
            among = [mask & kept for mask in rivals if repairable(mask & kept)]
            spare = [s for s in servers_of(kept) if self._quorums.contains_quorum(kept & ~(1 << s))]
            if not among or not spare:
                return [kept, *rivals]
            kept &= ~(1 << max(spare, key=lambda s: sum([mask >> s & 1 for mask in among])))

    def _views(self, obj: int, held: Mapping[int, ReplicaHistory], ahead: int) -> Iterator[ObjectHistorySet]:
        for mask in self._view_masks(obj, (held,), ahead):
            yield history_set(obj, held, servers_of(mask))

    # ---- METHOD

    def method(
        self, operation: Operation, fresh: frozenset[int], ahead: int = 0, objects: tuple[int, ...] = ()
    ) -> Prepared | None:
        """Build a METHOD request from the cached histories, or return None if they do not allow one.

        ``fresh`` objects are new and need no history: their version is ⟨0⟩.  ``ahead`` is the bitmap of the servers
        whose histories must be included.  ``objects``, if given, are the operation's objects without those removed long
        ago.
        """
        objects = objects or operation.objects
        views = self.method_views(objects, fresh, ahead)
        return None if views is None else self._prepare(Kind.METHOD, operation, views, objects)

    def method_views(
        self, objects: Sequence[int], fresh: frozenset[int], ahead: int = 0
    ) -> list[ObjectHistorySet] | None:
        """Return for each object a quorum's cached histories that allow an update without a repair, or None."""
        if ahead:
            return self.searched_views(objects, fresh, ahead)
        return self.agreed_views(objects, fresh) or self.searched_views(objects, fresh)

    def agreed_views(self, objects: Sequence[int], fresh: frozenset[int]) -> list[ObjectHistorySet] | None:
        """Return the views if, for each object, the preferred quorum has one history that does not end in a barrier.

        This is the fast path for the usual case, and gives what :meth:`searched_views` would find first.  None means
        that the caller must use that method instead.
        """
        views = []
        for obj in objects:
            view = ObjectHistorySet(obj, ()) if obj in fresh else self._agreed_view(obj)
            if view is None:
                return None
            views.append(view)
        return views

    def _agreed_view(self, obj: int) -> ObjectHistorySet | None:
        view = self._suspicion.preference(obj).view
        for held in self._cache.of(obj):
            covers_view = view != 0 and held.servers & view == view
            if covers_view and held.vectors and held.history.latest.kind is not Kind.BARRIER:
                return ObjectHistorySet(obj, ((held.history, view),))
        return None

    def searched_views(
        self, objects: Sequence[int], fresh: frozenset[int], ahead: int = 0
    ) -> list[ObjectHistorySet] | None:
        """Search, for each object, for a quorum's histories (a *view*) that allow an update, or return None.

        Objects may use different quorums, and a proof that a record is established holds for all of them.
        """
        held = {obj: self._cache.authenticated(obj) for obj in objects if obj not in fresh}
        first = self._first_views(objects, fresh, held, ahead)
        if first is None or all(unanimous(self._quorums, view) for view in first):
            return first
        proof = proven(self._quorums, self.proofs(objects))
        chosen: list[ObjectHistorySet] = []
        for obj in objects:
            if obj in fresh:
                chosen.append(ObjectHistorySet(obj, ()))
                continue
            options = self._views(obj, held[obj], ahead)
            view = next((v for v in options if self._all_method((v,), proof)), None)
            if view is None:
                return None
            chosen.append(view)
        return chosen

    def _first_views(
        self, objects: Sequence[int], fresh: frozenset[int], held: dict[int, dict[int, ReplicaHistory]], ahead: int
    ) -> list[ObjectHistorySet] | None:
        """Return each object's histories from the quorum of servers least suspected of lying.

        Return None if some object has no cached histories from a whole quorum.
        """
        first: list[ObjectHistorySet] = []
        for obj in objects:
            if obj in fresh:
                first.append(ObjectHistorySet(obj, ()))
                continue
            view = next(self._views(obj, held[obj], ahead), None)
            if view is None:
                return None
            first.append(view)
        return first

    def _all_method(self, views: Sequence[ObjectHistorySet], proof: Proof) -> bool:
        return all(classify(self._quorums, view, proof).kind is Kind.METHOD for view in views)

    # ---- repair

    def repair(
        self, objects: frozenset[int], wanted: Sequence[int], steps: int, ahead: int = 0, cuts_chain: bool = False
    ) -> Plan:
        """Return the next repair step that readies ``wanted`` for an update, from one joint read of ``objects``.

        ``steps`` is the number of steps that the repair has taken.  ``cuts_chain`` means that unfinished updates link
        too many objects to read together.  In that case, prefer any step on the wanted objects that some quorum's
        histories allow without reading other objects, and otherwise ask for the other objects of one update.
        """
        if self.method_views(sorted(wanted), frozenset(), ahead) is not None:
            return Ready()
        held = {obj: self._cache.authenticated(obj) for obj in sorted(objects)}
        proof = proven(self._quorums, self.proofs(sorted(objects)))

        # Classify every object in each of the views that are worth trying.
        pools = [0]
        if cuts_chain:
            pools = [pool for obj in wanted for pool in self._server_pools(held[obj], proof)]
        masks = self._view_masks(sorted(wanted)[0], list(held.values()), ahead, list(dict.fromkeys(pools)))
        views = [{o: history_set(o, h, servers_of(mask)) for o, h in held.items()} for mask in masks]
        search = _ClassifiedViews(self._quorums, views, proof)

        # Look for a step among ever more options: the wanted objects in the views where their repair has got furthest,
        # the wanted objects in any view, and finally their siblings too.
        unready = [(index, obj) for index in range(len(views)) for obj in search.unready(index)]
        own = _of_wanted_objects(unready, wanted)
        furthest = [(index, obj) for index, obj in own if search.is_furthest(index, obj)]
        plan: Plan = Stuck()
        for options in (furthest, own, unready):
            plan = self._step(search, held, steps, options, cuts_chain, frozenset(wanted))
            if not isinstance(plan, Stuck):
                break
        return plan

    def _step(
        self,
        search: _ClassifiedViews,
        held: dict[int, dict[int, ReplicaHistory]],
        steps: int,
        options: Sequence[tuple[int, int]],
        cuts_chain: bool,
        wanted: frozenset[int],
    ) -> Plan:
        """Return the first possible COPY, else a plan to read more objects or to send a barrier.

        ``options`` has the places to try, each as (index of a quorum's histories in ``search``, object).
        """
        related = self._related(sorted(held))
        incomplete: list[Candidate] = []  # Records to keep, of whose objects some have not been read.
        barriers: list[_Barrier] = []
        for index, obj in options:
            source = search.classes[index][obj].obj_cand  # The record whose version a repair in this view would keep.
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
                adoptable = source if search.is_latest_of_all(index, group, source) else None
                barriers.append((lacking, index, adoptable))
        if _needs_siblings(incomplete, barriers, cuts_chain):
            greatest = max(incomplete, key=_by_version)
            return NeedObjects(frozenset([obj for source in incomplete for obj in source.whole]), greatest.whole)
        if not barriers:
            return Stuck()
        return self._barrier_or_inline(search, held, related, barriers, steps, wanted)

    def _barrier_or_inline(
        self,
        search: _ClassifiedViews,
        held: dict[int, dict[int, ReplicaHistory]],
        related: list[int],
        barriers: list[_Barrier],
        steps: int,
        wanted: frozenset[int],
    ) -> Plan:
        """Choose a group of objects that needs a barrier, and plan the barrier, or an inline repair if that may work.

        Plan 0 puts one barrier on all wanted groups, because a round trip for each may not fit into the client's time
        slice on contended objects.  The other plans take one group each.
        """
        groups = list(dict.fromkeys([lacking for lacking, _, _ in barriers]))
        together = [group for group in groups if wanted.issuperset(group)]
        plans = len(groups)
        if len(together) > 1:
            plans += 1
        number = _plan_number(steps, plans)
        chosen = groups[number % len(groups)]
        inline = next((source for lacking, _, source in barriers if lacking == chosen), None)
        # While MACs are disputed, a failed inline repair would reveal nothing: correct servers may refuse it too.
        if inline is not None and inline != ZERO and _may_repair_inline(steps) and not self._suspicion.disputed:
            hosts = _holders(inline, held)
            if self._quorums.contains_repairable(hosts):  # With fewer holders, too few could vouch for the record.
                return Inline(inline, hosts)
        barred: dict[int, ObjectHistorySet] = {}
        to_bar = [chosen, *together] if number == 0 else [chosen]
        for group in to_bar:
            if barred.keys().isdisjoint(group):
                index = search.latest_view([i for lacking, i, _ in barriers if lacking == group], group)
                barred.update({obj: search.views[index][obj] for obj in group})
        prepared = self._prepare(Kind.BARRIER, None, [barred[obj] for obj in sorted(barred)], related)
        return Stuck() if prepared is None else Repair(prepared)

    # ---- evidence

    def proofs(self, objects: Sequence[int]) -> tuple[ObjectHistorySet, ...]:
        """Return all usable cached histories of the objects, and of other objects that their updates also changed.

        The latter may prove that those updates are established.
        """
        return self._evidence(self._related(objects), self._quorums.n)

    def _evidence(self, objects: Iterable[int], servers: int) -> tuple[ObjectHistorySet, ...]:
        """Return the cached histories of the objects from the ``servers`` least suspected servers.

        Evidence need not come from a quorum.  A proof that depends on a lying server's future timestamp is refused
        forever.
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
        """Build the request with the least evidence that has the same effect as with all evidence, or return None."""
        n = self._quorums.n
        client = self._identity.client
        session = self._identity.session if operation is None else operation.session
        with_all_evidence: Setup | None = None
        if kind is Kind.METHOD:  # A METHOD almost never needs evidence, so try without it first.
            request = Request(kind, client, session, operation, tuple(views), ())
            result = _try_setup(self._quorums, request)
            if result is not None:
                return Prepared(request, result)
        else:
            evidence = self._evidence(objects, n)
            with_all_evidence = _try_setup(
                self._quorums, Request(kind, client, session, operation, tuple(views), evidence)
            )
            if with_all_evidence is None:
                return None
        for evidence in self._growing_evidence(kind, objects):
            request = Request(kind, client, session, operation, tuple(views), evidence)
            result = _try_setup(self._quorums, request)
            if result is not None and (
                with_all_evidence is None or result.conditioned == with_all_evidence.conditioned
            ):
                return Prepared(request, result)
        return None

    def _growing_evidence(self, kind: Kind, objects: Sequence[int]) -> Iterator[tuple[ObjectHistorySet, ...]]:
        """Yield ever more evidence: none, then that of a quorum, of one more server, and so on."""
        n = self._quorums.n
        yield ()
        for servers in range(self._quorums.q, n + 1):
            yield self._evidence(objects, servers)
        if kind is Kind.METHOD:
            yield self.proofs(objects)

    def _related(self, objects: Sequence[int]) -> list[int]:
        """Return the objects, plus as many *siblings* as fit into a request as evidence.

        Siblings are the other objects that the newest records also updated.  Those of records that only lying servers
        may hold come last, or they could crowd out the others.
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
    """Return the index of the repair plan to try.  Plans rotate, since any one may rest on a forged history."""
    return steps // _STEPS_PER_PLAN % plans


def _may_repair_inline(steps: int) -> bool:
    """Return whether this step may be an inline repair.

    A plan's last step is always a barrier, since a server that falsely claims a record can foil every inline repair.
    """
    return steps % _STEPS_PER_PLAN != _STEPS_PER_PLAN - 1


def _of_wanted_objects(unready: list[tuple[int, int]], wanted: Sequence[int]) -> list[tuple[int, int]]:
    """Return the entries of ``unready`` that are for wanted objects.

    Repairing the other objects too would follow overlapping multi-object updates from one to the next without bound.
    """
    return [(index, obj) for index, obj in unready if obj in wanted]


def _needs_siblings(incomplete: list[Candidate], barriers: list[_Barrier], cuts_chain: bool) -> bool:
    """Return whether to first read the objects of the ``incomplete`` updates that have not been read yet.

    They are not needed if too many objects are linked to read them all (``cuts_chain``) and a barrier is possible
    without them.
    """
    return bool(incomplete) and not (cuts_chain and barriers)


def _by_version(candidate: Candidate) -> LogicalTimestamp:
    return candidate.src  # Order by version: a lying server can give a COPY of it a later timestamp at any time.


def _try_setup(quorums: QuorumSystem, request: Request) -> Setup | None:
    """Return the result that replicas will compute for a request, or None if they would refuse it."""
    try:
        return setup(quorums, request)
    except RequestRefused:
        return None


class _ClassifiedViews:
    """The histories of several objects as seen by several quorums (*views*), with the step that each calls for."""

    def __init__(self, quorums: QuorumSystem, views: list[dict[int, ObjectHistorySet]], proof: Proof) -> None:
        self.views = views
        self.proof = proof
        self.classes: list[dict[int, Classification]] = [
            {obj: classify(quorums, view, proof) for obj, view in by_object.items()} for by_object in views
        ]
        objects = views[0].keys() if views else ()
        self._ready = {o: any(c[o].kind is Kind.METHOD for c in self.classes) for o in objects}

    def unready(self, index: int) -> list[int]:
        """Return the objects that need repair in every quorum's histories, newest version in quorum ``index`` first."""
        classes = self.classes[index]
        return sorted((o for o in classes if not self._ready[o]), key=lambda o: classes[o].obj_cand.src, reverse=True)

    def is_furthest(self, index: int, obj: int) -> bool:
        """Return whether quorum ``index`` has already accepted a barrier on the object, or no quorum has.

        Quorums with a barrier are preferred, since lying servers can keep showing later barriers in the others.
        """
        return self.classes[index][obj].kind is Kind.COPY or all(c[obj].kind is not Kind.COPY for c in self.classes)

    def repaired_together(self, obj: int, source: Candidate) -> tuple[int, ...]:
        """Return the objects to repair together: all that ``source`` updates, or only ``obj`` if it is established."""
        if len(source.whole) > 1 and not self.proof.of_version(source):
            return source.whole
        return (obj,)

    def is_candidate_of_all(self, index: int, group: tuple[int, ...], source: Candidate) -> bool:
        """Return whether quorum ``index`` would keep the version of ``source`` on all objects of a group.

        If not, their repair must wait.
        """
        return all(self.classes[index][obj].obj_cand.segment == source.segment for obj in group)

    def is_latest_of_all(self, index: int, group: tuple[int, ...], source: Candidate) -> bool:
        """Return whether quorum ``index`` has no record after ``source`` on any object, so it can still complete."""
        return all(self.classes[index][obj].latest == source.lt for obj in group)

    def _copy_view(self, obj: int, source: Candidate) -> int | None:
        """Return the index of the first quorum that calls for a COPY of ``source`` on an object, or None."""
        for index, classes in enumerate(self.classes):
            if classes[obj].kind is Kind.COPY and classes[obj].obj_cand.segment == source.segment:
                return index
        return None

    def copies(self, group: tuple[int, ...], source: Candidate) -> dict[int, int] | None:
        """Map each object of a group to a quorum whose histories allow a COPY of ``source``, or return None."""
        found = {obj: self._copy_view(obj, source) for obj in group}
        views = {obj: index for obj, index in found.items() if index is not None}
        return views if len(views) == len(group) else None

    def latest(self, index: int, objects: tuple[int, ...]) -> LogicalTimestamp:
        """Return quorum ``index``'s latest timestamp on any of the objects.  A barrier built on it is later still."""
        return max(self.classes[index][obj].latest for obj in objects)

    def latest_view(self, indexes: list[int], objects: tuple[int, ...]) -> int:
        """Return the index of the quorum with the latest record, since a server that is ahead refuses a barrier."""
        return max([(self.latest(index, objects), index) for index in indexes])[1]

    def needs_barrier(self, obj: int, source: Candidate) -> bool:
        """Return whether an object is neither ready for a METHOD nor already under a barrier for ``source``."""
        return not self._ready[obj] and self._copy_view(obj, source) is None


def _holders(record: Candidate, held: dict[int, dict[int, ReplicaHistory]]) -> int:
    """Return the bitmap of the servers whose cached history contains a record."""
    mask = 0
    for histories in held.values():
        for server, history in histories.items():
            if record in history:
                mask |= 1 << server
    return mask
