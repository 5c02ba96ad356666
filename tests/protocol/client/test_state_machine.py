"""What a client takes for done, whom it shows to whom, and what it waits for, one rule at a time."""

import pytest

from qunfs.protocol.client.history_cache import HistoryCache, to_claim
from qunfs.protocol.client.repair import JointRead
from qunfs.protocol.client.repair_plan import Identity, Planner
from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.client.update_round import Outcome, _note_complaints
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Kind, ReplicaHistory
from qunfs.protocol.model.messages import Culled, QueryReply, QueryResult, SignedHistory, Status, UpdateReply
from qunfs.protocol.model.operation import Code, Credentials, Operation
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import servers_of
from tests.protocol.rounds import RECORD, RIVAL, TAKEN, Q, Round, new_client
from tests.protocol.talk import Talk
from tests.simulation.scripted import A, B, C, Scripted
from tests.support.ledgers import LEDGER, pack, unpack
from tests.support.records import barrier_at, history_of, method_at

PRUNED = history_of(method_at(7, A, client=2, digest=b"f"))


# ---- when an update is done


def _accepted(answer: bytes = b"answer", history: ReplicaHistory = TAKEN) -> UpdateReply:
    return UpdateReply(Status.ACCEPTED, Code.OK, answer, (SignedHistory(history, b""),))


ANSWERED = UpdateReply(Status.ANSWERED, Code.FAILED, b"no", (SignedHistory(ZERO_HISTORY, b""),))
FAIL = UpdateReply(Status.FAIL, histories=(SignedHistory(RIVAL, b""),))


def _judged(*replies: UpdateReply, name: str = Kind.METHOD.name) -> Outcome | None:
    update_round = Round(name, new_client()._context, RECORD, A, False)
    for server, reply in enumerate(replies):
        update_round.take_untrusted(server, reply.pack(0), Q.n)
    update_round.note_new()
    outcome: Outcome | None = update_round.judge(False)
    return outcome


@pytest.mark.pure
def test_an_update_is_done_when_a_quorum_has_accepted_it() -> None:
    assert _judged(*[_accepted()] * 4) is None
    assert _judged(*[_accepted()] * 4, FAIL) is None, "the sixth server may still accept it"
    assert _judged(*[_accepted()] * 5) == Outcome(True, Code.OK, b"answer")
    assert _judged(*[_accepted()] * 4, FAIL, FAIL) == Outcome(False)


@pytest.mark.pure
def test_an_answer_counts_when_more_gave_it_than_can_lie() -> None:
    assert _judged(_accepted(b"lie"), *[_accepted()] * 4) == Outcome(True, Code.OK, b"answer")
    assert _judged(*[_accepted(b"%d" % i) for i in range(5)]) is None


@pytest.mark.pure
def test_an_acceptance_counts_only_when_its_histories_show_it() -> None:
    """Or when they begin behind it: that server has accepted it long ago."""
    assert _judged(*[_accepted()] * 4, _accepted(history=RIVAL)) is None
    assert _judged(*[_accepted()] * 4, _accepted(history=ZERO_HISTORY)) is None
    assert _judged(*[_accepted()] * 4, UpdateReply(Status.ACCEPTED, Code.OK, b"answer")) is None
    assert _judged(*[_accepted()] * 4, _accepted(history=PRUNED)) == Outcome(True, Code.OK, b"answer")


@pytest.mark.pure
def test_acceptances_without_an_answer_count_and_settle_no_answer() -> None:
    """A server that holds the version by object sync has accepted and not run the method."""
    assert _judged(*[_accepted(b"")] * 2, *[_accepted()] * 3) == Outcome(True, Code.OK, b"answer")
    assert _judged(*[_accepted(b"")] * 4, _accepted()) is None
    assert _judged(*[_accepted(b"")] * 5, name=Kind.COPY.name) == Outcome(True, Code.OK, b"")


@pytest.mark.pure
def test_acceptances_and_answers_do_not_add_up() -> None:
    """A deterministic failure counts with q servers that ran it at the conditioned-on versions."""
    assert _judged(*[ANSWERED] * 5) == Outcome(True, Code.FAILED, b"no")
    assert _judged(*[ANSWERED] * 4) is None
    assert not (_judged(*[ANSWERED] * 3, *[_accepted()] * 2) or Outcome(False)).done


# ---- a client and six replicas


@pytest.fixture
def talk() -> Talk:
    world = Scripted((A, B, C), liar=False)
    world.send(world.request(Kind.METHOD, (A,)), range(6))
    return Talk(world)


def test_a_reissue_has_the_same_sequence_and_home(talk: Talk) -> None:
    """A is no new object: the first try fails, whatever is tried again is the same operation."""
    talk.append((A, B), fresh=(A, B))
    talk.finish()
    assert talk.client.counters["retries"] == 1
    assert len({(o.session, o.sequence, o.home) for o in talk.operations}) == 1
    talk.append((A,))
    talk.finish(2)
    assert talk.operations[-1].sequence == talk.operations[0].sequence + 1


