"""A copy of a disk whose starts only b+1 others have noted (docs/internals/lost-data.md, "Starts")."""

from copy import deepcopy

import pytest

from qunfs.protocol.model.history import Kind
from qunfs.protocol.replica.startup import Outdated
from tests.protocol.adversaries.forgetting import Forgetting, announces, without
from tests.simulation.scripted import A

RESTORED = 3
NEAR = (0, 1)


def _reaches_only_the_near(sender: int, receiver: int, payload: bytes) -> bytes | None:
    pair = {sender, receiver}
    return None if RESTORED in pair and pair.isdisjoint(NEAR) else payload


def _restored_after(intervals: int, t: int = 1) -> Forgetting:
    """Nobody lies.  All links are sound again when the copy starts, and server 1 is the slowest to reply."""
    stage = Forgetting([A], b=1, t=t)
    up = range(stage.quorums.q)
    copy = deepcopy(stage.rows[RESTORED])
    for _ in range(intervals):
        stage.do(Kind.METHOD, [A], up, up)
        stage.announce_start(RESTORED)
        stage.go(0.2, _reaches_only_the_near)
        stage.now += 10.0
        stage.ahead_s -= 10.0  # the stage stamps all updates with one time
    stage.oracles.lost(RESTORED)
    stage.put_back(RESTORED, copy)
    return stage


@pytest.mark.parametrize("intervals", [10, 40])
def test_a_copy_is_found_out_or_serves_once_all_have_replied(intervals: int) -> None:
    stage = _restored_after(intervals)
    try:
        stage.go(0.2, without(1))
        stage.go(30.0)
    except Outdated:
        return
    assert stage.is_whole(RESTORED), stage.replicas[RESTORED].status()["stage"]


def test_late_replies_expose_a_copy_that_a_quorum_has_let_pass() -> None:
    """Two faults are tolerated.  Without the two near servers, and with 8 down, no quorum would ever note its start."""
    stage = _restored_after(40, t=2)
    stage.go(0.1, lambda *mail: None if announces(mail[-1]) else without(*NEAR)(*mail))
    assert stage.replicas[RESTORED].status()["stage"] == "announcing"
    with pytest.raises(Outdated):
        stage.go(5.0, without(8))
