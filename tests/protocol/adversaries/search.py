"""Random schedules against the rules of replicas, without network, storage and MACs: thousands of steps a second.

Lying clients show any history that a server ever had, and liars show anything.  What they get out of that is a METHOD
on whatever was ever proven, a barrier at any time, and a COPY of what some choice of views calls for; each goes to whom
they like, and again later.  The search goes on from whatever has led to histories of a new kind.
"""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, Final, NamedTuple

from qunfs.protocol.model.classify import Request, RequestRefused, Setup, classify, proven, setup
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    Candidate,
    Kind,
    LogicalTimestamp,
    ObjectHistorySet,
    ReplicaHistory,
    barrier,
)
from qunfs.protocol.model.quorum import ThresholdQuorums, mask_of, threshold
from qunfs.protocol.replica.acceptance import accept, is_current
from tests.support.records import view_of

SIZES: Final = ((1, 1), (1, 2), (1, 3), (2, 2), (0, 2), (2, 3))
"""Malevolent and faulty servers."""
LONGEST: Final = 30
"""Steps of a schedule."""
Step = tuple[Request, tuple[int, ...]]
"""A request and the servers that accept it."""


class Lost(AssertionError):
    """An established version is lost, or would be if more servers were like one that there is."""


class Found(NamedTuple):
    """A schedule that loses something."""

    quorums: ThresholdQuorums
    steps: list[Step]
    why: Lost


class Server:
    """The histories of a correct server, as :func:`accept` wants them."""

    def __init__(self) -> None:
        self.histories: dict[int, ReplicaHistory] = {}
        self.changed: set[int] = set()

    def history(self, obj: int) -> ReplicaHistory:
        return self.histories.get(obj, ZERO_HISTORY)

    def set_history(self, obj: int, history: ReplicaHistory) -> None:
        self.histories[obj] = history
        self.changed.add(obj)


