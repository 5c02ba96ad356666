"""One correct server has heard of a start that the data in use never had (docs/internals/lost-data.md, "Starts")."""

from copy import deepcopy

import pytest

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import StartupQuery, StartupReply, Type
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.replica.incarnation_numbering import MARK_BITS
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.forgetting import Forgetting, Mail, heard_by_one, without
from tests.simulation.scripted import A

LIAR = 0
MISLED = 1
OWNER = 5


def _claims(stage: Forgetting, incarnation: int, count: int) -> Mail:
    """The liar says that it has noted so many starts of the owner."""

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        if (sender, receiver, payload[0]) != (LIAR, OWNER, Type.STARTUP_REPLY):
            return payload
        incarnations = list(stage.replicas[LIAR].status()["lives"])
        incarnations[OWNER] = (incarnation, count << MARK_BITS | 1)
        return StartupReply(False, tuple(incarnations), True).pack(parse_reply_untrusted(payload)[0])

    return mail


def _succeeded(*, keys_are_late: bool) -> tuple[Forgetting, int]:
    """A liar tells one server of a late start in its successor's life.  The successor learns everything."""
    stage = Forgetting([A], b=1, t=1)
    stage.do(Kind.METHOD, [A], range(5), range(6))
    incarnation = stage.incarnation()
    planted = StartupQuery(incarnation, 1_000_000 << MARK_BITS | 1, settled=True).pack(1)
    if not keys_are_late:
        stage.step(MISLED, Origin(True, OWNER, 0), planted)
    stage.lose(OWNER)
    stage.go(3.0)
    if keys_are_late:
        stage.step(MISLED, Origin(True, OWNER, 0), planted)
    assert stage.is_whole(OWNER)
    assert stage.replicas[LIAR].status()["lives"][OWNER][0] == incarnation
    return stage, incarnation


@pytest.mark.parametrize("keys_are_late", [False, True])
def test_the_next_liar_cannot_have_a_serving_successor_set_its_data_aside(keys_are_late: bool) -> None:
    stage, incarnation = _succeeded(keys_are_late=keys_are_late)
    stage.announce_start(OWNER)
    stage.go(1.0, _claims(stage, incarnation, 1_000_000))
    assert stage.is_whole(OWNER)


LATE_KEYS = pytest.mark.xfail(
    reason='a stated limit (docs/internals/lost-data.md, "Successors"): it waits for that server'
)


@pytest.mark.parametrize("keys_are_late", [False, pytest.param(True, marks=LATE_KEYS)])
def test_a_successor_restarts_while_one_server_is_down(keys_are_late: bool) -> None:
    stage, _ = _succeeded(keys_are_late=keys_are_late)
    stage.start(OWNER)
    stage.go(30.0, without(3))
    assert stage.is_whole(OWNER), stage.replicas[OWNER].status()["stage"]


def test_a_life_that_is_taken_up_again_keeps_the_data() -> None:
    """The disk was not mounted once, and the one liar had the empty one count from 31."""
    stage = Forgetting([A], b=1, t=1)
    record = stage.do(Kind.METHOD, [A], range(5), range(6))
    disk = deepcopy(stage.rows[OWNER])
    incarnation = stage.incarnation()
    lie, few = _claims(stage, incarnation, 31), heard_by_one(OWNER, MISLED)
    stage.lose(OWNER)
    stage.go(0.3, lambda s, r, payload: few(s, r, payload) and lie(s, r, payload))
    assert stage.replicas[OWNER].status()["stage"] == "announcing"
    stage.put_back(OWNER, disk)
    stage.go(1.0, without(MISLED))
    assert stage.is_whole(OWNER)
    stage.post(
        OWNER, 2, StartupQuery(incarnation, 32 << MARK_BITS | 1, settled=True).pack(1)
    )  # the empty one's, delayed
    lie = _claims(stage, incarnation, 1_000_000)
    stage.go(5.0, lie)
    assert stage.replicas[3].status()["lives"][OWNER][0] == incarnation
    assert stage.is_whole(OWNER)
    assert stage.stores[OWNER].history(A).latest == record
