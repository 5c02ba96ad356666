"""Rechecks give the present answer whatever one replica says."""

import contextlib
from collections.abc import Callable
from random import Random

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.nfs.calls import parse_answer
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.model.errors import MalformedMessage, ObjectReaped
from qunfs.protocol.model.history import ZERO_HISTORY
from qunfs.protocol.model.messages import Query, QueryReply, QueryResult, SignedHistory, StatusReply
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.replica.state_machine import Origin
from tests.support.delegation_calls import DIR, FILE, SERVERS, chmod, create, file, mkdir, remove, stat, take
from tests.support.delegation_harness import Actor, DelegationHarness

pytestmark = pytest.mark.full


FILES = [file(1000 + number) for number in (7, 0, 11, 3, 1, 9, 2, 10, 4, 8, 6, 5)]
"""These fill more than one item of a query, and are not in order."""
READER = 3


class Liar:
    """One replica answers the reader's queries with lies.  It remembers the histories that the files had at first."""

    def __init__(self, stage: DelegationHarness, server: int, lie: Lie) -> None:
        self._stage = stage
        self._server = server
        self._lie = lie
        self._arrive = stage.arrive
        self.old = {obj: stage.history(server, obj) for obj in FILES}
        self.lies = 0
        stage.arrive = self._take

    def _take(self, server: int, origin: Origin, payload: bytes) -> None:
        if (server, origin.is_server, origin.principal) == (self._server, False, READER):
            number, question = parse_to_server_untrusted(payload, READER)
            if isinstance(question, Query):
                self.lies += 1
                if (reply := self._lie(self, question)) is not None:
                    self._stage.listeners[origin](server, reply.pack(number))
                return
        self._arrive(server, origin, payload)

    def showing(self, query: Query, history: Callable[[int], object], code: Code = Code.OK) -> QueryReply:
        """Return a reply that claims the first versions, and shows these histories."""
        results = []
        for item in query.items:
            lts = tuple(self.old.get(obj, ZERO_HISTORY).head.src for obj in item.objects)
            results.append(QueryResult(code, lts, b"", tuple(SignedHistory(history(obj), b"") for obj in item.objects)))
        return QueryReply(tuple(results))


Lie = Callable[[Liar, Query], QueryReply | StatusReply | None]


def with_a_history_less(liar: Liar, query: Query) -> QueryReply:
    results = liar.showing(query, liar.old.get).results
    return QueryReply(tuple(result._replace(histories=result.histories[1:]) for result in results))


LIES: dict[str, Lie] = {
    "silent": lambda *_: None,
    "unchanged": lambda liar, query: liar.showing(query, lambda _: None),
    "old": lambda liar, query: liar.showing(query, liar.old.get),
    "unused": lambda liar, query: liar.showing(query, lambda _: ZERO_HISTORY),
    "of another": lambda liar, query: liar.showing(query, lambda _: liar.old[FILE]),
    "reaped": lambda liar, query: liar.showing(query, lambda _: None, Code.GONE),
    "later": lambda liar, query: liar.showing(query, lambda _: None, Code.LATER),
    "delegated": lambda liar, query: liar.showing(query, liar.old.get, Code.DELEGATED),
    "a result less": lambda liar, query: QueryReply(liar.showing(query, liar.old.get).results[1:]),
    "a history less": with_a_history_less,
    "another kind": lambda *_: StatusReply({}),
}


class Reader(Actor):
    """This client keeps an answer for each file."""

    def __init__(self, stage: DelegationHarness) -> None:
        super().__init__(stage, READER)
        self.kept = [CachedAnswer(stat(obj)) for obj in FILES]

    def receive(self, server: int, payload: bytes) -> None:
        with contextlib.suppress(MalformedMessage):  # A driver would close the connection.
            super().receive(server, payload)

    def begin_recheck(self) -> int:
        ticket = self.client.submit_recheck(self.kept, self.now())
        self.go_on()
        return ticket

    def modes(self, ticket: int | None = None) -> dict[int, int | None]:
        """Return the modes as a first lock finds them, with None for a file that is gone."""
        done = self.end(ticket or self.begin_recheck())
        assert done.error is None
        self.kept, doubtful = done.result
        replies = {one.obj: self.do(one.call) if one.obj in doubtful else parse_answer(one.value) for one in self.kept}
        return {obj: reply.attributes(obj).mode if reply.ok else None for obj, reply in replies.items()}


def keep_ticking(stage: DelegationHarness) -> None:
    """Without ticks, a replica that fetches a version never gives up on a peer that is down."""
    for server in stage.replicas:
        stage.dispatch(server, stage.tick(server))
    stage.clock.after(0.1, lambda: keep_ticking(stage))