def test_one_server_s_refusal_does_not_fail_an_update(talk: Talk) -> None:
    talk.world.replicas[0]._rights = {}
    talk.append((A,), fresh=(A,))
    talk.finish()
    assert talk.client.completions[0].error is None
    assert unpack(talk.client.completions[0].result) == ("ok", (1,))


def test_an_update_refused_by_more_than_can_lie_fails(talk: Talk) -> None:
    for replica in talk.world.replicas.values():
        replica._rights = {}
    talk.append((A,), fresh=(A,))
    talk.finish()
    assert "only clients of the cluster file" in str(talk.client.completions[0].error)


def test_an_update_refused_by_the_clock_is_stamped_anew(talk: Talk) -> None:
    right = talk.client.wall_ns
    talk.client.wall_ns = 1
    talk.append((B,), fresh=(B,))
    talk.client.wall_ns = right
    talk.finish()
    assert talk.client.completions[0].error is None
    assert [o.client_time for o in talk.operations] == [1, right]
    assert len({o.sequence for o in talk.operations}) == 1


@pytest.mark.parametrize(("ago_s", "stamped_s"), [(0.5, 0.5), (59, 59), (61, 0), (-1, 0)])
def test_an_update_may_say_that_it_has_happened_a_moment_ago(talk: Talk, ago_s: float, stamped_s: float) -> None:
    now = talk.client.wall_ns
    talk.append((B,), time=now - int(ago_s * 1e9))
    talk.finish()
    assert {now - operation.client_time for operation in talk.operations} == {stamped_s * 1e9}


def test_updates_of_one_object_queue_up(talk: Talk) -> None:
    """A client never contends with itself; other objects need not wait."""
    talk.append((B,), fresh=(B,))
    talk.append((A, B))
    talk.append((A,))
    talk.append((C,), fresh=(C,))
    assert talk.waiting() == {(B,), (C,)}
    talk.finish(4)
    assert talk.client.counters["retries"] == 0
    assert talk.world.oracles.entries(B) == (b"talk1", b"talk2")


def test_an_operation_waits_for_n_buffers() -> None:
    """FIRST and LAST of the second paper: as many operations as buffers allow, and the others in their turn."""
    talk = Talk(Scripted((A, B, C), liar=False), buffers=Q.n)
    for obj in (A, B, C):
        talk.append((obj,), fresh=(obj,))
    assert talk.waiting() == {(A,)}
    talk.exchange()
    assert talk.waiting() == {(B,)}
    talk.finish(3)
    assert talk.client._buffers == Q.n


def test_silent_servers_are_asked_again_and_others_too(talk: Talk) -> None:
    """All of the preferred quorum are asked, then the rest; who has said nothing is asked again, for ever."""
    asked: list[int] = []
    talk.append((B,), fresh=(B,))
    for _ in range(80):
        outgoing = talk.client.rpc.outgoing
        talk.client.rpc.outgoing = []
        asked += [server for server, _ in outgoing]
        talk.pass_time()
    assert asked[:5] == [1, 2, 3, 4, 5]
    assert asked[5:11] == [1, 2, 3, 4, 5, 0], "pings come first, since the client's own link may be slow"
    assert all(asked.count(server) > 2 for server in range(6))


@pytest.mark.pure
def test_who_says_nothing_is_not_waited_for_when_all_are_asked(talk: Talk) -> None:
    """A quorum has replied, which settles nothing: the last one has half as long again to reply, at least 10 ms."""
    asked = Round(Kind.BARRIER.name, talk.client._context, RECORD, A, True)
    began = talk.world.now
    talk.client.rpc.start(asked, began)
    for server in range(5):
        talk.client.rpc.receive(server, (_accepted() if server else FAIL).pack(asked.number), began + 0.03)
    assert talk.client.next_tick() == pytest.approx(began + 0.045)
    talk.client.rpc.tick(began + 0.045)
    assert [(phase, outcome.done) for phase, outcome in talk.client.rpc.finished] == [(asked, False)]


# ---- whose histories are shown


@pytest.mark.pure
def test_a_history_with_a_bad_mac_is_forgotten() -> None:
    """A liar could lock it in behind "unchanged" replies; and its issuer is suspected, as is who says so."""
    client = _complained_to(Culled(A, 3, False), Culled(A, 3, False), Culled(A, 0, False), Culled(A, 77, False))
    suspicion = client._suspicion
    cache = client._context.cache
    assert sorted(cache.histories(A)) == [0, 1, 2, 4, 5], "but not what the reporter says of itself"
    assert suspicion.suspicion == {0: 1, 3: 1}
    assert suspicion.preference(A).to_show[-1] == 3
    assert client.findings()


@pytest.mark.pure
def test_a_time_that_is_too_late_for_a_server_is_held_against_nobody() -> None:
    """Clocks differ; the history is held as before, for its MACs are sound."""
    client = _complained_to(*[Culled(A, server, True) for server in range(1, 6)])
    assert sorted(client._context.cache.histories(A)) == [0, 1, 2, 3, 4, 5]
    assert client._suspicion.suspicion == {}
    assert not client._suspicion._reporters
    assert client.findings() == []
    assert client.counters["too late"] == 1


