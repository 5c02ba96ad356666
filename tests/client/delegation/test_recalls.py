"""The rules of docs/internals/leases.md, "Recalls"."""

from dataclasses import replace

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.lease import OPEN, LeaseState, new_lease, pass_for_all
from tests.support.delegation_calls import (
    DIR,
    FILE,
    NEW,
    chmod,
    create,
    link,
    on_lease,
    remove,
    stat,
    take,
)
from tests.support.delegation_harness import Actor, DelegationHarness


def _hoard(hoarder: Actor, number: int) -> bytes:
    """Open another lease, which is never returned."""
    hoarder.client._context.exemptions.returned = pass_for_all(new_lease(3, b"any", 0))
    lease = new_lease(3, number.to_bytes(3, "big"), 1)
    assert hoarder.end(hoarder.begin(on_lease(OPEN, lease))).error is None
    hoarder.client._context.exemptions.add(pass_for_all(lease))
    return lease


def test_a_dead_holder_is_waited_for_once(stage: DelegationHarness) -> None:
    stage.holder().is_stopped = True
    assert 2.2 < stage.other.seconds_for(chmod(FILE, 0o600)) < 2.3
    assert stage.other.seconds_for(chmod(DIR, 0o700)) < 0.02


def test_the_wait_begins_when_the_recall_is_complete(stage: DelegationHarness) -> None:
    holder = stage.holder()
    watcher = stage.other
    slow = Actor(stage, 3)
    slow.request_s = 0.5
    ticket = slow.begin(chmod(FILE, 0o600))
    while stage.state_of(holder.lease) is LeaseState.OPEN:
        stage.wait(0.02)
    holder.is_stopped = True
    slow.request_s = watcher.request_s
    assert holder.knows(stat(FILE))
    assert slow.reply(ticket).ok
    assert not holder.knows(stat(FILE))


def test_holders_can_recall_each_other(stage: DelegationHarness) -> None:
    one = stage.holder(Mode.ASYNC)
    two = Actor(stage, 3, Mode.ASYNC)
    two.get_busy()
    two.do(create(ROOT, b"new"))
    began = stage.clock.now
    first = one.begin(link(NEW, DIR, b"both"))
    second = two.begin(link(NEW, DIR, b"both"))
    assert one.reply(first).ok != two.reply(second).ok
    assert stage.clock.now - began < 1


def test_concurrent_updates_share_the_recall_of_a_returned_lease(stage: DelegationHarness) -> None:
    objects = (ROOT, DIR, FILE)
    holder = stage.holder()
    holder.client.resign(stage.now)
    stage.wait(1)
    other = stage.other
    other.request_s = other.reply_s = 0.02
    before = other.counters["updates"]
    tickets = [other.begin(chmod(obj, 0o777)) for obj in objects]
    assert all(other.reply(ticket).ok for ticket in tickets)
    assert other.counters["updates"] - before == len(objects) + 1


def test_waiting_for_a_hoarder_ends(stage: DelegationHarness) -> None:
    hoarder = Actor(stage, 3)
    waited = 0.0
    for number in range(10):
        hoarder.do(take(ROOT, _hoard(hoarder, number)))
        waited += stage.other.seconds_for(chmod(ROOT, 0o777))
    assert 10 < waited < 14
    stage.wait(30)
    hoarder.do(take(ROOT, _hoard(hoarder, 10)))
    assert stage.other.seconds_for(chmod(ROOT, 0o777)) > 2


def test_ever_new_leases_do_not_starve_an_update(stage: DelegationHarness) -> None:
    hoarder = Actor(stage, 3)
    other = stage.other
    hoarder.do(take(ROOT, _hoard(hoarder, 0)))
    ticket = other.begin(chmod(ROOT, 0o777))
    for number in range(1, 5):
        stage.until(lambda number=number: other.counters["recalls"] == number)
        hoarder.do(take(ROOT, _hoard(hoarder, number)))
    assert other.reply(ticket).ok
    assert other.counters["recalls"] == 4


@pytest.mark.parametrize("free_space", [SpaceLevel.ENOUGH, SpaceLevel.LOW])
def test_a_lease_that_was_never_opened_stops_no_removal(stage: DelegationHarness, free_space: SpaceLevel) -> None:
    Actor(stage, 3).do(create(ROOT, b"new").under(new_lease(3, b"tag", 7)))
    stage.set_space(free_space)
    assert stage.other.seconds_for(remove(ROOT, b"new", NEW)) < 0.1


def test_a_lease_object_of_another_type_stops_nobody(stage: DelegationHarness) -> None:
    cheat = Actor(stage, 3)
    lease = new_lease(3, b"tag", 1)
    opening = on_lease(OPEN, lease)
    cheat.end(cheat.begin(replace(opening, objects=((opening.home, "other"),))))
    cheat.do(take(ROOT, lease))
    assert stage.other.seconds_for(chmod(ROOT, 0o777)) < 0.1
