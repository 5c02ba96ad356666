"""A server that starts with an old copy of its disk, or with another disk, is found out (lost-data.md, "Starts").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.  Four servers of which
one may be faulty, quorums of three, where nothing else is said.
"""

from copy import deepcopy

import pytest

from qunfs.protocol.model.errors import StorageError
from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.messages import (
    StartupReply,
    Type,
)
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.startup import Stage as Begun
from tests.protocol.adversaries.disk_steps import appends, rebuilds_all_but_b, starts_with
from tests.protocol.adversaries.forgetting import Forgetting, Mail, announces, without
from tests.simulation.scripted import A, B

METHOD = Kind.METHOD
BARRIER = Kind.BARRIER


def test_a_copy_that_was_made_while_the_server_ran_is_found_out() -> None:
    """Server 3 gets back a copy of its disk that lacks what it has accepted since."""
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    rows = deepcopy(stage.rows[3])
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    stage.announce_start(3)
    stage.go(1.0)
    stage.put_back(3, rows)
    with pytest.raises(Outdated):
        stage.go(2.0)


def test_a_server_that_accepts_nothing_does_not_say_that_it_is_there() -> None:
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    stage.announce_start(3)
    incarnations = stage.replicas[0]._incarnations
    stage.go(1.0)
    before = incarnations.all()
    stage.announce_start(3)
    stage.go(1.0)
    assert incarnations.all() == before


def test_a_mark_that_nobody_has_heard_is_made_again() -> None:
    """Server 3 accepts something, and cannot reach the others in the moment in which it tells them of one more start.
    It never does so again, and a copy of its disk that is put back hours later passes for all that it knew.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    rows = deepcopy(stage.rows[3])
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    stage.announce_start(3)
    stage.go(1.0, without(3))
    for _ in range(5):
        stage.announce_start(3)
        stage.go(10.0)
    stage.put_back(3, rows)
    with pytest.raises(Outdated):
        stage.go(2.0)


def test_copies_of_a_disk_are_found_out_while_its_server_learns() -> None:
    """Server 3 has learnt A, and waits for somebody who uses B, which may take for ever.  Meanwhile it accepts updates
    of A and never tells the others of one more start: a copy of its disk from before passes for all that it knew.
    """
    stage = rebuilds_all_but_b()
    rows = deepcopy(stage.rows[3])
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    for _ in range(5):
        stage.announce_start(3)
        stage.go(10.0)
    stage.put_back(3, rows)
    with pytest.raises(Outdated):
        stage.go(2.0)


class _ComesLater(Forgetting):
    """Server 3 reaches nobody at first."""

    def go(self, seconds: float, mail: Mail | None = None) -> None:
        super().go(seconds, mail or without(3))


def test_a_power_cut_does_not_make_a_server_new() -> None:
    """A client updates A in a new cluster, then the power fails everywhere, and the disk of server 3 does not survive
    it.  That it had ever started the others have noted in memory only: it passes for a server that has never been
    there, and what it accepted is lost.
    """
    stage = _ComesLater([A], b=0, t=1)
    stage.go(1.0, lambda _sender, _receiver, payload: payload)
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    for server in range(3):
        stage.start(server)
    stage.lose(3)
    stage.go(3.0, lambda _sender, _receiver, payload: payload)
    assert stage.entries([0, 2, 3], A) == [(b"x1",)]


def test_copies_are_found_out_after_a_power_cut() -> None:
    """Server 3 accepts something, and tells the others of one more start, who note that in memory only.  For an hour
    nobody updates anything.  Then the power fails everywhere, and an old copy of 3's disk passes for all that it knew.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    for server in range(4):
        stage.announce_start(server)
        stage.go(1.0)
    rows = deepcopy(stage.rows[3])
    stage.do(METHOD, [A], range(3), [0, 1, 3])
    for server in range(4):
        stage.announce_start(server)
    stage.go(1.0)
    for _ in range(360):
        stage.now += 10.0
        for server in range(4):
            stage.announce_start(server)
        stage.go(0.1)
    for server in range(4):
        stage.start(server)
    stage.put_back(3, rows)
    with pytest.raises(Outdated):
        stage.go(3.0)


