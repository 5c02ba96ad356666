"""Others have noted a later start in a server's life than it can count to (docs/internals/lost-data.md, "Starts")."""

from copy import deepcopy

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import StartupQuery, StartupReply, Type
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.replica.incarnation_numbering import MARK_BITS
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.forgetting import Forgetting, announces, cut, without
from tests.simulation.scripted import A


def test_a_successor_learns_although_one_server_got_the_new_keys_late() -> None:
    """That server hears of the new life from the others, while it still takes the liar for its owner."""
    replaced = 5
    behind = 4
    stage = Forgetting([A], b=1, t=1)
    record = stage.do(Kind.METHOD, [A], range(5), range(6))
    stage.lose(replaced)
    stage.go(2.0, lambda *mail: cut(replaced, behind)(*mail) if announces(mail[-1]) else mail[-1])
    incarnation, _ = stage.replicas[behind].status()["lives"][replaced]
    assert incarnation != 0
    stage.step(
        behind, Origin(True, replaced, 0), StartupQuery(incarnation, 1_000 << MARK_BITS | 1, settled=True).pack(1)
    )
    stage.go(30.0)
    stage.start(replaced)
    stage.go(30.0)
    assert stage.is_whole(replaced), stage.replicas[replaced].status()["stage"]
    assert stage.stores[replaced].history(A).latest == record


def test_a_copy_is_found_out_or_serves_although_a_liar_was_among_those_that_noted() -> None:
    """One liar and one restored disk are two faults at t = 2.  All links are sound when the copy starts."""
    restored = 8
    liar = 0
    near = (0, 1, 2, 3)
    stage = Forgetting([A], b=1, t=2)
    copy = deepcopy(stage.rows[restored])
    before = tuple(stage.replicas[liar].status()["lives"])

    def reaches_only_the_near(sender: int, receiver: int, payload: bytes) -> bytes | None:
        pair = {sender, receiver}
        return None if restored in pair and pair.isdisjoint(near) else payload

    def denies(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if sender != liar or payload[0] != Type.STARTUP_REPLY:
            return payload
        return StartupReply(False, before, True).pack(parse_reply_untrusted(payload)[0])

    for _ in range(40):
        stage.do(Kind.METHOD, [A], range(2, 9), range(2, 9))
        stage.announce_start(restored)
        stage.go(0.2, reaches_only_the_near)
        stage.now += 10.0
        stage.ahead_s -= 10.0  # the stage stamps all updates with one time
    stage.oracles.lost(restored)
    stage.put_back(restored, copy)
    try:
        stage.go(0.2, lambda s, r, payload: without(1, 2)(s, r, payload) and denies(s, r, payload))
        stage.go(30.0, denies)
    except Outdated:
        return
    assert stage.is_whole(restored), stage.replicas[restored].status()["stage"]
