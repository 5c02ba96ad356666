"""Hints for waiting lockers, from real replicas to a real client."""

import pytest

from qunfs.client.locks.ranges import EVERYTHING
from qunfs.objects.ids import ROOT, type_of
from qunfs.objects.lock_names import CLIENT_BYTES, NAME_BYTES, badge_of
from qunfs.objects.locks import PUBLISH
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.messages import StatusReply, Watch
from qunfs.protocol.model.packing import pack
from qunfs.protocol.replica import row_watches
from qunfs.protocol.replica.row_watches import RowWatches
from tests.support.delegation_calls import NEW, USER, chmod, create
from tests.support.delegation_harness import Actor, DelegationHarness


def name_of(actor):
    return actor.origin.principal.to_bytes(CLIENT_BYTES, "big").ljust(NAME_BYTES, b"n")


def publish(actor, *wanted):
    argument = pack((name_of(actor), True, False, False, 0, True, b"", (), wanted, ()))
    call = Call(PUBLISH, ((NEW, type_of(NEW)),), argument, USER, NEW, lease=badge_of(actor.origin.principal))
    assert actor.end(actor.begin(call)).error is None


def watch(actor, name=None):
    ticket = actor.client.submit_watch(Watch(NEW, name or name_of(actor)), actor.now())
    actor.go_on()
    actor.harness.wait(0.1)
    return ticket


@pytest.fixture
def lockers():
    """A holder and two waiters, in the order in which they are served."""
    stage = DelegationHarness()
    actors = [Actor(stage, client) for client in (1, 2, 3)]
    assert actors[0].do(create(ROOT, b"lock")).ok
    for actor in actors:
        publish(actor, EVERYTHING)
    return actors


def test_only_the_next_waiter_gets_a_hint_and_only_when_it_is_due(lockers):
    holder, first, second = lockers
    due = watch(first)
    later = watch(second)
    holder.do(chmod(NEW, 0o666))
    holder.harness.wait(5)
    assert due not in first.completions
    assert first.client.overdue(first.now()) == []
    publish(holder)
    holder.harness.wait(0.1)
    assert first.completions[due].error is None
    assert later not in second.completions
    holder.harness.wait(20)
    assert second.completions[later].error is None


def test_an_offer_that_came_first_is_not_missed(lockers):
    holder, first, _ = lockers
    publish(holder)
    assert watch(first) in first.completions


@pytest.mark.parametrize("name", [2, b"short", b"x" * 5000], ids=["another's", "short", "long"])
def test_only_a_clients_own_claim_can_be_watched(lockers, name):
    holder, first, second = lockers
    own = watch(first)
    assert watch(second, name_of(first) if name == 2 else name) in second.completions
    publish(holder)
    holder.harness.wait(0.1)
    assert own in first.completions


def test_a_liar_and_a_replica_that_is_behind_wake_nobody(lockers):
    _, first, _ = lockers
    ticket = watch(first)
    (phase,) = first.client.rpc._phases.values()
    assert phase.replies == 1  # The spare replica has no claims.
    first.receive(next(s for s in range(6) if not phase.replied >> s & 1), StatusReply({}).pack(phase.number))
    first.harness.wait(1)
    assert ticket not in first.completions


@pytest.mark.pure
def test_watches_are_bounded(monkeypatch):
    monkeypatch.setattr(row_watches, "WATCHES_MAX", 2)
    watches = RowWatches()
    for request, key in enumerate([b"a", b"b", b"b", b"c"]):
        watches.add(NEW, key, request)
    watches.written(NEW, [b"a", b"b", b"c", b"c"])
    assert watches.due == [2, 3]
