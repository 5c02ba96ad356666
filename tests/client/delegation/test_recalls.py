"""The rules of docs/internals/leases.md, "Recalls"."""

from collections.abc import Iterable
from dataclasses import replace
from itertools import count, cycle, islice

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.update_batching import Group, as_member
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.lease import OPEN, LeaseState, new_lease, pass_for_all
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import CHAIN, GROUP
from qunfs.protocol.model.protocol_numbers import PACED_MARKS
from tests.support.delegation_calls import (
    DIR,
    FILE,
    NEW,
    chmod,
    create,
    file,
    link,
    on_lease,
    remove,
    stat,
    take,
)
from tests.support.delegation_harness import Actor, DelegationHarness

PREVIOUS = replace(DEFAULT_LIMITS, protocol=PACED_MARKS - 1)


def _hoard(hoarder: Actor, number: int) -> bytes:
    """Open another lease, which is never returned."""
    passes = hoarder.client._context.exemptions
    for client in (1, 3):
        passes.add_returned(pass_for_all(new_lease(client, b"any", 0)))
    lease = new_lease(hoarder.origin.principal, number.to_bytes(3, "big"), 1)
    assert hoarder.end(hoarder.begin(on_lease(OPEN, lease))).error is None
    return lease


def _takes_root(hoarder: Actor, number: int) -> bool:
    """Return whether the root can be taken under another lease, without a recall."""
    return hoarder.do(take(ROOT, _hoard(hoarder, number))).ok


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


def test_a_holder_is_waited_for_however_many_mounts_of_its_client_have_died(stage: DelegationHarness) -> None:
    holder = stage.holder()
    dead = Actor(stage, 1)
    for number in range(7):
        assert dead.do(create(ROOT, b"%d" % number, file(number + 1)).under(_hoard(dead, number))).ok
        assert stage.other.seconds_for(chmod(file(number + 1), 0o600)) > 2.2
    assert holder.knows(stat(FILE))
    stage.other.do(chmod(FILE, 0o600))
    assert holder.mode_of(FILE) == 0o600


def test_a_holder_is_waited_for_however_often_its_client_has_delayed_the_update(stage: DelegationHarness) -> None:
    mount = Actor(stage, 3)
    other = stage.other
    assert _takes_root(mount, 0)
    ticket = other.begin(chmod(ROOT, 0o777))
    for number in range(1, 7):
        stage.until(lambda number=number: other.counters["recalls"] == number)
        assert _takes_root(mount, number)
    last_taken = stage.now
    assert other.reply(ticket).ok
    assert stage.now > last_taken + 2.2


def test_ever_new_leases_of_several_clients_do_not_starve_an_update(stage: DelegationHarness) -> None:
    hoarders = [Actor(stage, 1), Actor(stage, 3)]
    assert _takes_root(hoarders[0], 0)
    ticket = stage.other.begin(chmod(ROOT, 0o777))
    for number in range(1, 11):
        stage.wait(2)
        _takes_root(hoarders[number % 2], number)
    assert stage.other.reply(ticket).ok
    assert stage.other.counters["recalls"] == 9


@pytest.mark.parametrize(
    ("skews_s", "at_first"),
    [([0], 9), ([599, -599], 10), ([-599, 599], 9), ([-599] * 9 + [*range(-539, 600, 60), 599], 28)],
    ids=["true", "future-past", "past-future", "rising"],
)
def test_an_object_gets_one_new_lease_a_minute_whatever_the_dates(stage, skews_s, at_first) -> None:
    hoarder = Actor(stage, 3)
    numbers = count()

    def taken(skews_s: Iterable[int]) -> int:
        results = []
        for hoarder.skew_s in skews_s:
            results.append(_takes_root(hoarder, next(numbers)))
        return sum(results)

    assert taken(islice(cycle(skews_s), 40)) == at_first
    for _ in range(2):
        stage.wait(60)
        assert taken([min(skews_s), max(skews_s)] * 2) == 1


def test_taking_an_object_again_under_one_lease_is_not_counted(stage: DelegationHarness) -> None:
    holder = stage.holder()
    assert all(holder.do(take(FILE, holder.lease)).ok for _ in range(10))


def test_clocks_that_were_set_back_do_not_prevent_delegations(stage: DelegationHarness) -> None:
    mount = Actor(stage, 3)
    stage.set_clocks(86400)
    assert _takes_root(mount, 0)
    assert _takes_root(mount, 1)
    stage.set_clocks(0)
    assert _takes_root(Actor(stage, 3), 2)


def test_the_previous_protocol_has_no_pace(stage: DelegationHarness) -> None:
    mount = Actor(stage, 3)
    for replica in stage.replicas.values():
        replica.limits = PREVIOUS
    mount.client.use_limits(PREVIOUS)
    assert all(_takes_root(mount, number) for number in range(12))


@pytest.mark.parametrize("method", [None, GROUP, CHAIN])
def test_the_previous_protocol_is_no_way_around_the_pace(stage: DelegationHarness, method: str | None) -> None:
    hoarder = Actor(stage, 3)
    hoarder.client.use_limits(PREVIOUS)
    assert _takes_root(hoarder, 0)
    call = take(ROOT, _hoard(hoarder, 1))
    if method is not None:
        batch = Group()
        batch.add(as_member(call, stage.wall_ns, PREVIOUS.protocol), frozenset())
        call = batch.call(method)
        hoarder.client.use_limits(DEFAULT_LIMITS)
    assert isinstance(hoarder.end(hoarder.begin(call)).error, OperationRefused)


def test_a_refused_delegation_fails_no_other_update(stage: DelegationHarness) -> None:
    mount = Actor(stage, 3)
    mount.client.use_limits(PREVIOUS)
    assert _takes_root(mount, 0)
    taking, change = mount.queue(ROOT, take(ROOT, _hoard(mount, 1)), chmod(ROOT, 0o777))
    assert isinstance(mount.end(taking).error, OperationRefused)
    assert mount.reply(change).ok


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
