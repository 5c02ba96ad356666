"""The invariants and rules of docs/internals/nfs-server.md, under random events and one by one."""

import os
from random import Random

import pytest
import trio

from qunfs.nfsd.access import ExportChecker
from tests.nfsd.in_process import exports_of
from tests.nfsd.locks.model import FILES, FLOATING, LockModel, soon
from tests.nfsd.locks.servers import cancelled_at_the_end, cluster
from tests.support.nlm_client import BLOCKED, DENIED, GRANTED

pytestmark = pytest.mark.full


__all__ = ["cluster"]

GRACE_S = 10


@pytest.fixture
async def world(cluster, autojump_clock, monkeypatch):
    """Lockers poll more slowly than usual, since that is what simulated time costs."""
    for name in ("LISTEN_S", "EAGER_S"):
        monkeypatch.setattr(f"qunfs.client.locks.recall_mailbox.{name}", 0.5)
    monkeypatch.setattr("tests.nfsd.locks.servers.GRACE_S", GRACE_S)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr("secrets.randbelow", Random(0).randrange)
    monkeypatch.setattr("trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr("trio._core._run._r", Random(0))
    cluster.access = ExportChecker(exports_of("/ localhost(rw)"), bytes(32))
    async with cancelled_at_the_end() as tasks:
        made = LockModel(cluster, tasks)
        await made.begin()
        yield made


async def miss_a_restart(world, machine):
    world.endanger(lambda program: program.machine is machine)
    machine.is_deaf = True
    await world.restart()
    await trio.sleep(GRACE_S + 5)
    machine.is_deaf = False


async def reboot_unseen(world, machine):
    await world.kill()
    await machine.reboot()
    await world.start()


def events(world, chance):
    """Return the possible next events, each after its weight."""
    machine = chance.choice(world.machines)
    file = chance.choice(FILES)
    server = chance.choice((2, 2, 3))
    program = chance.choice(world.programs())
    holder = chance.choice([one for one in world.programs() if one.belief] or [program])
    caller = chance.choice([one for one in world.programs() if one.sent] or [program])
    return [
        (12, program.lock, file, chance.random() < 0.8),
        (4, holder.unlock),
        (6, holder.write),
        (4, caller.repeat),
        (3, world.is_free, file),
        (2, world.break_locks, file),
        (4, world.restart, server),
        (1, world.outage, file, server),
        (2, world.move, chance.choice((2, 3))),
        (2, machine.reboot, chance.choice((700, 32766, None))),
        (1, machine.announce),
        (1, machine.reinstall, *chance.choice(([], [], [()]))),
        (1, miss_a_restart, world, machine),
        (1, reboot_unseen, world, machine),
        (1, world.audit),
    ]


async def play(world, seed):
    chance = Random(seed)
    for _ in range(40):
        possible = events(world, chance)
        ((_, event, *arguments),) = chance.choices(possible, [weight for weight, *_ in possible])
        print(f"{trio.current_time():.1f}", event, *arguments, end=": ")  # shown if the test fails
        print(await event(*arguments))
        await trio.sleep(chance.choice((0, 0, 0.05, 0.15, 1, 8)))
    await world.audit()


@pytest.mark.parametrize("seed", range(8))
async def test_random_events(world, seed):
    await play(world, seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(8, 60), 221])
async def test_many_more_random_events(world, seed):
    await play(world, seed)


@pytest.fixture
async def holder(world):
    """A program that has locked file 0 through the floating address."""
    program = world.machines[0].programs[2]
    assert await program.lock(0)
    return program


async def test_a_restart_costs_no_lock_at_either_address_and_not_beside_a_broken_one(world, holder):
    namesake, _, _, loser = holder.machine.programs
    assert not await namesake.lock(0)
    assert [await namesake.lock(1), await loser.lock(2)] == [True, True]
    await world.break_locks(2)
    await world.restart()
    assert [await one.write() for one in (holder, namesake, loser)] == [True, True, False]
    await world.audit()


