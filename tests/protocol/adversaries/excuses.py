"""Framers with excuses, in more kinds of worlds.

Usage: ``python -m tests.protocol.adversaries.excuses --seconds 60``

An excuse is a reply that a correct server might give too, so that a client may fail to hold it against the liar.
"""

import argparse
import time
from itertools import count
from random import Random
from typing import Any, Final, Literal, NamedTuple, get_args

from qunfs.protocol.model.classify import setup
from qunfs.protocol.model.history import Candidate, Kind, ReplicaHistory
from qunfs.protocol.model.messages import (
    Adopt,
    Culled,
    Query,
    QueryItem,
    QueryReply,
    QueryResult,
    SignedHistory,
    Status,
    Update,
    UpdateReply,
)
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.alone_lies import Forger
from tests.protocol.adversaries.alone_world import LoneClientHarness, NotDone, bound
from tests.protocol.adversaries.framing import Framers, Strategy, UnevenWorld

SYSTEMS: Final[dict[str, QuorumSystem]] = {
    **{f"b{b}": threshold(b) for b in range(1, 9)},
    **{f"b{b}t{t}": threshold(b, t) for b, t in ((1, 2), (1, 3), (2, 3))},
    "6x6": recursive_threshold([(1, 1), (1, 1)]),
    "4x6": recursive_threshold([(0, 1), (1, 1)]),
}


class Excuses(NamedTuple):
    """What liars do beyond their strategy."""

    refusal: Literal["plain", "own MAC", "old complaint", "unshown", "answered", "denied", "turn", "bare", "fail"] = (
        "plain"
    )
    """What they say in place of a refusal.  "unshown": a complaint of a history that the request does not show."""
    macs: Literal["always", "never", "not in reads", "only in reads"] = "always"
    tops: Literal["copies", "later", "all", "not in reads"] = "copies"
    """Which of their acceptances show something later at once, if they top.  "later": only reads and refusals do."""
    splits: bool = False
    """Whether each liar tops, and withholds MACs, on every other object only: the views of objects then differ."""


class Case(NamedTuple):
    """One run."""

    strategy: Strategy
    excuses: Excuses
    system: str = "b1"
    seating: int = 0
    """The seed of which servers are faulty, and of what has been left unfinished where."""
    what: str = "update"
    objects: int = 1
    then_crash: bool = False
    """Whether in the end the liars turn honest and other servers crash."""
    is_tidy: bool = False
    """Whether nothing has been left unfinished, so that the client may need no repair."""


class _Excusers(Framers):
    def __init__(self, world: LoneClientHarness, obj: int, case: Case) -> None:
        super().__init__(world, obj, case.strategy)
        self._excuses = case.excuses
        self._is_read = False
        self._accused: dict[int, int] = {}

    def _reply(self, liar: int, message: Update | Adopt) -> UpdateReply | None:
        self._is_read = False
        reply = super()._reply(liar, message)
        how = self._excuses.refusal
        if reply is None or reply.status is Status.ACCEPTED or how == "plain":
            return reply
        if reply.culled and liar not in self._accused:
            self._accused[liar] = self._complaints[liar]
            return reply
        shown = message.request.views[0].mask if isinstance(message, Update) else 0
        unshown = next(s for s in (*self._victims, liar) if s == liar or not shown >> s & 1)
        issuer = {"own MAC": liar, "old complaint": self._accused.get(liar, self._victims[0]), "unshown": unshown}
        if how in issuer:
            return UpdateReply(Status.CULLED, culled=(Culled(self._obj, issuer[how], False),))
        histories = reply.histories or (self._signed(liar, self._history(liar)),)
        return {
            "fail": UpdateReply(Status.FAIL, histories=histories),
            "answered": UpdateReply(Status.ANSWERED, answer=b"x", histories=histories),
            "denied": UpdateReply(Status.ACCEPTED, histories=histories),
            "turn": UpdateReply(Status.BUSY, answer=b"900000"),
            "bare": UpdateReply(Status.FAIL),
        }[how]

    def _accepted(self, liar: int, record: Candidate) -> ReplicaHistory:
        like = self._held[-1]
        how = self._excuses.tops
        if record.kind is Kind.BARRIER and how == "all":
            return Forger.joined(like.base, like.head, self._top(liar, record.lt.time, like.head) or record)
        if record.kind is not Kind.BARRIER and how == "later":
            return Forger.joined(like.base, record, None)
        return super()._accepted(liar, record)

    def _result(self, liar: int, item: QueryItem) -> QueryResult:
        self._is_read = True
        return super()._result(liar, item)

    def _history(self, liar: int) -> ReplicaHistory:
        return self._held[-1] if self._is_read and self._excuses.tops == "not in reads" else super()._history(liar)

    def _spares(self, liar: int) -> bool:
        return self._excuses.splits and (self._world.liars.index(liar) + self._obj) % 2 == 0

    def _top(self, liar: int, time: int, head: Candidate) -> Candidate | None:
        return None if self._spares(liar) else super()._top(liar, time, head)

    def _signed(self, liar: int, history: ReplicaHistory) -> SignedHistory:
        withholds = self._excuses.macs in ("never", "not in reads" if self._is_read else "only in reads")
        if withholds and not self._spares(liar):
            return SignedHistory(history, b"")
        return super()._signed(liar, history)


