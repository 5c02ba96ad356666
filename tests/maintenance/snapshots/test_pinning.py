"""Which servers pin a block, and in which order."""

import time

import pytest

from qunfs.maintenance.snapshots import retention, scrubbing
from qunfs.maintenance.snapshots.pinning import SnapshotPinner
from qunfs.maintenance.upkeep.server_group import BlockServerGroup
from qunfs.net.blocks.messages import BlockRequest, Verb
from qunfs.net.blocks.names import name_of
from qunfs.net.blocks.placing import preference
from qunfs.objects.ids import ROOT
from qunfs.objects.state import ROOT_ROW
from tests.support.intruder import DAY_NS, DAY_S, NEVER, UPKEEP, Direct, Servers, asks, denying, directory, some_id
from tests.support.served_namespace import new_core

BLOCKS = {name_of(b"%d" % number): b"%d" % number for number in range(20)}
NAME = next(iter(BLOCKS))
ORDER = preference(NAME, 6)


def pinner(stores: Servers, retain: bool = False) -> SnapshotPinner:
    return SnapshotPinner(BlockServerGroup(Direct(stores, UPKEEP)), retain)


def pinning(stores: Servers, name: bytes) -> set[int]:
    return {server for server in stores.all if stores.answerers[server].store.is_pinned(name)}


@pytest.mark.parametrize(
    ("case", "places"),
    [("whole", [0, 1, 2]), ("down", [1, 2, 3]), ("suspect", [0, 1, 2, 3]), ("retain", [0, 1, 2, 3])],
    ids=["whole", "down", "suspect", "retain"],
)
async def test_a_surplus_copy_is_pinned_only_if_needed(stores: Servers, case: str, places: list[int]) -> None:
    for server in ORDER[:4]:
        stores.answerers[server].store.put(NAME, BLOCKS[NAME], 1)
    stores.down = {ORDER[0]} if case == "down" else set()
    suspects = ORDER[:1] if case == "suspect" else []
    (copies,) = await pinner(stores, case == "retain").pin([NAME], time.time_ns() + DAY_NS, suspects)
    assert copies.servers == pinning(stores, NAME) == {ORDER[place] for place in places}


async def test_no_copy_can_be_deleted_between_its_put_and_its_pin(stores: Servers) -> None:
    async def delete(_: str, server: int, __: BlockRequest) -> None:
        store = stores.answerers[server].store
        store.condemn(list(BLOCKS), time.time_ns())
        store.delete(list(BLOCKS), NEVER)

    made_pinner = pinner(stores)
    stores.down = {0}
    stores.before = delete
    await made_pinner.pin(list(BLOCKS), until_ns := time.time_ns() + DAY_NS)
    await Direct(stores, UPKEEP).put(BLOCKS)
    assert {len(copies.servers) for copies in await made_pinner.pin(list(BLOCKS), until_ns)} == {3}


async def forge(stores: Servers, count: int) -> list[bytes]:
    """Enter a snapshot of so many files of one block, and return the names of those."""
    forger = stores.forger()
    stores.core = new_core()
    names = [forger.add(b"%d" % number) for number in range(count)]
    await forger.forge(directory(ROOT, {}) | {(some_id(n), ROOT_ROW): b"\0" + name for n, name in enumerate(names)})
    return names


async def test_a_scrub_pins_the_copy_that_replaces_a_liars(stores: Servers) -> None:
    (name,) = await forge(stores, 1)
    stores.lies[preference(name, 6)[0]] = denying
    async with stores.user() as user:
        user.survey.inventory.take_root(1, b"\0" + name)
        await (scrub := scrubbing.Scrub(user.survey)).check([name])
        await (made_pinner := SnapshotPinner(user.survey.holders)).begin()
        visitor = scrubbing._SnapshotScrubber(user.survey, scrub, made_pinner, dry_run=False)
        await visitor.scrub(are_live_files_done=True)
        visitor.close()
    assert pinning(stores, name) >= set(preference(name, 6)[1:4])


async def test_a_scrub_pins_in_name_order(stores: Servers, monkeypatch: pytest.MonkeyPatch) -> None:
    names = await forge(stores, 60)
    pinned = []

    async def note(_: str, server: int, request: BlockRequest) -> None:
        if server == 0 and asks(request, Verb.PIN):
            pinned.extend(name for name in sorted(request.names) if name in names and name not in pinned)

    monkeypatch.setattr(scrubbing, "NAMES_MAX", 8)
    stores.before = note
    async with stores.user() as user:
        await scrubbing.scrub_snapshots(user.survey)
    assert pinned == sorted(name for name in names if 0 in preference(name, 6)[:3])


async def test_a_prolonged_snapshot_keeps_its_pins_when_those_of_a_later_scrub_are_dropped(stores: Servers) -> None:
    stores.core = new_core()
    forger = stores.forger()
    order = preference(name := forger.add(b"contents"), 6)
    stores.down = {order[0]}
    await forger.forge(directory(ROOT, {}) | {(some_id(1), ROOT_ROW): b"\0" + name}, at=order[1:])
    async with stores.user() as user:
        await scrubbing.scrub_snapshots(user.survey)
    stores.down = set()
    since_ns = time.time_ns()
    async with stores.user() as user:
        await scrubbing.scrub_snapshots(user.survey)
        await retention.prolong(user.survey, (await stores.catalog().snapshots())[0], 29 * DAY_S)
    for answerer in stores.answerers:
        answerer.store.drop(since_ns, 9)
    stores.behind_ns[:] = [-28 * DAY_NS] * 6
    assert pinning(stores, name) == set(order[1:4])
