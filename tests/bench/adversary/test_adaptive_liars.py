"""Each kind of server that never relents does what it says, to whoever asks it."""

from collections.abc import Callable
from functools import partial
from random import Random

import pytest

from qunfs.bench.adversary import adaptive_liars, malevolent
from qunfs.bench.adversary.attacks import NOBODY, Attack, Barriers
from qunfs.bench.adversary.lies import under_a_barrier
from qunfs.protocol.model.authenticator import column
from qunfs.protocol.model.history import Kind, ReplicaHistory
from qunfs.protocol.model.messages import QueryReply, Reply, SignedHistory, Status, UpdateReply
from qunfs.protocol.model.parsing import parse_reply_untrusted
from tests.bench.adversary.in_memory import TARGET, WRITER, InMemory

LIAR = 0


class Meeting:
    """A liar among five honest replicas, and a client that talks to it and knows what the others have."""

    def __init__(self, kind: str, begun: Callable[[], bool] = adaptive_liars.always, **named: bool) -> None:
        self.world = InMemory(1, {LIAR: partial(adaptive_liars.KINDS[kind], begun=begun, **named)})
        self.hand: Attack = Barriers(WRITER, self.world.quorums, TARGET, Random(1))
        self.increment()

    def increment(self) -> None:
        """Somebody else moves the counter on."""
        assert self.world.increment() is not None
        for server, payload in self.hand.read():
            for at, reply in self.world.ask(server, WRITER, payload):
                self.hand.receive(at, reply)

    def read(self) -> SignedHistory:
        reply = self._told(self.hand.read())
        assert isinstance(reply, QueryReply)
        return reply.results[0].histories[0]

    def update(self, shown: range = range(5)) -> UpdateReply | None:
        """What the liar says to an increment by the true histories of these servers."""
        truth = {server: self._truth(server) for server in shown}
        reply = self._told(self.hand.request(Kind.METHOD, truth, [LIAR]))
        assert reply is None or isinstance(reply, UpdateReply)
        return reply

    def _truth(self, server: int) -> tuple[ReplicaHistory, bytes]:
        replica = self.world.replicas[server]
        history = self.world.history(1)
        return history, replica._authenticator.tags(TARGET, history).vector

    def _told(self, messages: list[tuple[int, bytes]]) -> Reply | None:
        payload = dict(messages)[LIAR]
        replies = self.world.ask(LIAR, WRITER, payload)
        return parse_reply_untrusted(replies[0][1], ((TARGET,),), 6)[1] if replies else None

    def doubters(self, shown: SignedHistory) -> list[int]:
        """The honest servers that refuse the liar's MACs."""
        assert shown.history is not None
        return [
            server for server in range(1, 6)
            if not self.world.replicas[server]._authenticator.valid(
                LIAR, TARGET, shown.history, column(shown.vector, server)
            )
        ]  # fmt: skip


def test_barriers_are_newer_than_what_anybody_has_each_time() -> None:
    met = Meeting("newer-barriers")
    newest = max(met.world.history(server).latest.lt for server in range(6))
    for _ in range(3):
        shown = met.read()
        assert shown.history is not None
        assert shown.history.latest.kind is Kind.BARRIER
        assert shown.history.latest.lt > newest
        assert met.doubters(shown) == []
        newest = shown.history.latest.lt
    reply = met.update()
    assert reply is not None
    assert reply.status is Status.FAIL
    assert reply.histories[0].history is not None
    assert reply.histories[0].history.latest.lt > newest


def test_another_server_is_framed_each_time() -> None:
    met = Meeting("frames")
    doubters = set()
    accused = set()
    for _ in range(12):
        doubters.add(tuple(met.doubters(met.read())))
        reply = met.update()
        assert reply is not None
        if reply.status is Status.CULLED:
            accused.add(tuple(culled.server for culled in reply.culled))
    assert doubters == {(server,) for server in range(1, 6)}
    assert accused == {(server,) for server in range(1, 5)}  # only those whose histories were shown


def test_who_is_two_faced_agrees_when_read_and_refuses_when_asked() -> None:
    met = Meeting("two-faced")
    assert met.read().history == met.world.history(LIAR)
    reply = met.update()
    assert reply is not None
    assert reply.status is Status.FAIL
    assert reply.histories[0].history is not None
    assert reply.histories[0].history.latest.kind is Kind.BARRIER
    assert met.read().history == met.world.history(LIAR)


def test_who_withholds_is_silent_only_when_its_history_is_needed() -> None:
    met = Meeting("withholds")
    assert met.read().history == met.world.history(LIAR)
    assert met.update(range(5)) is None
    assert met.update(range(1, 6)) is not None


def test_who_is_fickle_does_all_of_it_in_turn() -> None:
    met = Meeting("fickle")
    said = []
    for _ in range(12):
        reply = met.update()
        said.append(None if reply is None else reply.status)
    assert {None, Status.FAIL, Status.CULLED} <= set(said)


@pytest.mark.parametrize("kind", adaptive_liars.KINDS)
def test_all_are_honest_until_it_begins(kind: str) -> None:
    met = Meeting(kind, begun=lambda: False)
    met.increment()
    assert met.read().history == met.world.history(LIAR)
    assert met.world.replicas[LIAR].counters["lies"] == 0


@pytest.mark.parametrize(("named", "goes_on"), [({}, True), ({"lasts": False}, False)])
def test_lying_outlasts_its_cue_unless_told_otherwise(named: dict[str, bool], goes_on: bool) -> None:
    cue = [True]
    met = Meeting("newer-barriers", begun=lambda: bool(cue), **named)
    cue.clear()
    assert (met.read().history != met.world.history(LIAR)) == goes_on


def test_a_made_up_history_is_as_short_as_honest_ones() -> None:
    world = InMemory()
    for _ in range(2):
        world.increment()
    history = world.history(1)
    for _ in range(5):
        history = under_a_barrier(history, TARGET, 1, 1, bytes(32))
    assert len(history.records) == 3
    assert [record.kind for record in history.records] == [Kind.METHOD, Kind.METHOD, Kind.BARRIER]


def test_kinds_have_names_of_their_own() -> None:
    assert not adaptive_liars.KINDS.keys() & malevolent.KINDS.keys()
    assert NOBODY.uid != 0