class SearchState:
    """The correct servers, all histories that they ever had, and what is established."""

    def __init__(self, quorums: ThresholdQuorums, chance: Random) -> None:
        self.quorums = quorums
        self.chance = chance
        self.liars = range(quorums.n - quorums.b, quorums.n)
        self.servers = [Server() for _ in range(quorums.n - quorums.b)]
        self.began: dict[LogicalTimestamp, Candidate] = {ZERO.lt: ZERO}
        self.shown: dict[tuple[int, Candidate], dict[int, tuple[ReplicaHistory, ...]]] = {}
        """By object and latest record, who had which histories."""
        self.holders: dict[tuple[int, Candidate], dict[int, ReplicaHistory]] = {}
        """By object and record, who ever had it; if as the base, then so."""
        self.acceptors: dict[Candidate, int] = {}
        self.accepted: dict[int, tuple[Candidate, ...]] = {}
        self.established: dict[int, tuple[Candidate, ...]] = {}

    def copied(self) -> SearchState:
        other = SearchState(self.quorums, self.chance)
        for name in ("began", "shown", "holders", "acceptors", "accepted", "established"):
            setattr(other, name, dict(getattr(self, name)))
        for ours, theirs in zip(self.servers, other.servers, strict=True):
            theirs.histories = dict(ours.histories)
        return other

    def is_quorum(self, servers: Iterable[int]) -> bool:
        """Whether these make one together with the liars."""
        return self.quorums.contains_quorum(mask_of([*servers, *self.liars]))

    def willing(self, record: Candidate) -> list[int]:
        """The servers that accept a record now."""
        found = []
        for number, server in enumerate(self.servers):
            own = [server.history(obj) for obj in record.objects]
            if is_current(record, own) and not any(record in history for history in own):
                found.append(number)
        return found

    def play(self, made: Setup, to: Iterable[int]) -> None:
        """Have servers accept a record.  Raises Lost."""
        record = made.candidate
        self.began.setdefault(record.lt, record)
        for number in to:
            server = self.servers[number]
            accept(server, [server.history(obj) for obj in record.objects], record, made.follows, (), b"")
            if record not in self.acceptors:
                for obj in record.objects:
                    self.accepted[obj] = (*self.accepted.get(obj, ()), record)
                    self._check_followed(obj, self.established.get(obj, ()), [record])
            self.acceptors[record] = self.acceptors.get(record, 0) | 1 << number
            changed = server.changed
            server.changed = set()
            for obj in changed:
                self._note(number, obj, server.histories[obj])
        is_new = record.kind is not Kind.BARRIER and record not in self.established.get(record.objects[0], ())
        if is_new and self.quorums.contains_quorum(self.acceptors.get(record, 0) | mask_of(self.liars)):
            self._establish(record)

    def _note(self, number: int, obj: int, history: ReplicaHistory) -> None:
        shown = self.shown.get((obj, history.latest), {})
        if history not in shown.get(number, ()):
            self.shown[obj, history.latest] = {**shown, number: (*shown.get(number, ()), history)}
            for record in history.records:
                held = self.holders.get((obj, record), {})
                if number not in held or record is history.base:
                    self.holders[obj, record] = {**held, number: history}
        self._check_shown(number, obj, history)

    def _establish(self, record: Candidate) -> None:
        for obj in record.objects:
            self.established[obj] = (*self.established.get(obj, ()), record)
            self._check_followed(obj, [record], self.accepted[obj])
            for (other, latest), shown in self.shown.items():
                if other == obj and latest.lt > record.lt:
                    for number, histories in shown.items():
                        for history in histories:
                            self._check_shown(number, obj, history)

    def builds_on(self, obj: int, version: LogicalTimestamp, older: LogicalTimestamp) -> bool:
        """Whether a version is another one or descends from it."""
        while version > older:
            version = self.began[version].conditioned_on(obj)
        return version == older

    def _check_followed(self, obj: int, established: Iterable[Candidate], accepted: Iterable[Candidate]) -> None:
        """What follows something later than an established record builds on that; so there is one line of them."""
        for record in established:
            for later in accepted:
                is_later = later.kind is not Kind.BARRIER and later.current(obj) >= record.lt
                if is_later and not self.builds_on(obj, later.src, record.src):
                    raise Lost(f"{later} of {later.src} follows the established {record} of {record.src} on {obj}")

    def _check_shown(self, number: int, obj: int, history: ReplicaHistory) -> None:
        """A view of a barrier calls for what is established, if all who have accepted that show what some do.

        The others show nothing, or something that they alone have.
        """
        under = history.latest
        earlier = [record for record in self.established.get(obj, ()) if record.lt < under.lt]
        if under.kind is not Kind.BARRIER or not earlier:
            return
        newest = max([record.src for record in earlier])
        acceptors = 0
        for record in earlier:
            acceptors |= self.acceptors[record] if record.src == newest else 0
        if not acceptors >> number & 1:
            return
        shown = [each for at, had in self.shown[obj, under].items() if acceptors >> at & 1 for each in had]
        aside = [record for record in self.accepted[obj] if record.kind is not Kind.BARRIER and record.lt < under.lt]
        aside = [record for record in aside if not self.builds_on(obj, record.src, newest)]
        for _ in range(2):
            lost = self.chance.choice([None, *aside])
            others = ReplicaHistory((ZERO, under) if lost is None else (ZERO, lost, under))
            count = self.chance.randrange(1, self.quorums.r + 1)
            second = self.chance.choice(shown)
            view = [history] * count + [second] * (self.quorums.r - count)
            view += [others] * (self.quorums.q - self.quorums.r)
            histories = ObjectHistorySet.of(obj, dict(enumerate(view)), (1 << self.quorums.q) - 1)
            source = classify(self.quorums, histories, proven(self.quorums, [histories])).obj_cand
            if not self.builds_on(obj, source.src, newest):
                raise Lost(f"{history} and {second} on {obj} call for {source.src}, though {newest} is established")

    # ---- what is new

    def kinds(self) -> set[Any]:
        """What kinds of histories there are, and how many; and which a server has together."""
        counts: dict[tuple[int, ...], int] = {}
        found: set[Any] = set()
        known: dict[tuple[int, Candidate], int] = {}
        for server in self.servers:
            joint = []
            for obj, history in server.histories.items():
                for record in history.records:
                    if (obj, record) not in known:
                        known[obj, record] = self._kind(obj, record)
                joint.append(tuple([known[obj, record] for record in history.records]))
                counts[joint[-1]] = counts.get(joint[-1], 0) + 1
            found.add(tuple(sorted(joint)))
        return found | {(kind, min(count, 3)) for kind, count in counts.items()}

    def _kind(self, obj: int, record: Candidate) -> int:
        established = self.established.get(obj, ())
        newest = max([each.src for each in established], default=ZERO.lt)
        if record.kind is Kind.BARRIER:
            return 64 + any(each.src == newest and each.lt < record.lt for each in established)
        code = 4 * (len(record.whole) > 1) + 8 * any(each.src == record.src for each in established)
        if record.src >= newest:
            return code + (2 if self.builds_on(obj, record.src, newest) else 1) + 16 * (record.src == newest)
        return code + 32 * any(each.src == newest and each.lt < record.lt for each in established)