@pytest.mark.pure
def test_what_keeps_nothing_from_being_done_is_noted_all_the_same() -> None:
    client = _complained_to(Culled(A, 3, False), Culled(A, 4, True), done=True)
    assert [(f.server, f.others) for f in client.findings()] == [(0, (3,)), (3, (0,))]
    assert client._suspicion.suspicion == {}
    assert sorted(client._context.cache.histories(A)) == [0, 1, 2, 3, 4, 5]


@pytest.mark.pure
def test_being_ahead_excuses_only_who_shows_it_with_macs() -> None:
    phase = Round("COPY", new_client()._context, RECORD, A, True)
    phase.later = 0b111
    with_macs = FAIL._replace(histories=(SignedHistory(RIVAL, bytes(16 * Q.n)),))
    for server, reply in enumerate((with_macs, FAIL, UpdateReply(Status.BUSY), with_macs)):
        phase.take_untrusted(server, reply.pack(0), Q.n)
    assert phase.excused() == 0b1


def test_who_withholds_macs_in_a_read_is_the_one_left_out() -> None:
    context = new_client()._context
    context.suspicion.accuse(4, 0)
    read = JointRead(context, frozenset((A,)), (A,), A, True)
    read.take_untrusted(
        0, QueryReply((QueryResult(Code.OK, (RECORD.lt,), b"", (SignedHistory(TAKEN, b""),)),)).pack(0), Q.n
    )
    read.note_new()
    context.suspicion.reconsider()
    assert [server for server in range(Q.n) if context.suspicion.left_out(server)] == [0]


def _complained_to(*culled: Culled, done: bool = False) -> Client:
    """A client that holds histories of all servers, and was told this by server 0."""
    client = new_client()
    vectors = {server: bytes(16 * Q.n) for server in range(6)}
    client._context.cache.note((A,), (SignedHistory(TAKEN, b"?"),), 0b111111, vectors)
    phase = Round("METHOD", client._context, RECORD, A, False)
    phase.take_untrusted(0, UpdateReply(Status.CULLED, culled=culled).pack(0), Q.n)
    _note_complaints(client._context, phase, done)
    return client


def test_who_issued_bad_macs_to_more_than_can_lie_is_left_out() -> None:
    suspicion = ServerSuspicion(Q)
    suspicion.accuse(3, 0)
    suspicion.accuse(3, 0)
    assert not suspicion.left_out(3)
    suspicion.accuse(3, 1)
    assert suspicion.left_out(3)
    assert 3 not in servers_of(suspicion.preference(A).view)


@pytest.mark.parametrize("late", [False, True])
def test_a_proof_that_only_a_late_history_completes_is_none(late: bool) -> None:
    """All servers would refuse it, again and again, and nothing would be repaired, though the object needs that."""
    joint = method_at(1, A, B, digest=b"j")
    end_of_time = barrier_at((1 << 63) - 1, B, on=joint, client=2, digest=b"z")
    suspicion = ServerSuspicion(Q, lambda: 1_700_000_000_000_000_000)
    cache = HistoryCache(Q, suspicion)
    vectors = {server: bytes(16 * Q.n) for server in range(6)}
    taken = history_of(ZERO, joint)
    liars = history_of(ZERO, joint, *[end_of_time] * late)
    cache.note((A,), (SignedHistory(ZERO_HISTORY, b"?"),), 0b010000, vectors)
    cache.note((A,), (SignedHistory(taken, b"?"),), 0b001111, vectors)
    cache.note((B,), (SignedHistory(taken, b"?"),), 0b001111, vectors)
    cache.note((B,), (SignedHistory(liars, b"?"),), 0b100000, vectors)
    planner = Planner(Q, cache, Identity(1, b"s" * 16), suspicion)
    argument = pack((b"entry", None))
    operation = Operation((A,), (LEDGER,), "ledger.append", PROTOCOL, argument, Credentials(0, 0), 1, A, b"s" * 16, 1)
    assert (planner.method(operation, frozenset()) is None) is late


def test_what_a_client_says_that_it_holds() -> None:
    """Of each server the last history shown; when MACs are needed, only one that came with them."""
    cache = HistoryCache(Q, ServerSuspicion(Q))
    vectors = {server: bytes(16 * Q.n) for server in range(6)}
    cache.note((A,), (SignedHistory(ZERO_HISTORY, b"?"),), 0b111111, vectors)
    cache.note((A,), (SignedHistory(TAKEN, b""),), 0b1, vectors)
    held = cache.of(A)
    assert to_claim(held, 0, want_auth=False) == TAKEN
    assert to_claim(held, 0, want_auth=True) is None
    assert to_claim(held, 1, want_auth=True) == ZERO_HISTORY
    assert sorted(cache.authenticated(A)) == [1, 2, 3, 4, 5]
    assert sum(one.servers for one in held) == 0b111111, "each server in one history"


def test_what_waited_behind_a_cancelled_operation_has_its_time_from_then_on() -> None:
    talk = Talk(Scripted((A,)))
    first = talk.append((A,))
    talk.append((A,))
    talk.client.cancel(first, 100.0)
    due = talk.client.next_tick()
    assert due is not None
    assert due > 100.0
