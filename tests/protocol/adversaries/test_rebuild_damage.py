"""A damaged object neither misleads nor stops a server that is rebuilt (server/damaged_rows.py).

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
from qunfs.protocol.model.parsing import number_untrusted, parse_to_server_untrusted
from tests.protocol.adversaries.disk_steps import rebuilds_all_but_b
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import A, B

METHOD = Kind.METHOD
BARRIER = Kind.BARRIER
COPY = Kind.COPY


def test_who_does_without_an_object_says_nothing_of_it() -> None:
    """Seven servers, two may be faulty: server 6 learns, and what server 5 had of A is damaged.

    Without 4, which is slow, two servers are left that show what is established, and that are too few.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    established = stage.do(METHOD, [A], range(5), [0, 1, 4, 5, 6])
    stage.lose(6)

    def damaged(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] == Type.HISTORY_REPLY and sender == 5:
            return HistoryReply(True, ((A, b""),)).pack(number_untrusted(payload))
        return None if payload[0] == Type.HISTORY_REPLY and sender == 4 else payload

    stage.go(2.0, damaged)
    assert not stage.knows(6, A)
    stage.go(2.0, lambda sender, receiver, payload: payload if sender == 4 else damaged(sender, receiver, payload))
    assert established in stage.held(A)[6]


def test_a_damaged_object_does_not_stop_a_server_that_learns() -> None:
    """One row of A is damaged on the new disk of server 3, which still has to learn y on {A, B}, established meanwhile.
    Looking at A for that, the server stops as a whole, and again after each start.
    """
    stage = rebuilds_all_but_b()
    stage.do(COPY, [B], range(3), range(3))
    stage.stores[3]._damage(A)
    stage.stores[3].commit()
    stage.do(METHOD, [A, B], range(3), range(3))
    stage.go(2.0)
    assert stage.knows(3, B)


def test_an_object_of_which_all_is_gone_was_made_all_the_same() -> None:
    """Seven servers, two may be faulty: server 6 learns, and the disk of 5 has lost all rows of A, which 5 finds out
    when its log does not fit them.  It lists no such object, which 6 takes for one that 5 has never accepted anything
    of.  Without 4, which is slow, two servers are left that show what is established, and 6 learns what was before
    that.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.start(5)
    stage.go(1.0)
    stage.do(METHOD, [A], range(5), [0, 1, 4, 5, 6])
    for key in [key for key, _ in stage.rows[5].scan(b"") if key[1:9] == A.to_bytes(8, "big")]:
        stage.rows[5].delete(key)
    stage.start(5)
    stage.go(1.0)
    assert stage.stores[5].damaged == {A}
    stage.lose(6)
    stage.go(2.0, lambda sender, _, payload: None if (sender, payload[0]) == (4, Type.HISTORY_REPLY) else payload)
    assert not stage.knows(6, A)


def test_damage_that_is_found_when_time_passes_does_not_stop_a_server_that_learns() -> None:
    """Seven servers, two may be faulty.  Server 6 has fetched a version of A before it was started again, and that is
    damaged on its new disk.  Since B is damaged at 0, it waits a moment for 2, which is slow, and takes A over when
    that is over: then the server stops as a whole, and again after each start.
    """
    stage = Forgetting([A, B], b=0, t=2)
    stage.do(METHOD, [B], range(5), range(7))
    first = stage.do(METHOD, [A], range(5), range(7))
    second = stage.do(METHOD, [A], range(5), [0, 1, 2])
    stage.do(METHOD, [B], range(5), [1])
    stage.do(BARRIER, [B], range(5), range(5))
    stage.start(0)
    stage.go(0.5)
    stage.stores[0]._damage(B)
    stage.stores[0].commit()
    stage.lose(6)

    def without_second(_sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] != Type.SYNC:
            return payload
        _, question = parse_to_server_untrusted(payload, 0)
        assert isinstance(question, Sync)
        return None if question.target == second.lt else payload

    stage.go(1.0, without_second)
    stage.do(BARRIER, [A], [0, 1, 3, 4, 5], [0, 1, 3, 4, 5])
    stage.do(COPY, [A], [0, 1, 3, 4, 5], range(6))
    stage.start(6)
    (key,) = [key for key, _ in stage.rows[6].scan(b"v" + A.to_bytes(8, "big"), b"v" + (A + 1).to_bytes(8, "big"))]
    assert key.endswith(first.packed_lt)
    stage.rows[6].put(key, (stage.rows[6].get(key) or b"")[:-1])
    stage.start(6)
    stage.go(3.0, lambda sender, _, payload: None if (sender, payload[0]) == (2, Type.HISTORY_REPLY) else payload)