class Adversary:
    """Clients and servers that lie together."""

    def __init__(self, world: SearchState, objects: Sequence[int], steps: Sequence[Step] = ()) -> None:
        self.world = world
        self.objects = objects
        self.steps = list(steps)
        self.quorums = world.quorums
        self.chance = world.chance

    def copied(self) -> Adversary:
        return Adversary(self.world.copied(), self.objects, self.steps)

    def step(self) -> bool:
        """Make a request up, or take an old one, and send it to some; whether one accepts it.  Raises Lost."""
        make = self.chance.choices((self._method, self._barrier, self._copy, self._old), (4, 3, 8, 2))[0]
        request = make()
        if request is None:
            return False
        try:
            made = setup(self.quorums, request)
        except RequestRefused:
            return False
        to = self._some_of(self.world.willing(made.candidate), made.candidate)
        if to:
            self.steps.append((request, to))
            self.world.play(made, to)
        return len(to) > 0

    def _some_of(self, willing: list[int], record: Candidate) -> tuple[int, ...]:
        self.chance.shuffle(willing)
        if self.chance.random() < 0.4:  # those that are behind
            willing.sort(key=lambda number: self.world.servers[number].history(record.objects[0]).latest.lt)
        enough = self.quorums.q - self.quorums.b
        if self.chance.random() < (0.85 if record.kind is Kind.BARRIER else 0.45):
            return tuple(willing[: self.chance.choice((enough, enough, self.quorums.n))])
        return tuple(willing[: self.chance.choice((1, 1, 2, self.quorums.r - self.quorums.b, enough - 1))])

    def _request(
        self, kind: Kind, views: Sequence[ObjectHistorySet | None], evidence: Iterable[ObjectHistorySet] = ()
    ) -> Request | None:
        shown = tuple([view for view in views if view is not None])
        if len(shown) < len(views):
            return None
        unique = self.chance.randbytes(8)
        return Request(kind, self.chance.randrange(1, 9), b"", None, shown, tuple(evidence), received=unique)

    def _old(self) -> Request | None:
        return self.chance.choice(self.steps[-12:])[0] if self.steps else None

    def _current(self, obj: int) -> list[Candidate]:
        """The records that somebody may still accept something on, oldest first."""
        lowest = min([server.history(obj).latest.lt for server in self.world.servers])
        records = [ZERO, *self.world.accepted.get(obj, ())]
        return sorted([record for record in records if record.lt >= lowest], key=lambda record: record.lt)

    def _one_of(self, records: Sequence[Candidate]) -> Candidate:
        """The latest rather than others."""
        return records[-1] if self.chance.random() < 0.5 else self.chance.choice(records)

    def _beside_nothing(self, obj: int, latest: Candidate) -> ObjectHistorySet | None:
        """A view in which one server has a record and the others are as they were at first."""
        view = dict.fromkeys(range(self.quorums.q), ZERO_HISTORY)
        if latest is not ZERO:
            server = self.quorums.n - 1
            history = ReplicaHistory((ZERO, latest))
            if not self.world.liars:
                if (obj, latest) not in self.world.shown:
                    return None
                server, (history, *_) = self.chance.choice(list(self.world.shown[obj, latest].items()))
            view.pop(0 if server else 1)
            view[server] = history
        return view_of(obj, view)

    def _evidence(self, record: Candidate) -> ObjectHistorySet:
        """All that speaks for a record, or for its version."""
        same = [r for obj in record.whole for r in self.world.accepted.get(obj, ()) if r.segment == record.segment]
        places = [(obj, each) for each in [record, *same] for obj in each.objects]
        obj, best = max(places, key=lambda place: len(self.world.holders.get(place, ())))
        had = self.world.holders.get((obj, best), {}) | dict.fromkeys(self.world.liars, ReplicaHistory((best,)))
        return view_of(obj, had)

    def _method(self) -> Request | None:
        views = []
        evidence = []
        for obj in sorted(self.chance.sample(self.objects, self.chance.randrange(1, 1 + min(3, len(self.objects))))):
            records = [record for record in self._current(obj) if record.kind is not Kind.BARRIER]
            if self.chance.random() < 0.8:
                records = [r for r in records if r is ZERO or any(self._is_proven(each, r) for each in r.objects)]
            if not records:
                return None
            record = self._one_of(records)
            if record is not ZERO:
                evidence.append(self._evidence(record))
            views.append(self._beside_nothing(obj, record))
        return self._request(Kind.METHOD, views, evidence)

    def _is_proven(self, obj: int, record: Candidate) -> bool:
        return self.world.is_quorum(self.world.holders.get((obj, record), ()))

    def _barrier(self) -> Request | None:
        recent = [record for obj in self.objects for record in self.world.accepted.get(obj, ())[-3:]]
        objects = self.chance.choice(recent).whole if recent else (self.chance.choice(self.objects),)
        if self.chance.random() < 0.3:
            objects = (self.chance.choice(objects),)
        views = []
        for obj in objects:
            after = self._one_of(self._current(obj))
            if self.world.liars:
                time = max(1, after.lt.time + self.chance.choice((-1, 0, 0, 1, 2, 9)))
                after = barrier(LogicalTimestamp(time, 1, 99, bytes(32)), (obj,), (ZERO.lt,))
            views.append(self._beside_nothing(obj, after))
        return self._request(Kind.BARRIER, views)

    def _copy(self) -> Request | None:
        obj = self.chance.choice(self.objects)
        sources = [record for record in self.world.accepted.get(obj, ()) if record.kind is not Kind.BARRIER]
        source = self.chance.choice([ZERO, *sources])
        established = any(record.src == source.src for record in self.world.established.get(obj, ()))
        alone = source is ZERO or self.chance.random() < (0.6 if established else 0.1)
        views = [self._under(each, source) for each in ((obj,) if alone else source.whole)]
        return self._request(Kind.COPY, views, [] if source is ZERO else [self._evidence(source)])

    def _under(self, obj: int, source: Candidate) -> ObjectHistorySet | None:
        """A view of a barrier that calls for a source, if there is one: what is later is left out."""
        barriers = [record for record in self._current(obj) if record.kind is Kind.BARRIER and record.lt > source.lt]
        barriers = [record for record in barriers if self.world.is_quorum(self.world.shown.get((obj, record), ()))]
        if not barriers:
            return None
        under = self._one_of(barriers)

        def against(history: ReplicaHistory) -> tuple[int, bool]:
            later = [record for record in history.records if record.src > source.src and record is not under]
            return len(later), not history.holds(source.src) and source.src not in [r.bottom(obj) for r in later]

        best = {server: min(had, key=against) for server, had in self.world.shown[obj, under].items()}
        order = sorted(best, key=lambda server: (against(best[server]), self.chance.random()))
        view = {server: best[server] for server in order[: self.quorums.q - self.quorums.b]}
        lie = ReplicaHistory((ZERO, under) if source is ZERO else (ZERO, source, under))
        view |= dict.fromkeys(self.world.liars, lie)
        if self.chance.random() < 0.1:
            view |= dict.fromkeys(self.chance.sample(sorted(view), 2), ZERO_HISTORY)
        return view_of(obj, view)


