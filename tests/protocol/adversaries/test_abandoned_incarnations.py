"""An incarnation that a server has given up costs no data when others note it later (lost-data.md, "Incarnations").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.  Four servers of which
one may be faulty, quorums of three, where nothing else is said.
"""

import pytest

from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.messages import (
    Type,
)
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.store.interface import MemoryRows
from tests.protocol.adversaries.disk_steps import appends, starts_with
from tests.protocol.adversaries.forgetting import Forgetting, heard_by_one, without
from tests.simulation.scripted import A
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, pack

METHOD = Kind.METHOD


def test_a_server_is_not_outdated_by_a_life_that_it_has_left() -> None:
    """Seven servers, two may be faulty: 6 tells only 0 of a new life, loses its disk again, and its clock is set back.
    It becomes whole in an earlier life than that; when 0 reaches the others they note the later one all the same, and
    after a restart 6 throws away data that lacks nothing.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.do(METHOD, [A], range(5), range(7))
    stage.ahead_s = 100.0
    stage.lose(6)
    stage.go(0.5, heard_by_one(6, 0))
    stage.ahead_s = 0.0
    stage.lose(6)
    stage.go(3.0, without(0))
    assert stage.is_whole(6)
    stage.go(3.0)
    stage.start(6)
    stage.go(3.0)
    assert stage.is_whole(6)


def _has_left_an_incarnation(starts: int = 1) -> Forgetting:
    """Seven servers, two may be faulty: 6 has told only 0 of a new life, lost its disk again, and had its clock set
    back.

    It is whole in an earlier life than that, of which 0 has not heard.
    """
    stage = Forgetting([A], b=0, t=2)
    stage.ahead_s = 100.0
    stage.lose(6)
    stage.go(0.5, heard_by_one(6, 0))
    for _ in range(starts - 1):
        stage.start(6)
        stage.go(0.5, heard_by_one(6, 0))
    stage.ahead_s = 0.0
    stage.lose(6)
    stage.go(3.0, without(0))
    assert stage.is_whole(6)
    return stage


def test_a_disk_that_is_lost_in_a_life_that_was_given_up_before_is_missed() -> None:
    """Server 6 goes on under the number of a life that it had given up as soon as it has noted that itself, and accepts
    an update.  It loses its disk before the others have noted that life, and begins one that is earlier: they take the
    later one for it, and count what it has forgotten.  A client is told that its update is done, and it is lost.
    """
    stage = _has_left_an_incarnation()

    def only_6_hears(sender: int, receiver: int, payload: bytes) -> bytes | None:
        return None if payload[0] == Type.INCARNATIONS_REPLY and receiver != 6 and sender != 0 else payload

    stage.go(1.5, only_6_hears)
    client = stage.client()
    for server in range(7):
        client.connected(server, stage.now)
    stage.greet(client, range(7))
    stage.oracles.touched[b"new"] = (A,)
    call = Call("ledger.append", ((A, LEDGER),), pack((b"new", None)), CREDENTIALS, A, fresh=frozenset((A,)))
    client.submit_update(call, stage.now)
    stage.serve(client, [6])
    stage.lose(6)
    client.disconnected(6, stage.now)
    stage.go(0.3, lambda _sender, _receiver, payload: None if payload[0] == Type.INCARNATIONS_REPLY else payload)
    stage.go(3.0)
    stage.greet(client, range(6))
    stage.serve(client, range(4))
    assert not client.completions or stage.entries(range(2, 7), A) == [(b"new",)]


def test_a_server_that_was_down_learns_anew_if_a_life_that_it_has_left_is_noted() -> None:
    """Server 6 is whole in an earlier life than one that it had told only 0 of.  While it is down for a moment, 0
    reaches the others, and they note the later one.  6 cannot tell that it has never said anything in that.
    """
    stage = _has_left_an_incarnation()
    stage.go(3.0, without(6))
    stage.start(6)
    with pytest.raises(Outdated):
        stage.go(3.0)
    stage.lose(6)
    stage.go(3.0)
    assert stage.is_whole(6)


def test_a_server_goes_on_in_a_life_that_it_has_left_with_the_starts_of_that() -> None:
    """The same, but 6 is up, and goes on under the number of the life that it had left.  It had started three times in
    that, which 0 remembers, and counts its starts anew: at the next one it takes its data for an old copy.
    """
    stage = _has_left_an_incarnation(starts=3)
    stage.go(3.0)
    stage.start(6)
    stage.go(3.0)
    assert stage.is_whole(6)


def test_a_disk_on_which_a_life_was_given_up_is_old_when_its_server_has_lived_it() -> None:
    """The disk of server 3 is not mounted when it starts, three times: it begins a life in the empty directory below,
    and only 0 hears of it.  Then it has its disk again.  Before it has heard from enough what they know of it, it hears
    of that life, and goes on under its number, as if it had never started in it.  Next day the disk is not mounted
    again: 3 takes up what is in the directory below, in the same life, and what it has accepted on its disk still
    counts.  A client is told that its update is done, and it is lost.
    """
    stage = Forgetting([A], b=0, t=1)
    disk = stage.rows[3]
    stage.put_back(3, MemoryRows())
    stage.go(0.2, heard_by_one(3, 0))
    for _ in range(2):
        stage.start(3)
        stage.go(0.2, heard_by_one(3, 0))
    below = stage.rows[3]
    stage.put_back(3, disk)
    late: list[bytes] = []

    def slow(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """What others reply to server 3 takes a while, except for the first reply of 1."""
        if (receiver, payload[0]) != (3, Type.STARTUP_REPLY):
            return payload
        late.extend([payload] if sender == 2 else [])
        return payload if sender == 1 and not stage.replicas[3]._startup._replies else None

    stage.go(0.1, lambda sender, receiver, payload: slow(sender, receiver, payload) if sender else None)
    stage.go(1.5, slow)
    stage.post(2, 3, late[0])
    stage.go(0.1, lambda sender, receiver, payload: payload if payload == late[0] else slow(sender, receiver, payload))
    stage.go(3.0)
    assert stage.is_whole(3)
    client = appends(stage, [0, 1, 3], fresh=True)
    stage.serve(client, [3])
    for _ in range(3):
        stage.announce_start(3)
        stage.go(10.0)
    client.disconnected(3, stage.now)
    starts_with(stage, 3, below)
    stage.greet(client, [0, 1])
    client.tick(stage.now)
    stage.serve(client, [0, 1])
    assert not client.completions or stage.entries([0, 2, 3], A) == [(b"new",)]