@pytest.fixture
def reader(stage: DelegationHarness) -> Reader:
    assert stage.other.do(mkdir(ROOT, b"dir", DIR)).ok
    for obj in FILES:
        assert stage.other.do(create(DIR, b"%d" % obj, obj)).ok
    reader = Reader(stage)
    assert reader.modes() == dict.fromkeys(FILES, 0o777)
    return reader


@pytest.mark.parametrize("lie", LIES)
def test_a_liar_and_a_replica_that_is_behind_hide_no_change(stage: DelegationHarness, reader: Reader, lie: str) -> None:
    liar = Liar(stage, FILE % SERVERS, LIES[lie])
    modes = dict.fromkeys(FILES, 0o777)
    assert reader.modes() == modes
    keep_ticking(stage)
    stage.down = {(FILE + 1) % SERVERS}
    for obj in FILES[0], FILES[-1]:
        assert stage.other.do(chmod(obj, 0o600)).ok
        modes[obj] = 0o600
    stage.down = set()
    assert reader.modes() == modes
    assert reader.modes() == modes
    assert liar.lies


@pytest.mark.parametrize("lie", ["unchanged", "old", "reaped"])
def test_a_reaped_file_is_gone_and_its_neighbours_are_rechecked(
    stage: DelegationHarness, reader: Reader, lie: str
) -> None:
    Liar(stage, FILE % SERVERS, LIES[lie])
    assert stage.other.do(remove(DIR, b"%d" % FILE, FILE)).ok
    assert stage.other.do(chmod(FILES[0], 0o600)).ok
    stage.now += 7200
    stage.reap()
    with pytest.raises(ObjectReaped):
        stage.history((FILE + 1) % SERVERS, FILE)
    for _ in range(2):
        assert reader.modes() == dict.fromkeys(FILES, 0o777) | {FILE: None, FILES[0]: 0o600}


@pytest.mark.parametrize("reached", range(1, 5))
@pytest.mark.parametrize("lie", ["unchanged", "old"])
def test_a_half_done_update_is_seen_by_a_recheck_once_a_query_has_seen_it(
    stage: DelegationHarness, reader: Reader, lie: str, reached: int
) -> None:
    Liar(stage, FILE % SERVERS, LIES[lie])
    writer = Actor(stage, 1)
    assert writer.mode_of(FILE) == 0o777
    stage.down = {(FILE + place) % SERVERS for place in range(reached, SERVERS)}
    writer.begin(chmod(FILE, 0o600))
    writer.is_stopped = True
    stage.wait(0.01)
    stage.down = set()
    seen = [reader.modes()[FILE], stage.other.mode_of(FILE), reader.modes()[FILE]]
    assert seen == sorted(seen, reverse=True)


@pytest.mark.parametrize("lie", ["unchanged", "old"])
def test_a_liar_does_not_hide_that_a_holder_has_taken_a_file(
    stage: DelegationHarness, reader: Reader, lie: str
) -> None:
    Liar(stage, FILE % SERVERS, LIES[lie])
    holder = Actor(stage, 1, Mode.ASYNC)
    holder.get_busy(1)
    assert holder.do(take(FILE, holder.lease)).ok
    assert holder.knows(chmod(FILE, 0o600))
    assert reader.modes()[FILE] == 0o600
    for mode, pause_s in enumerate([0, 0.1, 1, 3, 0, 12, 0]):
        stage.wait(pause_s)
        assert holder.do(chmod(FILE, mode)).ok
        assert reader.modes()[FILE] == mode


def test_a_recheck_goes_on_when_the_keys_change_under_it(stage: DelegationHarness, reader: Reader) -> None:
    Liar(stage, FILE % SERVERS, LIES["unchanged"])
    assert stage.other.do(chmod(FILE, 0o600)).ok
    ticket = reader.begin_recheck()
    reader.client._context.cache.clear()
    reader.client.rpc.begin_anew(0, reader.now())
    reader.go_on()
    assert reader.modes(ticket)[FILE] == 0o600


@pytest.mark.parametrize("seed", range(4))
def test_two_rechecks_at_once_miss_nothing_that_was_done_before(
    stage: DelegationHarness, reader: Reader, seed: int
) -> None:
    chance = Random(seed)
    modes = dict.fromkeys(FILES, 0o777)
    Liar(stage, chance.randrange(SERVERS), lambda *both: chance.choice(list(LIES.values()))(*both))
    writer = Actor(stage, 1, chance.choice([Mode.NONE, Mode.ASYNC, Mode.WRITE_THROUGH]))
    for mode in range(12):
        obj = chance.choice(FILES)
        assert writer.do(chmod(obj, mode)).ok
        modes[obj] = mode
        for ticket in reader.begin_recheck(), reader.begin_recheck():
            assert reader.modes(ticket) == modes
        stage.wait(chance.choice([0, 0, 0.5]))