def search(
    seed: int, tries: int = 300, sizes: Sequence[tuple[int, int]] = SIZES, objects: Sequence[int] = (1, 2, 2, 3, 4)
) -> Found | None:
    """Try to lose something that is established; ``objects`` are the numbers of objects that there may be."""
    chance = Random(seed)
    quorums = threshold(*chance.choice(sizes))
    begun = [Adversary(SearchState(quorums, chance), range(1, 1 + chance.choice(objects)))]
    known: set[Any] = set()
    for _ in range(tries):
        adversary = begun[max(chance.randrange(len(begun)), chance.randrange(len(begun)))].copied()
        for _ in range(chance.randrange(1, 12)):
            try:
                if not adversary.step():
                    continue
            except Lost as why:
                return Found(quorums, adversary.steps, why)
            kinds = adversary.world.kinds()
            if not kinds <= known and len(adversary.steps) < LONGEST:
                known |= kinds
                begun.append(adversary.copied())
    return None


def replay(quorums: ThresholdQuorums, steps: Iterable[Step]) -> Lost | None:
    """What is lost when these steps are taken, without those that show what nobody had."""
    world = SearchState(quorums, Random(1))
    try:
        for request, to in steps:
            if all(_is_authentic(world, histories) for histories in (*request.views, *request.evidence)):
                made = setup(quorums, request)
                willing = world.willing(made.candidate)
                world.play(made, [server for server in to if server in willing])
    except Lost as why:
        return why
    return None


def _is_authentic(world: SearchState, histories: ObjectHistorySet) -> bool:
    return all(
        history in world.shown.get((histories.obj, history.latest), {}).get(server, (ZERO_HISTORY,))
        for history, mask in histories.groups
        for server in range(len(world.servers))
        if mask >> server & 1
    )


def shrunk(found: Found) -> list[Step]:
    """The steps and servers without which nothing is lost."""
    steps = found.steps
    for at in reversed(range(len(steps))):
        request, to = steps[at]
        for fewer in ((), *[tuple([server for server in to if server != left]) for left in to]):
            shorter = [*steps[:at], (request, fewer), *steps[at + 1 :]]
            if replay(found.quorums, shorter) is not None:
                steps = shorter
                break
    return [step for step in steps if step[1]]
