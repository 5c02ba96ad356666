"""Snapshots beside servers that were down, and dates that are wrong or change."""

import time
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from qunfs.cluster.snapshots import Snapshots, parse_schedule
from qunfs.maintenance.snapshots import pin_check
from qunfs.maintenance.snapshots.catalog import CatalogEntry
from qunfs.maintenance.snapshots.pin_check import PinCheck
from qunfs.maintenance.snapshots.pinning import SnapshotPinner
from qunfs.maintenance.snapshots.schedule import is_last_expiring
from qunfs.maintenance.snapshots.scrubbing import scrub_snapshots
from qunfs.maintenance.upkeep.inventory import BlockInventory
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.net.blocks.messages import CatalogRow, Verb
from qunfs.protocol.model.errors import LocalError
from tests.support.intruder import DAY_NS, NEVER, UPKEEP, asks, listing_only

pytestmark = pytest.mark.full

LIAR = 5


@pytest.fixture
async def head(stores):
    """The head of a snapshot that is kept for 20 days."""
    return (await stores.forger(UPKEEP).flood(1))[0]


async def days_left(stores):
    catalog = stores.catalog()
    return [round((one.until_ns - catalog.now_ns) / DAY_NS) for one in await catalog.snapshots()]


def days_pinned(stores, server, name):
    store = stores.answerers[server].store
    return round((store._clock.to_date(store._pins.until(name)) - store.now()) / DAY_NS)


async def scrub(stores):
    catalog = stores.catalog()
    core = SimpleNamespace(index=stores.cluster.client(UPKEEP).index, cluster=stores.cluster)
    with BlockInventory(stores.cluster.n) as inventory:
        survey = ReferenceScan(core, catalog._holders, catalog._seal, inventory, lambda *_: None)
        await scrub_snapshots(survey)
    return set(catalog._holders.left_out)


def run_without(stores, days, *down):
    for server in stores.all:
        if server in down:
            stores.wrong_ns[server] += days * DAY_NS
        else:
            stores.behind_ns[server] -= days * DAY_NS


@pytest.mark.parametrize("days", [[31] * 6, [-400] * 6, [400, 400, -400, -400, 0, 0], [-400, -400, 9, 0, 0, 0]])
async def test_the_time_left_does_not_depend_on_any_date(stores, head, days):
    stores.wrong_ns = [one * DAY_NS for one in days]
    assert await days_left(stores) == [20]


async def test_a_date_that_changes_while_the_catalog_is_read_is_noticed(stores, head):
    async def set_back(_client, server, request):
        if asks(request, Verb.CATALOG):
            stores.wrong_ns[server] = -30 * DAY_NS

    stores.before = set_back
    with pytest.raises(LocalError):
        await days_left(stores)
    assert await days_left(stores) == [20]


@pytest.mark.parametrize("told_ns", [1, NEVER])
@pytest.mark.parametrize("days", [31, -31])
async def test_scrubs_renew_the_time_left_whatever_a_liar_says(stores, head, days, told_ns):
    run_without(stores, 5)
    stores.wrong_ns = [days * DAY_NS] * 6
    stores.lies[LIAR] = listing_only(lambda: [CatalogRow(head, 1, False, 1, told_ns)])
    stores.replace(0)
    for _ in range(3):
        assert not await scrub(stores)
    stores.wrong_ns = [0] * 6
    (row,) = stores.answerers[0].store.catalog()
    assert round((row.until_ns - stores.answerers[0].store.now()) / DAY_NS) == 15
    assert await days_left(stores) == [15]
    assert days_pinned(stores, 0, head) >= 15
    assert max(days_pinned(stores, server, head) for server in stores.all) == 16, "the margin is added once"


