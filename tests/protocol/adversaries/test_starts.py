"""Starts that no quorum notes, and lives that only one server tells of (lost-data.md, "Incarnations" and "Starts")."""

from copy import deepcopy

import pytest

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import IncarnationsReply
from qunfs.protocol.replica.startup import Outdated
from tests.protocol.adversaries.forgetting import Forgetting, Mail, cut, without
from tests.simulation.scripted import A

UP = range(5)


def _link_broken_and_one_down(sender: int, receiver: int, payload: bytes) -> bytes | None:
    return cut(0, 1)(sender, receiver, payload) and without(5)(sender, receiver, payload)


def _work(stage: Forgetting, intervals: int, mail: Mail) -> None:
    """Servers 0 to 4 accept an update between any two marks."""
    for _ in range(intervals):
        stage.do(Kind.METHOD, [A], UP, UP)
        for server in UP:
            stage.announce_start(server)
        stage.go(0.5, mail)
        stage.now += 10.0


def _warning(stage: Forgetting) -> list[int]:
    return [server for server, replica in stage.replicas.items() if replica.status().get("unnoted")]


def test_a_broken_link_and_a_server_that_is_down_stop_nobody() -> None:
    stage = Forgetting([A], b=1, t=1)
    _work(stage, 1, _link_broken_and_one_down)
    assert _warning(stage) == [], "it may still be on its way"
    _work(stage, 5, _link_broken_and_one_down)
    assert len(stage.oracles.entries(A)) == 6
    assert _warning(stage) == [0, 1]
    stage.go(0.5, cut(0, 1))
    assert _warning(stage) == []


def test_a_server_that_reaches_no_other_serves_on_and_says_so() -> None:
    stage = Forgetting([A], b=1, t=1)
    _work(stage, 4, without(3))
    assert len(stage.oracles.entries(A)) == 4
    assert _warning(stage) == [3]


def test_a_copy_from_the_time_of_a_broken_link_is_found_out() -> None:
    stage = Forgetting([A], b=1, t=1)
    _work(stage, 3, _link_broken_and_one_down)
    copy = deepcopy(stage.rows[0])
    _work(stage, 3, _link_broken_and_one_down)
    stage.oracles.lost(0)
    stage.put_back(0, copy)
    with pytest.raises(Outdated):
        stage.go(1.0)


def test_a_disk_whose_starts_nobody_has_heard_does_not_outnumber_the_next() -> None:
    """Server 3 is cut off for long, and then goes on with a copy.  After that its first disk is the older one."""
    stage = Forgetting([A], b=1, t=1)
    copy = deepcopy(stage.rows[3])
    for _ in range(20):
        stage.replicas[3]._startup.announce_start(True, stage.now)
        stage.go(0.3, without(3))
    stage.commit(3)
    first = stage.rows[3]
    stage.put_back(3, copy)
    stage.go(1.0)
    _work(stage, 2, without())
    stage.oracles.lost(3)
    stage.put_back(3, first)
    with pytest.raises(Outdated):
        stage.go(1.0)


def test_one_liar_gives_no_server_a_new_life() -> None:
    stage = Forgetting([A], b=1, t=1)
    for _ in range(3):
        stage.now += 61.0
        for server in UP:
            stage.post(5, server, IncarnationsReply((stage.incarnation(-1),) * 5 + (0,)).pack())
        stage.go(2.0)
        assert [stage.replicas[server].greeting() for server in UP] == [b""] * 5
        assert all(stage.is_whole(server) for server in UP)
