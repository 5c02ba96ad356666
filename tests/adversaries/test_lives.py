"""Servers that have lost their disks learn anew what they had accepted, while others go on.

In each of these something was lost, or fell apart, or a server never became whole.  Four servers of which one may be
faulty, quorums of three, where nothing else is said.
"""

from copy import deepcopy

import pytest

from qunfs.protocol.model.authenticator import column
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import Begin, RecallReply, Status, Sync, Type
from qunfs.protocol.model.parsing import number_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.state_machine import Origin
from tests.adversaries.forgetting import Forgetting, cut
from tests.protocol.scripted import ISOLATED, A, B

METHOD, BARRIER, COPY = Kind.METHOD, Kind.BARRIER, Kind.COPY


def _begin(payload: bytes) -> Begin:
    _, question = parse_to_server_untrusted(payload, 0)
    assert isinstance(question, Begin)
    return question


def _knows_one_of_two() -> Forgetting:
    """Server 3 has lost its disk and learnt A; somebody is in the middle of a repair of B."""
    stage = Forgetting([A, B], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    stage.do(METHOD, [B], range(3), range(4))
    stage.do(METHOD, [B], range(3), [2])
    stage.do(BARRIER, [B], range(3), range(3))
    stage.lose(3)
    stage.go(2.0)
    assert stage.knows(3, A)
    assert not stage.knows(3, B)
    stage.do(COPY, [B], range(3), range(3))
    return stage


def test_what_has_lost_on_one_object_is_not_learnt_on_another() -> None:
    """y on {A, B} is accepted by servers 0 and 1, and loses on A to a copy that server 3 has part in.

    If that learnt y on B, a quorum would hold it there, and it would be established on one object alone.
    """
    stage = _knows_one_of_two()
    stage.do(METHOD, [A, B], range(3), [0, 1])
    stage.do(BARRIER, [A], [0, 2, 3], [0, 2, 3])
    copy = stage.ask(COPY, [stage.shown(A, [0, 2, 3])])
    stage.take(copy, [2, 3])
    stage.go(2.0)
    assert not stage.knows(3, B)
    stage.take(copy, [0, 1])
    stage.go(2.0)
    assert stage.is_whole(3)
    assert stage.held(A)[3].latest == stage.held(A)[2].latest
    assert stage.oracles.entries(A) == (b"x1",)
    assert stage.oracles.entries(B) == (b"x2",)


def test_what_is_learnt_with_another_object_takes_no_promise_back() -> None:
    """Server 3 knows A and has accepted a barrier there that is later than y, which it would learn with B."""
    stage = _knows_one_of_two()
    stage.do(METHOD, [A, B], range(3), [0, 1])
    to_barrier = stage.ask(BARRIER, [stage.shown(A, [0, 2, 3])])
    barrier = stage.take(to_barrier, [3])
    stage.go(2.0)
    assert stage.held(A)[3].latest == barrier
    stage.take(to_barrier, [0, 2])
    stage.do(COPY, [A], [0, 2, 3], range(4))
    stage.go(2.0)
    assert stage.is_whole(3)


def test_what_others_hold_of_two_objects_is_learnt_on_both() -> None:
    """y on {A, B} may be established by what server 3 has said: it learns both at once, and its next start too."""
    stage = Forgetting([A, B], b=0, t=1)
    record = stage.do(METHOD, [A, B], range(3), [0, 1, 3])
    stage.lose(3)
    stage.go(2.0)
    assert stage.is_whole(3)
    assert record in stage.held(A)[3]
    assert record in stage.held(B)[3]


def test_a_server_that_starts_again_while_it_learns_holds_nothing_by_halves() -> None:
    """Seven servers, two may be faulty.  Server 6 gets the contents of A and not of B, of a record of both, and stops.

    Then it learns B from servers of which too few have that record.
    """
    stage = Forgetting([A, B], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.do(METHOD, [B], range(5), range(7))
    both = stage.ask(METHOD, [stage.shown(A, range(5)), stage.shown(B, range(5))])
    stage.take(both, [0, 1, 2])
    stage.lose(6)

    def without_b(_sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] != Type.SYNC:
            return payload
        _, question = parse_to_server_untrusted(payload, 0)
        assert isinstance(question, Sync)
        return None if question.obj == B else payload

    stage.go(2.0, without_b)
    stage.start(6)
    stage.go(12.0, lambda sender, receiver, payload: payload if sender and receiver else None)
    assert stage.is_whole(6)
    stage.do(BARRIER, [B], range(2, 7), [2, 4, 5, 6])
    stage.take(both, [3])
    stage.go(1.0)


def test_who_does_without_an_object_says_nothing_of_it() -> None:
    """Seven servers, two may be faulty: server 6 learns, and what server 5 had of A is damaged.

    Without 4, which is slow, two servers are left that show what is established, and that are too few.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    established = stage.do(METHOD, [A], range(5), [0, 1, 4, 5, 6])
    stage.lose(6)

    def damaged(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] == Type.RECALL_REPLY and sender == 5:
            return RecallReply(True, ((A, b""),)).pack(number_untrusted(payload))
        return None if payload[0] == Type.RECALL_REPLY and sender == 4 else payload

    stage.go(2.0, damaged)
    assert not stage.knows(6, A)
    stage.go(2.0, lambda sender, receiver, payload: payload if sender == 4 else damaged(sender, receiver, payload))
    assert established in stage.held(A)[6]


def test_a_liar_that_lists_next_to_nothing_holds_nobody_up() -> None:
    """Nine servers, one of two faulty ones lies: it is the first to reply, says that there is more, and lists nothing.

    What is listed by a quorum would never get any further.
    """
    stage = Forgetting([A, B], b=1, t=2)
    stage.do(METHOD, [A, B], range(7), range(9))
    stage.lose(8)

    def lies(sender: int, _receiver: int, payload: bytes) -> bytes:
        if payload[0] != Type.RECALL_REPLY or sender != 0:
            return payload
        return RecallReply(True, ((1, b""),), more=True).pack(number_untrusted(payload))

    stage.go(5.0, lies)
    assert stage.is_whole(8)


def test_objects_that_cannot_be_settled_are_not_in_the_way_of_others() -> None:
    """A client has left so many objects half done that they are never all asked for at once."""
    stuck = [1000 + i for i in range(264)]
    stage = Forgetting([*stuck, 5000], b=0, t=1)
    for at in range(0, len(stuck), 8):
        stage.do(METHOD, stuck[at : at + 8], range(3), [2])
        stage.do(BARRIER, stuck[at : at + 8], range(3), range(3))
    stage.do(METHOD, [5000], range(3), [2])
    stage.do(BARRIER, [5000], range(3), range(3))
    stage.lose(3)
    stage.go(2.0)
    stage.do(COPY, [5000], range(3), range(3))
    stage.go(2.0)
    assert stage.knows(3, 5000)


def test_a_life_is_later_than_one_that_few_have_heard_of() -> None:
    """Six servers, one may be faulty: 3 tells only 0 of its new life, loses its disk again, and its clock is set back.

    If it began a life that is earlier than that one, server 0 would never take its word again.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.lose(3)

    def to_one_only(_sender: int, receiver: int, payload: bytes) -> bytes | None:
        return None if payload[0] == Type.BEGIN and _begin(payload).settled and receiver else payload

    stage.go(1.0, to_one_only)
    stage.ahead_s = -100.0
    stage.lose(3)
    stage.go(2.0)
    assert stage.is_whole(3)


def test_a_server_that_could_not_be_told_of_a_new_life_hears_of_it() -> None:
    """Seven servers, two may be faulty: 5 and 6 cannot reach each other when 6 begins a new life, and later can.

    Without that they would refuse each other's histories for good.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.lose(6)
    stage.go(13.0, cut(5, 6))
    assert stage.is_whole(6)
    stage.do(METHOD, [A], [0, 1, 2, 3, 6], [5])


def test_a_liar_that_tells_one_server_of_a_new_life_has_nobody_doubted() -> None:
    """Six servers, one lies, and is silent to clients: they need all others, also the one that it has told."""
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.post(5, 0, Begin(stage.life(), 1, settled=True).pack(1))
    stage.go(3.0)
    assert stage.finish(stage.reader(range(5), A)) <= 2


def test_what_all_servers_have_put_off_is_asked_again() -> None:
    """A client reads while the whole cluster starts, and nobody can answer yet."""
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    for server in range(4):
        stage.start(server)
    client = stage.reader(range(4), A)
    for server, payload in client.rpc.outgoing:
        for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload):
            client.receive(server, reply, stage.now)
    client.rpc.outgoing.clear()
    stage.go(1.0)
    stage.finish(client)


def test_a_server_that_is_not_told_of_a_new_life_does_not_go_by_the_old_one() -> None:
    """Seven servers, two may be faulty, none lies: 6 loses its disk, and 5 is cut off from servers, not from clients.

    Server 6 learns without 5.  Record k of {A, B} is then accepted by 0, 1 and 2.  A client shows server 5 these, its
    own, and what 6 has said in its old life: a quorum.  If k became a base there, that would be proof where none lies;
    and when all are back, k could be lost on A, which nobody else takes for proven, and be copied on B.
    """
    stage = Forgetting([A, B], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.do(METHOD, [B], range(5), range(7))
    both = stage.ask(METHOD, [stage.shown(A, range(5)), stage.shown(B, range(5))])
    stage.take(both, [5, 6])
    old = stage.held(A)[6]
    mac = column(stage.authenticators[6].tags(A, old).vector, 5)
    stage.lose(6)
    stage.go(2.0, lambda sender, receiver, payload: None if 5 in (sender, receiver) else payload)
    assert stage.is_whole(6)
    stage.take(both, [0, 1, 2])
    now = stage.held(A)
    on_both = stage.ask(METHOD, [stage.of(A, {0: now[0], 1: now[1], 2: now[2], 5: now[5], 6: old}, None)])
    reply = stage.reply_to(on_both, 5, {6: mac})
    assert reply is not None
    assert reply.status is Status.CULLED
    stage.go(2.0)
    stage.do(BARRIER, [A], [0, 1, 2, 3, 6], [5])


def test_a_copy_that_was_made_while_the_server_ran_is_found_out() -> None:
    """Server 3 gets back a copy of its disk that lacks what it has accepted since."""
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    rows = deepcopy(stage.rows[3])
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    stage.mark_time(3)
    stage.go(1.0)
    stage.put_back(3, rows)
    with pytest.raises(Outdated):
        stage.go(2.0)


def test_a_server_that_accepts_nothing_does_not_say_that_it_is_there() -> None:
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    stage.mark_time(3)
    lives = stage.replicas[0]._lives
    stage.go(1.0)
    before = lives.all()
    stage.mark_time(3)
    stage.go(1.0)
    assert lives.all() == before