class _OnEachObject:
    """Joins what the liars say about each object of a message."""

    def __init__(self, world: LoneClientHarness, objects: tuple[int, ...], case: Case) -> None:
        self._quorums = world.quorums
        self._liars = {obj: _Excusers(world, obj, case) for obj in objects}

    def __call__(self, server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        if origin.is_server:
            return []
        number, message = parse_to_server_untrusted(payload, origin.principal)
        replies: list[Any] = [self._liars[obj].says(server, number, message) for obj in self._objects(message)]
        if not replies or None in replies:
            return []
        if isinstance(message, Query):
            results = [reply.results[0] for reply in replies]
            versions, shown = (sum((result[field] for result in results), ()) for field in (1, 3))
            return [(0.0, QueryReply((QueryResult(results[0].code, versions, b"", shown),)).pack(number))]
        shown = sum((reply.histories for reply in replies), ())
        return [(0.0, replies[0]._replace(histories=shown if len(shown) == len(replies) else ()).pack(number))]

    def _objects(self, message: object) -> tuple[int, ...]:
        if isinstance(message, Update):
            return setup(self._quorums, message.request).candidate.objects
        if isinstance(message, Adopt):
            return message.record.objects
        return message.items[0].objects if isinstance(message, Query) else ()


def _leave_unfinished(world: LoneClientHarness, objects: tuple[int, ...], chance: Random, is_tidy: bool) -> None:
    """A version everywhere, a METHOD at some correct servers, and perhaps barriers at some."""
    for step, kind in enumerate([Kind.METHOD] * 2 + [Kind.BARRIER] * chance.randrange(3)):
        quorum = world.quorums.to_ask(0, world.live, world.quorums.q)
        request = world.request(kind, [world.view(obj, quorum) for obj in objects])
        some = chance.sample(world.live, chance.choice([1, len(world.live) // 2, len(world.live) - 1]))
        if request is not None:
            world.leave(request, some if step else world.live)
        if is_tidy:
            return


def staged(case: Case) -> tuple[LoneClientHarness, tuple[int, ...]]:
    """The world before the client comes, and its objects."""
    quorums = SYSTEMS[case.system]
    chance = Random(case.seating)
    faulty = chance.sample(range(quorums.n), quorums.t)
    world = UnevenWorld(quorums, faulty[: quorums.b], case.strategy.fast, faulty[quorums.b :])
    objects = tuple(range(100 * quorums.n, 100 * quorums.n + case.objects))
    _leave_unfinished(world, objects, chance, case.is_tidy)
    world.liar_says = _OnEachObject(world, objects, case)
    return world, objects


def play(case: Case) -> int:
    """The round trips of the longest of a few operations.  Raises NotDone beyond the bound."""
    world, objects = staged(case)
    most = bound(world.quorums, objects)
    trips = [world.run(what, objects, most)[0] for what in (case.what, "update", case.what)]
    if case.then_crash:
        world.liar_says = None
        world.down = frozenset(Random(case.seating).sample(world.live, world.quorums.t))
        trips += [world.run(what, objects, most)[0] for what in (case.what, "update")]
    return max(trips)


def _any_of(fields: type, chance: Random) -> list[Any]:
    plain = {int: (0, 0, 1, 2), bool: (False, True)}
    return [chance.choice(plain.get(kind) or get_args(kind)) for kind in fields.__annotations__.values()]


def sample(seed: int, systems: list[str]) -> Case:
    """Any case."""
    chance = Random(seed)
    strategy = Strategy(*_any_of(Strategy, chance))
    excuses = Excuses(*_any_of(Excuses, chance))
    if chance.random() < 0.5:
        excuses = excuses._replace(macs="always")
    what = chance.choice(["update", "fetch"])
    objects = chance.choice([1, 1, 1, 2])
    return Case(strategy, excuses, chance.choice(systems), seed, what, objects, chance.random() < 0.3, seed % 3 == 0)


def main() -> None:
    """Print the cases that go beyond the bound."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=["b1", "b2", "b3", "b1t2", "b2t3"])
    asked = parser.parse_args()
    until = time.monotonic() + asked.seconds
    for seed in count(asked.first):
        if time.monotonic() > until:
            print(f"{seed - asked.first} cases")
            return
        case = sample(seed, asked.systems)
        try:
            play(case)
        except NotDone as error:
            print(tuple(case.strategy), tuple(case.excuses), case[2:], error, flush=True)


if __name__ == "__main__":
    main()
