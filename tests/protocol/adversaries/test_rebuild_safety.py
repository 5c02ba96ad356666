"""A rebuild loses nothing that is established, and establishes nothing that has lost (lost-data.md,
"Rebuilding").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.  Four servers of which
one may be faulty, quorums of three, where nothing else is said.
"""

from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.messages import (
    HistoryReply,
    Sync,
    Type,
)
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from tests.protocol.adversaries.disk_steps import rebuilds_all_but_b
from tests.protocol.adversaries.forgetting import Forgetting, Mail
from tests.simulation.scripted import A, B, C

METHOD = Kind.METHOD
BARRIER = Kind.BARRIER
COPY = Kind.COPY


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
    copy = stage.showing(COPY, [stage.shown(A, [0, 2, 3])])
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
    to_barrier = stage.showing(BARRIER, [stage.shown(A, [0, 2, 3])])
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
    both = stage.showing(METHOD, [stage.shown(A, range(5)), stage.shown(B, range(5))])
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


def test_what_lost_while_others_were_asked_is_not_learnt() -> None:
    """Servers 0 and 1 tell server 3, which has learnt A, of y on {A, B}; before server 2 replies, y loses on A to what
    3 itself accepts there.  By that 3 takes y for established and learns it on B; when 2 loses its disk next it does so
    too, and y is established on B alone.
    """
    stage = rebuilds_all_but_b()
    stage.do(COPY, [B], range(3), range(3))
    stage.do(METHOD, [A, B], range(3), [0, 1])
    stage.go(1.0, lambda sender, _, payload: None if (sender, payload[0]) == (2, Type.HISTORY_REPLY) else payload)
    for kind in (BARRIER, COPY, METHOD):
        stage.do(kind, [A], [0, 2, 3], [0, 2, 3])
    stage.go(2.0)
    stage.lose(2)
    stage.go(2.0)
    assert stage.is_whole(2)
    assert stage.oracles.entries(B) == (b"x2",)


def test_replies_of_different_times_prove_nothing_together() -> None:
    """Nine servers, one of two faulty ones lies, and server 8 has learnt A and accepted p there, to which y on {A, B}
    loses.  Servers 1 to 3 tell it of y before the others accept p, the liar always, and the rest later that A has gone
    on: 8 takes y for established and learns it on B, and so do others that lose their disks after that.
    """
    stage = Forgetting([A, B], b=1, t=2)
    for obj in (A, B):
        stage.do(METHOD, [obj], range(7), range(9))
    stage.do(METHOD, [B], range(7), [2])
    stage.do(BARRIER, [B], range(7), range(7))
    stage.lose(8)
    stage.go(2.0)
    assert stage.knows(8, A)
    stage.do(COPY, [B], range(7), range(7))
    lost = stage.do(METHOD, [A, B], range(7), [1, 2, 3])
    made_up = stage.held(B)[1].wire
    silent = {7}

    def recalled(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        """Server 0 lies about B, some say nothing, and others nothing about A."""
        if payload[0] != Type.HISTORY_REPLY:
            return payload
        number, reply = parse_reply_untrusted(payload)
        assert isinstance(reply, HistoryReply)
        if sender in silent or (sender in slow and A in dict(reply.histories)):
            return None
        if sender != 0:
            return payload
        lies = tuple([(obj, made_up if obj == B else wire) for obj, wire in reply.histories])
        return HistoryReply(reply.known, lies, reply.more).pack(number)

    some = [0, 1, 4, 5, 6, 7, 8]
    slow = {0, 4, 5, 6}
    stage.do(BARRIER, [A], some, some)
    to_copy = stage.showing(COPY, [stage.shown(A, some)])
    stage.take(to_copy, [8])
    stage.go(1.0, recalled)
    stage.take(to_copy, [0, 1, 4, 5, 6, 7])
    stage.do(METHOD, [A], some, [0, 4, 5, 6, 7])
    slow.clear()
    stage.go(1.0, recalled)
    silent = {1}
    for server in (7, 6, 5):
        stage.lose(server)
        stage.go(2.0, recalled)
    assert not [server for server, history in stage.held(B).items() if server > 3 and lost in history]


def test_a_renewal_that_few_have_accepted_proves_nothing_of_other_objects() -> None:
    """Seven servers, two may be faulty.  y on {A, B} is accepted by 0, 1 and 2, and v on A, on which it builds, is
    renewed by 3, 4 and 5: either may still win.  Server 6 has learnt that v is established, takes the time of the
    renewal for that of something established, and so y for established as well.  It learns y on B alone, and when y has
    lost on A, so do others that lose their disks after that.
    """
    stage = Forgetting([A, B, C], b=0, t=2)
    stage.do(METHOD, [A, C], range(5), range(7))
    stage.do(METHOD, [A], range(5), range(7))
    stage.do(METHOD, [B], range(5), range(7))
    lost = stage.do(METHOD, [A, B], range(5), [0, 1, 2])
    some = [0, 3, 4, 5, 6]
    stage.do(BARRIER, [A], some, some)
    to_copy = stage.showing(COPY, [stage.shown(A, some)])
    stage.take(to_copy, [3, 4, 5])
    stage.do(BARRIER, [B], some, [3, 4])
    stage.lose(6)

    def all_but(silent: int) -> Mail:
        return lambda sender, _, payload: None if (sender, payload[0]) == (silent, Type.HISTORY_REPLY) else payload

    stage.go(1.0, all_but(2))
    assert stage.knows(6, A)
    assert not stage.knows(6, B)
    stage.go(2.0, all_but(5))
    stage.take(to_copy, [0])
    stage.do(METHOD, [A], some, range(7))
    for server in (5, 0) if stage.is_whole(6) else ():
        stage.lose(server)
        stage.go(2.0)
    assert lost not in stage.held(B)[6]
