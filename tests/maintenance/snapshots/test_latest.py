"""What ``latest`` means, and when it is refused."""

import time
from dataclasses import replace
from functools import partial

import msgspec
import pytest

from qunfs.net.blocks.messages import GET, BlockStatus
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from tests.support.intruder import DAY_NS, INTRUDER, UPKEEP, directory

pytestmark = pytest.mark.full


async def take(stores, client=UPKEEP, moment=True, is_copy=False):
    forger = stores.forger(client)
    after_ns = await stores.catalog().future_ns()
    forger.blocks.enter = partial(forger.blocks.enter, is_copy=is_copy)
    return (await forger.forge(directory(ROOT, {}), moment=moment, after_ns=after_ns))[:12]


async def select(stores, name="latest", before_s=None, warning=None):
    catalog = stores.catalog()
    warnings = []
    chosen = catalog.select(await catalog.snapshots(), name, before_s, warnings.append)
    assert warning in "".join(warnings) if warning else not warnings
    return chosen.id


def remove_intruder(stores):
    clients = tuple(client for client in stores.cluster.clients if client.name != INTRUDER)
    stores.cluster = replace(stores.cluster, clients=clients, retired_index=stores.cluster.highest_index)


@pytest.mark.parametrize("is_copy", [False, True])
async def test_a_removed_clients_snapshot_must_be_chosen_explicitly(stores, is_copy):
    good = await take(stores)
    *_, bad = [await take(stores, INTRUDER, is_copy=is_copy) for _ in range(3)]
    assert await select(stores) == bad
    remove_intruder(stores)
    for before_s in (None, time.time() + 86400):
        with pytest.raises(LocalError, match=f"{bad} .* removed client.*{good} .*not in doubt"):
            await select(stores, "Latest", before_s)
    assert await select(stores, good) == good
    assert await select(stores, bad, warning="removed client") == bad
    assert await select(stores, "latest", time.time(), warning="removed client") == bad
    assert await take(stores) == await select(stores)


async def test_a_snapshot_that_is_copied_late_is_not_the_latest(stores):
    forger = stores.forger(UPKEEP)
    own = await take(stores)
    (snapshot,) = await stores.catalog().snapshots()
    older = msgspec.structs.replace(snapshot.head, until_ns=snapshot.head.until_ns - 10**9)
    forger.blocks.enter = partial(forger.blocks.enter, is_copy=True)
    await forger.enter([older.pack()])
    assert [one.id == own for one in await stores.catalog().snapshots()] == [True, False]
    assert await select(stores) == own


async def test_latest_is_refused_if_copies_have_arrived_out_of_order(stores):
    newer = await take(stores, is_copy=True)
    (snapshot,) = await stores.catalog().snapshots()
    older = msgspec.structs.replace(snapshot.head, until_ns=snapshot.head.until_ns - 10**9)
    forger = stores.forger(UPKEEP)
    forger.blocks.enter = partial(forger.blocks.enter, is_copy=True)
    await forger.enter([older.pack()])
    for before_s in (None, time.time() + 60):
        with pytest.raises(LocalError, match=newer):
            await select(stores, "latest", before_s)
    assert await select(stores, newer) == newer
    assert await take(stores) == await select(stores)


async def test_a_removed_client_casts_no_doubt_on_the_snapshot_of_another(stores):
    good = await take(stores)
    forger = stores.forger()
    await forger.enter([one.head.pack() for one in await stores.catalog().snapshots()])
    remove_intruder(stores)
    assert await select(stores) == good


async def test_prolonging_a_removed_clients_snapshot_does_not_clear_it(stores):
    bad = await take(stores, INTRUDER)
    (snapshot,) = await stores.catalog().snapshots()
    blocks = stores.forger(UPKEEP).blocks
    name = snapshot.listing.name
    until_ns = snapshot.until_ns + 2 * DAY_NS
    stores.behind_ns = [time.time_ns() - snapshot.until_ns + DAY_NS // 2] * 6
    for server in stores.all:
        await blocks.pin(server, [name], until_ns)
        assert await blocks.enter(server, name, until_ns, 0, True)
    stores.behind_ns = [behind_ns - DAY_NS for behind_ns in stores.behind_ns]
    assert [one.takers for one in await stores.catalog().listings()] == [()]
    assert await select(stores) == bad
    remove_intruder(stores)
    with pytest.raises(LocalError, match=f"{bad} .* may come from a removed client"):
        await select(stores)
    assert await select(stores, bad, warning="removed client") == bad


async def test_an_empty_snapshot_points_to_the_last_one_with_files(stores):
    forger = stores.forger(UPKEEP)
    first, full, empty = [(await forger.forge(directory(ROOT, {}), moment=True, files=n))[:12] for n in (0, 1, 0)]
    assert await select(stores, warning=f"with files is {full}") == empty
    assert await select(stores, first) == first


async def test_a_lost_head_is_not_skipped(stores):
    older = await take(stores)
    lost = await take(stores)

    def without_head(request, honest):
        return (BlockStatus.MISSING, b"") if request.kind == GET and request.names[0].hex().startswith(lost) else honest

    stores.lies = dict.fromkeys(stores.all, without_head)
    for before_s in (None, time.time()):
        with pytest.raises(LocalError, match=f"{lost} .* lost its head.*{older}"):
            await select(stores, "latest", before_s)
    assert await select(stores, older) == older
    assert await take(stores) == await select(stores)


async def test_a_future_date_is_refused_until_a_later_snapshot_is_taken(stores):
    older = await take(stores)
    stores.behind_ns = [-DAY_NS] * 6
    misdated = await take(stores)
    stores.behind_ns = [0] * 6
    with pytest.raises(LocalError, match=f"{misdated} .* in the future.*{older}"):
        await select(stores)
    assert await take(stores) == await select(stores, warning="in the future")
    assert await select(stores, misdated, warning="in the future") == misdated


async def test_a_snapshot_from_a_date_that_was_behind_is_the_latest_until_the_next(stores):
    _ = await take(stores)
    older = await take(stores)
    stores.wrong_ns = [-DAY_NS] * 6
    misdated = await take(stores)
    stores.wrong_ns = [0] * 6
    assert await select(stores) == misdated
    assert await select(stores, "latest", time.time()) == older
    assert await take(stores) == await select(stores)


@pytest.mark.parametrize("days", [-40, 40])
async def test_wrong_clocks_at_the_client_and_one_server_change_nothing(stores, monkeypatch, days):
    taken = await take(stores)
    real = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real() + days * DAY_NS)
    stores.wrong_ns = [0] + [-days * DAY_NS] * 5
    assert await select(stores) == taken


async def test_choosing_an_inconsistent_snapshot_warns(stores):
    taken = await take(stores, moment=False)
    for name in ("latest", taken):
        assert await select(stores, name, warning="not crash-consistent") == taken