async def test_a_fence_outlasts_restarts_reviews_and_a_move(world, holder):
    await world.outage(0)
    for event in (world.restart, world.restart, lambda: world.move(3)):
        assert not await holder.write()
        await trio.sleep(20)
        await event()
    assert not await holder.write()


async def test_a_lost_lock_is_not_regained_under_the_claim_of_the_next_holder(world, holder):
    assert await holder.machine.programs[3].lock(1)
    await world.break_locks(0)
    winner = world.machines[1].programs[0]
    assert await winner.lock(0)
    winner.machine.reclaim_s = 0.9
    await world.restart()
    assert [await holder.write(), await winner.write()] == [False, True]


async def test_a_lost_lock_that_its_client_has_not_shown_yet_is_not_regained(world, holder):
    await miss_a_restart(world, holder.machine)
    winner = world.machines[1].programs[0]
    assert await winner.lock(0)
    assert await holder.machine.programs[3].lock(1)
    winner.machine.reclaim_s = 0.9
    await world.restart()
    assert [await holder.write(), await winner.write()] == [False, True]


@pytest.mark.parametrize("is_back_in_time", [False, True])
async def test_a_lock_lost_between_two_reclaims_is_not_regained(world, holder, is_back_in_time):
    machine = holder.machine
    loser = holder.machine.programs[3]
    winner = world.machines[1].programs[0]
    assert await loser.lock(1)
    loser.belief.is_reclaimed = False
    loser.belief.may_be_lost = True
    await world.restart()
    await trio.sleep(3)
    machine.is_deaf = True
    assert await winner.lock(1)
    loser.belief.is_reclaimed = True
    machine.is_deaf = False
    winner.machine.reclaim_s = 0.9
    await trio.sleep(60 * is_back_in_time)
    await world.restart()
    assert [await loser.write(), await winner.write(), await holder.write()] == [False, True, is_back_in_time]


async def test_a_loser_that_is_slow_to_reclaim_does_not_write_meanwhile(world, holder):
    await miss_a_restart(world, holder.machine)
    assert await world.is_free(0)
    holder.machine.reclaim_s = 3.5
    assert not await holder.write()


async def test_a_fence_follows_a_user_whom_the_exports_map_anew(world, holder):
    world.cluster.access.exports.update(exports_of("/ localhost(rw,all_squash)").given)
    await world.break_locks(0)
    assert not await holder.write()
    await world.restart()
    assert not await holder.write()


async def test_a_reclaim_that_crosses_a_downgrade_is_no_loss(world, holder):
    assert await holder.call(2, holder.client(0).locking(exclusive=False)) == GRANTED
    await holder.mount.reclaim()
    assert await holder.write()


async def test_a_reclaim_that_overtakes_the_answer_to_an_offer_is_no_loss(world, holder):
    waiter = world.machines[1].programs[0]
    assert await waiter.call(2, waiter.client(0).locking(block=True)) == BLOCKED
    waiter.machine.is_deaf = True  # The offer stays open.
    await holder.unlock()
    await trio.sleep(2)
    await waiter.call(2, waiter.client(0).locking(reclaim=True))
    assert await waiter.write()


@pytest.mark.parametrize("how", ["firewall", "only lockd"])
async def test_a_client_that_cannot_be_told_stays_fenced_through_restarts(world, holder, how):
    holder.machine.is_deaf = how == "firewall"
    holder.machine.runs = {"lockd"}
    for _ in range(2):
        await world.restart()
        assert not await holder.write()


async def test_a_loser_that_is_cut_off_during_a_review_stays_fenced(world, holder):
    await world.break_locks(0)
    holder.machine.reclaim_s = 100
    assert not await holder.write()
    await trio.sleep(1)
    holder.machine.is_deaf = True
    await trio.sleep(30)
    holder.machine.is_deaf = False
    assert not await holder.write()


@pytest.mark.parametrize("runs", [(), ("rpcbind",), ("rpcbind", "statd", "lockd")])
async def test_a_new_machine_inherits_no_fence_even_with_the_same_lock(world, holder, runs):
    await world.break_locks(0)
    assert not await holder.write()  # This review is still recent when the new machine calls.
    await trio.sleep(2)
    await holder.machine.reinstall(runs)
    assert await holder.machine.programs[2].lock(0) == ("lockd" in runs)
    await world.audit()