def test_copies_from_before_a_server_has_learnt_are_found_out() -> None:
    """Seven servers, two may be faulty.  Server 6 learns y, which 0, 1 and 2 have accepted, tells a client that it has
    it, and nobody of one more start, since it has accepted nothing.  A copy of its disk from before that passes for all
    that it knew.  It does not learn y again without 0; when 3 accepts y, the client takes it for established, and it is
    lost.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.lose(6)
    stage.go(1.0, lambda _sender, _receiver, payload: None if payload[0] == Type.HISTORY_REPLY else payload)
    rows = deepcopy(stage.rows[6])
    update = stage.showing(METHOD, [stage.shown(A, range(5))])
    stage.take(update, [0, 1, 2])
    stage.go(2.0, without(5))
    stage.take(update, [6])
    for _ in range(3):
        stage.announce_start(6)
        stage.go(1.0)
    stage.oracles.lost(6)
    stage.put_back(6, rows)
    try:
        stage.go(2.0, without(0))
    except Outdated:
        return
    stage.take(update, [3])
    assert stage.entries(range(2, 7), A) == [(b"x1", b"x2")]


def test_a_server_learns_how_often_others_have_started_in_whatever_order_it_hears_that() -> None:
    """Nine servers, one of two faulty ones may lie.  8 has told some of more starts than others when it goes down.  0
    loses its disk, and hears of them from those first that know of few: it looks only at the number that it has just
    heard, of which no other has told it yet, and notes none.  When that has happened to enough, an old copy of 8's disk
    passes.
    """
    stage = Forgetting([A], b=1, t=2)
    for least in range(3):
        stage.do(METHOD, [A], range(7), range(9))
        stage.announce_start(8)

        def few(sender: int, receiver: int, payload: bytes, least: int = least) -> bytes | None:
            return None if sender == 8 and payload[0] == Type.STARTUP_QUERY and receiver < least else payload

        stage.go(0.1, few)
    incarnations = [replica._incarnations for replica in stage.replicas.values()]
    known = sorted(one.all()[8] for one in incarnations[1:8])
    assert len(set(known)) == 2
    stage.lose(0)

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """8 is down, and replies of those that have not noted yet that 0 lives another life are lost."""
        incarnation = stage.replicas[0]._startup
        if (
            payload[0] == Type.STARTUP_REPLY
            and receiver == 0
            and incarnation is not None
            and incarnation.stage is Begun.ANNOUNCING
        ):
            _, reply = parse_reply_untrusted(payload)
            assert isinstance(reply, StartupReply)
            if not reply.incarnations[0][0]:
                return None
        return without(8)(sender, receiver, payload)

    stage.go(2.0, mail)
    assert stage.is_whole(0)
    assert stage.replicas[0]._incarnations.all()[8] >= known[0]


def test_two_disks_that_have_counted_as_many_starts_are_not_alike() -> None:
    """Server 3 starts twice, and stops each time before anybody has heard of that.  It goes on with a copy of its disk
    from before, which lacks nothing, accepts an update, and has the others note that.  By then it has counted as many
    starts as on the first disk: when that is put back a day later, it passes for all that 3 knew.  The update that a
    client was told of is lost.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    rows = deepcopy(stage.rows[3])
    for _ in range(2):
        stage.start(3)
        stage.go(0.1, lambda sender, _, payload: None if sender == 3 and announces(payload) else payload)
    first = stage.rows[3]
    stage.put_back(3, rows)
    stage.go(2.0)
    assert stage.is_whole(3)
    client = appends(stage, [0, 1, 3])
    stage.serve(client, [0, 1, 3])
    assert client.completions
    for _ in range(3):
        stage.announce_start(3)
        stage.go(10.0)
    starts_with(stage, 3, first)
    assert stage.entries([0, 2, 3], A) == [(b"x1", b"new")]


def test_the_disk_of_another_server_is_not_taken_for_its_own() -> None:
    """The disk of server 3 is lost, and somebody copies that of 2 to it, so that it has less to fetch.  Both had
    started as often, as servers do that work together.  So 3 takes for its own past what 2 had accepted, and has
    forgotten what only it had: an update that a client was told of is lost.
    """
    stage = Forgetting([A, B], b=0, t=1)
    for obj in (A, B):
        stage.do(METHOD, [obj], range(3), range(4))
    client = appends(stage, [0, 1, 3])
    stage.serve(client, [0, 1, 3])
    assert client.completions
    stage.do(METHOD, [B], range(3), range(3))
    for _ in range(3):
        for server in range(4):
            stage.announce_start(server)
        stage.go(10.0)
    with pytest.raises(StorageError, match="of server 2"):
        starts_with(stage, 3, deepcopy(stage.rows[2]))
    stage.lose(3)
    stage.go(3.0)
    assert stage.entries([0, 2, 3], A) == [(b"x1", b"new")]
