"""The rules of qunfs/protocol/client/update.py."""

from dataclasses import replace

import pytest

from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationRefused, OutcomeUnknown, WrongClock
from qunfs.protocol.model.packing import pack
from qunfs.protocol.replica import duplicate_requests
from tests.support.delegation_calls import DIR, FILE, INCREMENT, chmod, create, mkdir, remove, stat
from tests.support.delegation_harness import USERS, Actor, DelegationHarness


def _unheard(stage: DelegationHarness, actor: Actor, call) -> int:
    """Begin an update that runs, while its client is paused and loses the replies."""
    actor.is_stopped = True
    ticket = actor.begin(call)
    stage.wait(1)
    return ticket


def _resumed(actor: Actor, ticket: int):
    actor.is_stopped = False
    actor.set_timer(actor.now())
    return actor.end(ticket)


def _set_clock_back(stage: DelegationHarness, actor: Actor) -> None:
    stage.now += 660
    actor.skew_s = -660


def _take_rights(stage: DelegationHarness, _actor: Actor) -> None:
    stage.rights[1] = replace(USERS, read_write=False)


@pytest.mark.parametrize(("obstacle", "refusal"), [(_set_clock_back, WrongClock), (_take_rights, OperationRefused)])
def test_a_refusal_after_an_attempt_without_replies_says_nothing(
    stage: DelegationHarness, obstacle, refusal: type
) -> None:
    actor = Actor(stage, 1)
    assert actor.end(actor.begin(INCREMENT)).result == pack(1)
    ticket = _unheard(stage, actor, INCREMENT)
    obstacle(stage, actor)
    error = _resumed(actor, ticket).error
    assert (type(error), type(error.refusal)) == (OutcomeUnknown, refusal)
    assert type(actor.end(actor.begin(INCREMENT)).error) is refusal, "this one is refused from the start"
    assert stage.other.end(stage.other.begin(INCREMENT)).result == pack(3)


def test_a_paused_clock_does_not_make_an_update_look_new(stage: DelegationHarness) -> None:
    actor = Actor(stage, 1)
    assert all(actor.do(call).ok for call in (mkdir(ROOT, b"dir", DIR), create(DIR, b"file", FILE), chmod(FILE, 0o600)))
    ticket = _unheard(stage, actor, chmod(FILE, 0o400))
    assert stage.other.do(remove(DIR, b"file", FILE)).ok
    stage.now += 7200
    stage.reap()
    actor.skew_s = -7200
    assert isinstance(_resumed(actor, ticket).error, OutcomeUnknown)


def test_a_new_update_of_a_reaped_file_is_told_that_it_is_gone(stage: DelegationHarness) -> None:
    actor = Actor(stage, 1)
    assert all(actor.do(call).ok for call in (mkdir(ROOT, b"dir", DIR), create(DIR, b"file", FILE)))
    assert stage.other.do(remove(DIR, b"file", FILE)).ok
    stage.now += 7200
    stage.reap()
    assert actor.do(chmod(FILE, 0o400)).status == actor.do(stat(FILE)).status != 0


@pytest.mark.pure
def test_an_attempt_that_has_lost_a_race_leaves_no_doubt(stage: DelegationHarness, monkeypatch) -> None:
    monkeypatch.setattr(duplicate_requests, "CLIENT_BYTES_MAX", 0)
    actor = Actor(stage, 1)
    assert actor.end(actor.begin(INCREMENT)).result == pack(1)
    for _ in range(18):
        twin = Actor(stage, 1)
        twin.skew_s = 60
        twin.end(twin.begin(INCREMENT))
    assert actor.end(actor.begin(INCREMENT)).result == pack(20)


def test_an_argument_that_replicas_would_not_read_is_not_sent(stage: DelegationHarness) -> None:
    error = stage.other.end(stage.other.begin(replace(INCREMENT, argument=bytes(65537)))).error
    assert (type(error), stage.other.counters["method"]) == (OperationRefused, 0)


def test_blocks_that_were_stored_in_the_far_future_may_have_any_age(stage: DelegationHarness) -> None:
    client = stage.other.client
    assert [client.is_fresh(client.wall_ns + seconds * 10**9) for seconds in (60, 86400)] == [True, False]
