"""Liars that frame correct servers before a client that is alone.

Usage: ``python -m tests.protocol.adversaries.framing -b 1 2 3``

A liar has two ways into a dispute with a correct server: to spoil the MAC that is meant for it, and to complain of its
MAC.  These liars get into disputes and then keep the client busy with rounds that tell it little.  They go by the
messages and by what correct servers hold, and know nothing of how the client makes up its mind.
"""

import argparse
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final, Literal, NamedTuple

from qunfs.protocol.model.authenticator import MAC_BYTES, column
from qunfs.protocol.model.classify import setup
from qunfs.protocol.model.history import DIGEST_BYTES, Candidate, Kind, LogicalTimestamp, ReplicaHistory, barrier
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
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.model.quorum import QuorumSystem, servers_of, threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.alone_lies import Forger
from tests.protocol.adversaries.alone_world import LATENCY_S, LoneClientHarness, NotDone, bound

SEATS: Final = ("first", "spread", "last")
"""Where the liars are among the servers, in the order that the object prefers."""


class Strategy(NamedTuple):
    """What all liars have agreed on."""

    spoils: Literal["none", "slowest", "b slowest", "own", "one new", "each new"] = "slowest"
    """Whose MACs are bad.  "own": each liar has its victim; "new": one that has not had to complain of it yet."""
    complains: Literal["never", "one new", "each new", "same", "of liars"] = "never"
    """In rounds that they do not accept."""
    accepts: Literal["nothing", "barriers", "repairs", "all but one"] = "barriers"
    """What they say they accept, and do not keep.  "all but one": repairs, but for the liar whose turn it is."""
    shows: Literal["top", "top each", "one tops", "latest", "earliest", "nothing"] = "top"
    """When they are read or refuse: a barrier above all, or what a correct server holds."""
    refuses: Literal["fail", "silent", "silent in turn", "busy"] = "fail"
    opening: int = 0
    """For so many updates per liar they accept nothing, and after that spoil no MAC; 0: they never change."""
    fast: bool = False
    """Whether liars reply first and their victims last; or else the victims first."""


STRATEGIES: Final = {
    # no dispute at all
    "take_back_repairs": Strategy("none", "never", "repairs", "top", fast=True),
    "take_back_barriers": Strategy("none", "never", "barriers", "top each", fast=True),
    # disputes from both sides, then barriers that a quorum accepts
    "both_sides": Strategy("own", "each new", "barriers", "top", "busy", fast=True),
    "both_sides_same_complaint": Strategy("own", "same", "barriers", "top each", "busy", fast=True),
    "frame_then_top": Strategy("own", "each new", "barriers", "top", opening=2),
    "frame_without_topping": Strategy("b slowest", "each new", "barriers", "latest"),
    # the victims complain when a quorum has accepted already
    "complaints_come_late": Strategy("b slowest", "never", "repairs", "top each", "busy", fast=True),
    "own_victims": Strategy("own", "never", "repairs", "top", "busy"),
    # as little news in a round as can be
    "one_mac_at_a_time": Strategy("one new", "never", "repairs", "top", "busy"),
    "one_complaint_at_a_time": Strategy("own", "one new", "all but one", "one tops", fast=True),
    "one_of_each": Strategy("one new", "one new", "repairs", "top each", "busy"),
    "ever_new_disputes": Strategy("each new", "each new", "repairs", "top each"),
    "liars_accuse_liars": Strategy("slowest", "of liars", "barriers", "one tops"),
    # never the same liar twice
    "top_in_turn": Strategy("slowest", "never", "all but one", "one tops"),
    "silent_in_turn": Strategy("slowest", "never", "all but one", "one tops", "silent in turn", fast=True),
    "one_speaks": Strategy("own", "one new", "barriers", "top", "silent"),
    "silent_when_read": Strategy("own", "one new", "repairs", "nothing", "silent", fast=True),
    "fall_behind": Strategy("slowest", "same", "barriers", "earliest", "silent in turn"),
}


class UnevenWorld(LoneClientHarness):
    """Some servers are nearer to the client than others, by far less than it waits for anybody."""

    def __init__(self, quorums: QuorumSystem, liars: Sequence[int], fast: bool, silent: Sequence[int] = ()) -> None:
        super().__init__(quorums, liars, silent)
        order = [*self.liars, *self.correct]
        self._nearest = order if fast else order[::-1]

    def carry(self, server: int, origin: Origin, payload: bytes, delay: float = LATENCY_S) -> None:
        super().carry(server, origin, payload, delay * (1 + self._nearest.index(server) / self.quorums.n / 10))