@pytest.mark.parametrize("days", [0, 400, -400])
@pytest.mark.parametrize("liar_days", [4000, -4000])
async def test_an_intruder_and_a_liar_neither_end_a_snapshot_early_nor_keep_it(stores, head, days, liar_days):
    """The liar's date is false too.  The intruder sends every extreme date, and scrubs copy what the servers tell."""
    run_without(stores, 19)
    stores.wrong_ns = [days * DAY_NS] * 6
    stores.wrong_ns[LIAR] = liar_days * DAY_NS
    stores.lies[LIAR] = listing_only(lambda: [CatalogRow(head, 1, False, 1, NEVER if liar_days < 0 else 1)])
    blocks = stores.forger().blocks

    async def attack() -> int:
        deleted = 0
        for server in range(LIAR):
            names = [one.name for one in await blocks.listing(server)]
            now_ns = (await blocks.usage(server)).now_ns
            for time_ns in (0, 1, now_ns - DAY_NS, now_ns, NEVER):
                with suppress(PermissionError):
                    await blocks.pin(server, names, time_ns)
                with suppress(PermissionError):
                    await blocks.enter(server, head, time_ns)
                await blocks.condemn(server, names, time_ns)
                deleted += sum(await blocks.delete(server, names, NEVER))
            stores.restart(server)
        return deleted

    await scrub(stores)  # Blocks that the snapshot needs are pinned from here on.
    assert not await attack()
    assert await scrub(stores) == {LIAR}
    assert await days_left(stores) == [1]
    run_without(stores, 3)
    await scrub(stores)
    assert await days_left(stores) == []
    assert await attack()
    assert not any([await blocks.listing(server) for server in range(LIAR)])


async def test_a_scrub_pins_nothing_at_a_server_with_another_date(stores, head):
    stores.wrong_ns[0] = -5 * DAY_NS
    assert await scrub(stores) == {0}
    assert days_pinned(stores, 0, head) == 20


@pytest.mark.parametrize("verb", [Verb.PIN, Verb.ENTER])
async def test_a_date_that_changes_during_a_snapshot_fails_it(stores, head, verb):
    async def set_ahead(_client, server, request):
        if asks(request, verb):
            stores.wrong_ns[server] = 5 * DAY_NS

    holders = stores.catalog()._holders
    until_ns = time.time_ns() + 7 * DAY_NS
    await (pinner := SnapshotPinner(holders)).begin_checked()
    stores.before = set_ahead
    if verb == Verb.PIN:
        with pytest.raises(LocalError):
            await pinner.pin([head], until_ns)
    else:
        await pinner.enter(head, b"", until_ns, stores.all, False)
    assert holders.excluded == set(stores.all)


async def test_a_server_that_was_down_and_a_liar_revive_no_expired_snapshot(stores, head):
    stores.lies[LIAR] = listing_only(lambda: [CatalogRow(head, 1, False, 1, NEVER)])
    run_without(stores, 21, 0)
    assert not await stores.catalog().listings()
    await scrub(stores)
    assert [bool(one.store.catalog()) for one in stores.answerers] == [True] + [False] * 5


async def test_an_overdue_snapshot_stays_listed_if_2t_servers_lack_it(stores, head):
    run_without(stores, 31, *stores.all)
    stores.replace(0)
    stores.lies[LIAR] = listing_only(list)
    assert await days_left(stores) == [20]


async def test_an_overdue_snapshot_stays_listed_if_most_servers_have_lost_it(stores, head):
    run_without(stores, 31, *stores.all)
    for server in range(4):
        stores.restart(server, without="pins.db")
    assert await days_left(stores) == [20]


@pytest.mark.parametrize("days", [400, -400])
async def test_a_restore_goes_by_the_servers_and_not_by_its_own_date(stores, head, monkeypatch, days):
    catalog = stores.catalog()
    wrong = SimpleNamespace(now=lambda: time.time_ns() + days * DAY_NS)
    check = PinCheck(catalog, *await catalog.snapshots(), 3600)
    await check.lately()
    monkeypatch.setattr(pin_check, "WALL", wrong)
    assert await check.lately()
    run_without(stores, 21)
    wrong.now = lambda: time.time_ns() - 800 * DAY_NS
    with pytest.raises(LocalError):
        await check.lately()


@pytest.mark.parametrize(
    ("rules", "age_h", "left_h", "is_told"),
    [
        ([], 121, 47, True),
        ([], 119, 49, False),
        ([], 0, 1, False),
        ([], 9, 3, True),
        (["1d:1d"], 23, 1, False),
        (["1h:1d"], 23, 1, True),
    ],
)
def test_the_end_of_the_last_snapshot_is_announced(stores, rules, age_h, left_h, is_told):
    made = replace(stores.cluster, snapshots=Snapshots(parse_schedule(rules)))
    last = CatalogEntry(0, bytes(32), (age_h + left_h) * DAY_NS // 24, ())
    assert is_last_expiring(made, last, 0, age_h * 3600) == is_told
