"""Servers lose their disks, one after the other, and nobody else notices."""

import os

import pytest

from qunfs.protocol.model.messages import StartupQuery
from qunfs.protocol.replica.incarnation_numbering import MARK_BITS, incarnation_after
from qunfs.protocol.replica.state_machine import Send
from tests.simulation import disks, incarnation_liars
from tests.simulation.campaign import MODES
from tests.simulation.effects import EFFECTIVE, TOLD
from tests.simulation.plans import clean
from tests.simulation.runner import run
from tests.simulation.tally import OF_THE_PAST, PATHS, Tally
from tests.simulation.world import Plan, World

pytestmark = pytest.mark.full


def test_lost_disks_cost_nothing() -> None:
    plans = [Plan(seed, mode=mode, workload="disks") for seed in range(1000, 1014) for mode in MODES]
    plans += [Plan(seed, 2, 3, mode, workload="disks") for seed in range(1000, 1003) for mode in MODES]
    plans += [Plan(seed, malevolent=1, workload="disks") for seed in (2013, 2023)]
    plans += [Plan(3026, mode="liveness", workload="disks")]
    tally = clean(plans, len(os.sched_getaffinity(0)))
    assert tally.total["disks lost"] > 100
    assert tally.total["taken over"] > 100
    assert tally.total["operations completed"] > 400
    assert [path for path in PATHS["disks"] if not tally.total[path]] == []
    assert [lie for lie in tally.vain("disks") if lie in OF_THE_PAST] == []


def _with_a_liar(seeds: int) -> Tally:
    return Tally(run(Plan(seed, malevolent=1, workload="disks")) for seed in range(seeds))


def test_incarnations_that_nobody_hears_of_take_no_effect(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as those whose numbers are off by one."""
    monkeypatch.setattr(incarnation_liars, "WAYS", ("own lives", "rumours"))
    heard = _with_a_liar(4).total
    assert heard[EFFECTIVE + "own lives"]
    assert heard[EFFECTIVE + "rumours to servers"]
    assert heard["disks lost beside b liars"]
    now = incarnation_liars.IncarnationLiar._now
    monkeypatch.setattr(incarnation_liars.IncarnationLiar, "_now", lambda self: now(self) + 3)
    unheard = _with_a_liar(4)
    assert unheard.total[TOLD + "own lives"]
    assert {"own lives", "rumours to servers"} <= set(unheard.vain("disks"))


def test_a_liar_with_too_many_incarnations_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disks, "incarnations_max", lambda seconds: 0)
    said = (run(Plan(seed, malevolent=1, workload="disks")).violation for seed in range(20))
    assert next(filter(None, said)).startswith("lives: ")


def test_a_liar_leaves_no_start_behind_that_stops_its_successor() -> None:
    """It announces to one server a late start in the incarnation that its successor will begin, as in seed 2004."""
    world = disks.DisksWorld(Plan(0, malevolent=1, workload="disks"))
    (liar,) = world._liars
    world._calm()
    liar.call_truce(True)
    world._have_all_rebuild()
    planted = StartupQuery(incarnation_after(0, world.clock.wall_ns(liar.skew_s)), 1000 << MARK_BITS, settled=True)
    liar.dispatch([Send(None, world.oracles.benign[0], planted.pack(0))])
    until = world.clock.now + 0.1
    world._wait_until(lambda: world.clock.now > until, "time stands still")
    world._replace(liar)
    assert world._forgetful[0].replica._incarnations.numbers()[liar.index] == planted.incarnation


def test_servers_that_rebuild_are_among_the_t_that_are_faulty() -> None:
    """With t stopped beside them there is no quorum."""
    world = disks.DisksWorld(Plan(1002, 1, 2, "liveness", 0, workload="disks"))
    world._calm()
    world._wait_until(lambda: not world._rebuilders(), "servers do not start")
    world._forgetful[0].lose_disk()
    world._stop_servers()
    assert [server.index != 0 for server in world._forgetful if server.is_stopped] == [True]


def test_a_server_that_is_stopped_for_good_does_not_come_back_from_an_earlier_crash() -> None:
    world = World(Plan(1000, malevolent=0))
    for server in world.servers:
        server.crash()
    world._calm()
    world._stop_servers()
    while world.clock.step():
        pass
    assert sum(not server.up for server in world.servers) == 1