class Framers:
    """The replies of all liars about one object, settled when the first of them hears of a round."""

    def __init__(self, world: LoneClientHarness, obj: int, strategy: Strategy) -> None:
        self._world = world
        self._obj = obj
        self._strategy = strategy
        self._victims = world.live[::-1]
        self._round = -1
        self._updates = 0
        self._held: list[ReplicaHistory] = []
        self._complaints: dict[int, int] = {}
        """Of this round: by liar, of whom."""
        self._spoilt: dict[int, Sequence[int]] = {}
        """By liar, for whom the MACs that it has issued last are bad."""
        self._spent: set[tuple[int, int]] = set()
        """Issuers and reporters that the client may have heard of."""
        self._in_view: list[int] = list(world.liars)

    def __call__(self, server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        if origin.is_server:
            return []
        number, message = parse_to_server_untrusted(payload, origin.principal)
        reply = self.says(server, number, message)
        return [] if reply is None else [(0.0, reply.pack(number))]

    def says(self, server: int, number: int, message: object) -> QueryReply | UpdateReply | None:
        """A liar's reply to a message of the client, if any."""
        if number != self._round:
            self._round = number
            self._held = sorted([self._world.history(s, self._obj) for s in self._victims], key=lambda h: h.latest.lt)
            self._complaints = {}
            if isinstance(message, Update):
                self._confer(message)
        reply: QueryReply | UpdateReply | None = None
        if isinstance(message, Update | Adopt):
            reply = self._reply(server, message)
        elif isinstance(message, Query) and self._strategy.shows != "nothing":
            reply = QueryReply(tuple(self._result(server, item) for item in message.items))
        return reply

    def _confer(self, update: Update) -> None:
        """Note which bad MACs a request gives away, and choose who complains of whom."""
        self._updates += 1
        liars = self._world.liars
        how = self._strategy.complains
        shown = list(servers_of(update.request.views[0].mask))
        self._in_view = [s for s in shown if s in liars] or list(liars)
        self._spent |= {(s, victim) for s in shown for victim in self._spoilt.get(s, ())}
        targets = [s for s in shown if (s in liars) == (how == "of liars")]
        for liar in sorted(liars, key=lambda s: sum(s in pair for pair in self._spent)):
            left = [s for s in targets if s != liar and (how == "same" or (s, liar) not in self._spent)]
            if left and how != "never" and not self._accepts(liar, update.request.kind):
                self._complaints[liar] = left[0]
                self._spent.add((left[0], liar))
                if how in ("one new", "of liars"):
                    return

    def _has_turn(self, liar: int) -> bool:
        return liar == self._in_view[self._updates % len(self._in_view)]

    def _is_opening(self) -> bool:
        return self._updates <= self._strategy.opening * len(self._world.liars)

    def _accepts(self, liar: int, kind: Kind) -> bool:
        how = self._strategy.accepts
        if how == "nothing" or kind is Kind.METHOD or self._is_opening():
            return False
        return kind is Kind.BARRIER if how == "barriers" else how == "repairs" or not self._has_turn(liar)

    def _reply(self, liar: int, message: Update | Adopt) -> UpdateReply | None:
        how = self._strategy.refuses
        if liar in self._complaints:
            return UpdateReply(Status.CULLED, culled=(Culled(self._obj, self._complaints[liar], False),))
        record = message.record if isinstance(message, Adopt) else setup(self._world.quorums, message.request).candidate
        if self._accepts(liar, record.kind):
            return UpdateReply(Status.ACCEPTED, histories=(self._signed(liar, self._accepted(liar, record)),))
        if how == "silent" or (how == "silent in turn" and self._has_turn(liar)):
            return None
        if how == "busy":
            return UpdateReply(Status.BUSY)
        return UpdateReply(Status.FAIL, histories=(self._signed(liar, self._history(liar)),))

    def _accepted(self, liar: int, record: Candidate) -> ReplicaHistory:
        """A history that has the record; a COPY is topped at once by those that top."""
        like = self._held[-1]
        if record.kind is Kind.BARRIER:
            return Forger.joined(like.base, like.head, record)
        return Forger.joined(like.base, record, self._top(liar, record.lt.time, record))

    def _result(self, liar: int, item: QueryItem) -> QueryResult:
        history = self._history(liar)
        shown = self._signed(liar, history) if item.want_auth else SignedHistory(history, b"")
        return QueryResult(Code.NO_VERSION if item.operation else Code.OK, (history.head.src,), b"", (shown,))

    def _history(self, liar: int) -> ReplicaHistory:
        like = self._held[0 if self._strategy.shows == "earliest" else -1]
        top = self._top(liar, like.latest.lt.time, like.head)
        return like if top is None else Forger.joined(like.base, like.head, top)

    def _top(self, liar: int, time: int, head: Candidate) -> Candidate | None:
        how = self._strategy.shows
        if how not in ("top", "top each") and not (how == "one tops" and self._has_turn(liar)):
            return None
        digest = bytes([liar if how == "top each" else 0]) * DIGEST_BYTES
        return barrier(LogicalTimestamp(time + 1, 1, 1, digest), (self._obj,), (head.src,))

    def _signed(self, liar: int, history: ReplicaHistory) -> SignedHistory:
        bad = self._spoilt[liar] = self._to_spoil(liar)
        vector = self._world.authenticators[liar].tags(self._obj, history).vector
        macs = [bytes(MAC_BYTES) if s in bad else column(vector, s) for s in range(self._world.quorums.n)]
        return SignedHistory(history, b"".join(macs))

    def _to_spoil(self, liar: int) -> Sequence[int]:
        how = self._strategy.spoils
        liars = self._world.liars
        if how == "none" or (self._strategy.opening and not self._is_opening()):
            return ()
        if how in ("slowest", "b slowest"):
            return self._victims[: 1 if how == "slowest" else len(liars)]
        if how == "own":
            return [self._victims[liars.index(liar)]]
        if how == "one new" and not self._has_turn(liar):
            return ()
        return [s for s in self._victims if (liar, s) not in self._spent][:1]


def _leave_unfinished(world: LoneClientHarness, obj: int, kind: Kind) -> None:
    """A version everywhere; then a METHOD at half of the correct servers, and perhaps a BARRIER at the others."""
    half = len(world.correct) // 2
    steps = [(Kind.METHOD, world.correct), (Kind.METHOD, world.correct[:half]), (Kind.BARRIER, world.correct[half:])]
    for step, to in steps if kind is Kind.BARRIER else steps[:2]:
        request = world.request(step, [world.view(obj, world.correct)])
        assert request is not None
        world.leave(request, to)


def play(strategy: Strategy, b: int, seats: str, left: Kind = Kind.METHOD) -> int:
    """The round trips of the longer of two updates by one client; one more than the bound when it was stopped."""
    quorums = threshold(b)
    liars = {"first": range(b), "spread": range(1, 4 * b, 4), "last": range(quorums.n - b, quorums.n)}[seats]
    world = UnevenWorld(quorums, liars, strategy.fast)
    obj = 100 * world.quorums.n
    _leave_unfinished(world, obj, left)
    world.liar_says = Framers(world, obj, strategy)
    try:
        trips = max(world.run("update", (obj,), allowed(b))[0] for _ in range(2))
    except NotDone:
        trips = allowed(b) + 1
    assert not world.malformed, "a lie that the client cannot parse is mere silence"
    return trips


def allowed(b: int) -> int:
    """The bound for one object."""
    return bound(threshold(b), (0,))


def plays(strategy: Strategy, b: int) -> Iterator[int]:
    """The round trips for all seats and all that may have been left, until they are beyond the bound."""
    for seats, left in product(SEATS, (Kind.METHOD, Kind.BARRIER)):
        trips = play(strategy, b, seats, left)
        yield trips
        if trips > allowed(b):
            return


def main() -> None:
    """Print the worst round trips by strategy and b; "!" marks a run that was stopped beyond the bound."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-b", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--only", nargs="+", choices=STRATEGIES, default=list(STRATEGIES))
    asked = parser.parse_args()
    print(f"{'b':32}", *[f"{b:4} " for b in asked.b])
    print(f"{'bound':32}", *[f"{allowed(b):4} " for b in asked.b])
    for name in asked.only:
        worst = {b: max(plays(STRATEGIES[name], b)) for b in asked.b}
        print(f"{name:32}", *[f"{n:4}{'!' if n > allowed(b) else ' '}" for b, n in worst.items()], flush=True)


if __name__ == "__main__":
    main()