@pytest.mark.parametrize("sign", ["state", "port", "no lockd"])
async def test_a_reboot_is_noticed_without_sm_notify(world, holder, sign):
    machine = holder.machine
    machine.state += 2 * (sign == "state")
    machine.port += sign == "port"
    machine.boot(["rpcbind"] if sign == "no lockd" else machine.runs)
    assert await soon(world.is_free, 0)


@pytest.mark.parametrize(("what", "value"), [("state", 5), ("runs", set()), ("runs", {"rpcbind", "lockd"})])
async def test_a_false_sign_of_a_reboot_costs_no_lock(world, holder, what, value):
    setattr(holder.machine, what, value)
    await trio.sleep(45)
    assert not await world.is_free(0)


async def test_a_notice_from_any_port_counts_once_statd_has_started(world, holder):
    holder.machine.state += 2
    holder.machine.boot(["rpcbind"])
    await holder.machine.announce(32766)
    await trio.sleep(1)
    holder.machine.runs.add("statd")
    await trio.sleep(2)
    assert await world.is_free(0)


async def test_a_repeated_notice_spares_a_reclaimed_lock(world, holder):
    await world.restart()
    assert await holder.write()
    await holder.machine.announce()
    assert not await world.is_free(0)


@pytest.mark.parametrize("comes_back", [False, True])
async def test_a_lock_that_is_unlocked_at_another_server_ends(world, holder, comes_back):
    await world.move(3)
    await holder.unlock()
    if comes_back:
        await world.move(2)
    assert await soon(world.is_free, 0)


@pytest.mark.parametrize(("after_s", "keeps_it"), [(3 * GRACE_S, True), (80, False)])
async def test_the_grace_period_waits_a_while_for_the_address(world, holder, after_s, keeps_it):
    world.places[FLOATING] = None
    await world.restart()
    await trio.sleep(after_s)
    world.places[FLOATING] = 2
    assert await holder.write() == keeps_it


async def test_the_shortest_grace_period_lasts_while_reclaims_come(world, holder, monkeypatch):
    second = holder.machine.programs[3]
    assert await second.lock(1)
    monkeypatch.setattr("tests.nfsd.locks.servers.GRACE_S", 1)
    holder.machine.reclaim_s = 0.8
    world.cluster.opens_at = trio.current_time() + 5
    await world.restart()
    assert [await holder.write(), await second.write()] == [True, True]


async def test_joined_ranges_are_reclaimed(world):
    program = world.programs()[0]
    assert await program.lock(0, spans=[(0, 100), (100, 0)])
    assert not await world.is_free(0)  # The claim now has only record locks.
    await program.mount.reclaim()
    await world.restart()
    assert await program.write()


async def test_late_copies_of_calls_change_nothing(world, holder):
    rival = world.machines[1].programs[0]
    assert not await rival.lock(0)
    await holder.unlock()
    await rival.repeat()
    assert await holder.lock(0)
    del holder.sent[:-2]  # The UNLOCK comes last.
    await holder.repeat()
    assert not await world.is_free(0)


async def test_a_client_without_a_status_monitor_locks_and_outlives_a_restart(world):
    program = world.programs()[0]
    program.machine.is_deaf, client = True, program.client(0)
    await program.call(20, client.names() + bytes(12))
    assert await program.call(22, client.locking()) == GRANTED
    assert not await world.is_free(0)
    await trio.sleep(11)
    await world.restart()
    assert await program.write()
    assert await program.call(22, client.locking(reclaim=True)) == DENIED


async def test_locks_are_reclaimed_by_a_list_of_9489ef97(world, holder):
    other = holder.machine.programs[0]
    assert await other.lock(1)
    await world.kill()
    listed = '{"format": 1, "state": 449547001, "hosts": [["127.0.21.2", "ann"]]}\n'
    (world.cluster.folder / "2/lock-clients.json").write_text(listed)
    await world.start()
    assert [await holder.write(), await other.write()] == [True, True]
    await world.audit()
