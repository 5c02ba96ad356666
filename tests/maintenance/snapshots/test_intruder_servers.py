"""A client with all rights tries to alter, hide, backdate and prevent snapshots, beside faulty block servers."""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from qunfs import cluster
from qunfs.client.blocks.draft import ContentsVersion
from qunfs.client.driver.client import open_client
from qunfs.cluster import Cluster
from qunfs.cluster.snapshots import DropOrder, Snapshots, parse_schedule
from qunfs.maintenance.dump.copy import ASIDE
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots import retention, schedule, scrubbing
from qunfs.maintenance.snapshots.catalog import Snapshot
from qunfs.maintenance.snapshots.taking import SnapshotCreator
from qunfs.maintenance.snapshots.tree_diff import SubtreeCopy, follow
from qunfs.maintenance.upkeep import job_clock, reference_scan
from qunfs.net.blocks import messages, placing
from qunfs.net.blocks.messages import GET, BlockRequest, BlockStatus, CatalogRow, Verb
from qunfs.net.blocks.names import name_of
from qunfs.objects import REGISTRY
from qunfs.objects.codes import FILE_BYTES_MAX
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks import pins
from qunfs.server.blocks.log import footprint
from tests.support.clusters import temporary_replicas
from tests.support.intruder import (
    ACCOMPLICE,
    DAY_NS,
    DAY_S,
    INTRUDER,
    OPERATOR,
    UPKEEP,
    Servers,
    asks,
    denying,
    directory,
    listing_only,
    some_id,
)

pytestmark = pytest.mark.full


ROWS = 32
OWN_ROWS = ROWS * scrubbing.OWN_ROWS // messages.ROWS_MAX
SCRUB_ROWS = ROWS // 2 - OWN_ROWS
"""A scrub enters so many snapshots at an empty server."""


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with temporary_replicas(1, "async", contents="replicated") as system:
        yield system.cluster


@pytest.fixture
async def servers(running: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Servers]:
    """Provide empty servers.  Their catalogs and a scrub's share of them are made smaller in proportion."""
    monkeypatch.setattr(pins, "ROWS_MAX", ROWS)
    monkeypatch.setattr(scrubbing, "OWN_ROWS", OWN_ROWS)
    with closing(Servers(running, tmp_path / "servers")) as made:
        async with open_client(running, UPKEEP, REGISTRY) as made.core:
            await remove(made)
            yield made


async def write(servers: Servers, name: bytes = b"thesis") -> bytes:
    """Write a file of one block, and return the name of that."""
    async with servers.user() as user:
        return (await user.write(name, b"the only " + name)).root[1:]


async def remove(servers: Servers) -> None:
    async with servers.user(INTRUDER) as user:
        await user.clear()


async def is_readable(servers: Servers, snapshot: Snapshot) -> bool:
    """Return whether a snapshot is listed, and has the bytes of the thesis."""
    if snapshot.id not in await servers.ids():
        return False
    frozen = servers.catalog().open(snapshot)
    with SubtreeCopy(frozen, servers.cluster.n, lambda _: None) as tree:
        await tree.read(ROOT)
        item = tree.item((await follow(frozen, [b"thesis"]))[-1])
    assert item is not None
    (copies,) = await servers.catalog()._holders.read([item.target[1:]])
    return copies.sealed is not None


async def test_snapshot_outlasts_all_verbs_and_a_server_that_denies_it(servers: Servers) -> None:
    await write(servers)
    servers.lies[0] = denying
    good = await servers.take()
    forger = servers.forger(UPKEEP)
    await remove(servers)
    for server in servers.all:
        for until_ns in (0, time.time_ns() + 10**8):
            await forger.blocks.enter(server, good.listing.name, until_ns)
            await forger.blocks.enter(server, good.listing.name, until_ns, is_copy=True)
        assert not await forger.wipe(server)
        servers.restart(server)
        assert not await forger.wipe(server)
    (found,) = await servers.catalog().snapshots()
    assert found._replace(listing=found.listing._replace(until_ns=good.until_ns)) == good
    assert good.until_ns <= found.until_ns <= time.time_ns() + 7 * DAY_NS, "the restarts do not count"
    assert await is_readable(servers, good)


async def test_liar_neither_backdates_nor_ends_a_snapshot(servers: Servers) -> None:
    good = await servers.take()
    began_ns = time.time_ns()
    false = bytes.fromhex(await servers.forger().forge(directory(ROOT, {}), at=[1], began_ns=0))
    rows = [CatalogRow(good.listing.name, 1, False, 2**63 - 1, -(2**63))]
    rows += [CatalogRow(false, client, False, -(2**63), 2**63 - 1) for client in range(100)]
    servers.lies[0] = listing_only(lambda: rows)
    first, second = await servers.catalog().snapshots()
    assert (first.id, first.until_ns) == (good.id, good.until_ns)
    assert first.listing.at_ns < began_ns <= second.listing.at_ns
    assert second.listing.takers == (servers.cluster.client(INTRUDER).index,)


async def test_nothing_is_backdated_with_a_liar_and_a_server_down(tmp_path: Path) -> None:
    servers = Servers(cluster.create(tmp_path / "c", b=1, t=2, contents="replicated"), tmp_path / "servers")
    began_ns = time.time_ns()
    name = bytes.fromhex(await servers.forger().forge(directory(ROOT, {}), at=range(servers.cluster.n - 2)))
    servers.lies[0] = listing_only(lambda: [CatalogRow(name, 1, False, 0, 0)])
    servers.down = {1}
    (found,) = await servers.catalog().snapshots()
    servers.close()
    assert found.listing.at_ns >= began_ns


async def test_snapshot_outlasts_new_servers_if_all_is_wiped_between_scrubs(servers: Servers) -> None:
    await write(servers)
    good = await servers.take()
    await remove(servers)
    for server in servers.all:
        servers.replace(server)
        assert not (await servers.scrub(OPERATOR)).undone()
        assert not await servers.forger().wipe(server)
    assert await is_readable(servers, good)


async def is_kept_or_missed(
    servers: Servers,
    good: Snapshot,
    meanwhile: Callable[[int], Awaitable[None]] | None = None,
    order: Sequence[int] = (),
) -> bool:
    """Replace servers in turn, and return whether the snapshot is left or a scrub has complained in time."""
    for server in order or servers.all:
        servers.replace(server)
        if meanwhile:
            await meanwhile(server)
        done = await servers.scrub()
        if not await is_readable(servers, good):
            return False
        if done.undone():
            break
    return True


async def test_snapshot_outlasts_new_servers_if_live_blocks_are_deleted_before_their_pins(servers: Servers) -> None:
    block = await write(servers)
    good = await servers.take()
    forger = servers.forger()

    async def delete(client: str, server: int, request: BlockRequest) -> None:
        if client == UPKEEP and asks(request, Verb.CATALOG):
            await forger.wipe(server, [block])

    servers.before = delete
    assert await is_kept_or_missed(servers, good, order=placing.preference(block, servers.cluster.n)[:3])


@pytest.mark.parametrize(
    "keys",
    [INTRUDER, UPKEEP],
)
async def test_snapshot_outlasts_new_servers_if_its_copies_are_deleted_before_their_pins(
    servers: Servers, keys: str
) -> None:
    block = await write(servers)
    good = await servers.take()
    forger = servers.forger(keys)
    await remove(servers)

    async def delete(client: str, server: int, request: BlockRequest) -> None:
        if client == UPKEEP and asks(request, Verb.PIN) and request.time_ns >= good.until_ns:
            await forger.wipe(server, [block])

    servers.before = delete
    assert await is_kept_or_missed(servers, good, order=placing.preference(block, servers.cluster.n)[:3])


async def test_snapshot_outlasts_new_servers_if_older_false_ones_abound(servers: Servers) -> None:
    await servers.forger().flood(SCRUB_ROWS)
    await write(servers)
    assert await is_kept_or_missed(servers, await servers.take(OPERATOR))


async def test_snapshot_outlasts_new_servers_if_the_keys_of_the_scrub_enter_junk(servers: Servers) -> None:
    await write(servers)
    good = await servers.take()
    forger = servers.forger(UPKEEP)

    async def abandoned_records(server: int) -> None:
        await forger.enter([b"junk %d %d" % (server, number) for number in range(SCRUB_ROWS)], [server])

    assert await is_kept_or_missed(servers, good, abandoned_records)


async def test_own_snapshot_outlasts_two_rounds_of_new_servers_if_younger_false_ones_abound(servers: Servers) -> None:
    await write(servers)
    good = await servers.take()
    forger = servers.forger()
    heads = forger.heads(SCRUB_ROWS)
    await forger.enter(heads)

    async def hurry(server: int) -> None:
        if server < 4:
            await forger.enter(heads, [server])

    assert await is_kept_or_missed(servers, good, hurry)
    assert await is_kept_or_missed(servers, good)


async def test_flood_of_one_client_and_a_scrub_leave_room_for_a_snapshot(servers: Servers) -> None:
    for pair in ((0, 1), (2, 3), (4, 5)):
        await servers.forger().flood(ROWS // 2, pair)
    await servers.scrub()
    assert (await servers.take()).id in await servers.ids()


async def test_flood_of_two_clients_and_a_scrub_leave_room_for_a_snapshot(servers: Servers) -> None:
    for forger in (servers.forger(INTRUDER), servers.forger(ACCOMPLICE)):
        await forger.enter([b"junk %d" % number for number in range(ROWS // 2)], [0, 1])
    await servers.forger().flood(SCRUB_ROWS, [2, 3])
    assert "catalog is full" in (await servers.scrub()).undone()
    await servers.take()


async def test_false_snapshot_that_runs_out_during_a_scrub_does_not_stop_it(servers: Servers) -> None:
    forger = servers.forger()
    forger.until_ns = time.time_ns() + 30 * 10**9
    (false,) = await forger.enter(forger.heads(1), [0, 1])
    await write(servers)
    good = await servers.take(OPERATOR)
    catalogs = 0

    async def stall(_: str, server: int, request: BlockRequest) -> None:
        """Let 40 s pass while the liar holds back the false head that the scrub is about to enter."""
        nonlocal catalogs
        catalogs += server == 0 and asks(request, Verb.CATALOG)
        if catalogs == 2 and request.kind == GET and request.names == [false]:
            servers.behind_ns[:] = [-40 * 10**9] * servers.cluster.n

    servers.replace(5)
    servers.before = stall
    await servers.scrub()
    assert good.listing.name in [row.head for row in await forger.blocks.catalog(5)]


async def test_false_snapshot_does_not_hide_the_damage_of_a_good_one(servers: Servers) -> None:
    block = await write(servers)
    good = await servers.take()
    forger = servers.forger()
    await remove(servers)
    for server in servers.all:
        servers.answerers[server].store._pins.forget([block])
        await forger.wipe(server, [block])
    assert (await servers.scrub()).damaged_snapshots == [good.id]
    await forger.enter([forger.head((good.head.depth, bytes.fromhex(good.head.top)), lost_blocks=1)])
    assert (await servers.scrub()).damaged_snapshots == [good.id]


async def test_copy_that_a_scrub_makes_is_pinned_although_a_liar_claims_one(servers: Servers) -> None:
    block = await write(servers)
    _ = await servers.take()
    await remove(servers)
    new, _, _, liar, *_ = placing.preference(block, servers.cluster.n)
    servers.replace(new)
    servers.lies[liar] = denying
    await servers.scrub()
    assert servers.answerers[new].store.is_pinned(block)


async def test_scrub_pins_nothing_again_that_was_dropped_meanwhile(servers: Servers) -> None:
    block = await write(servers)
    good = await servers.take()

    async def drop(_: str, __: int, request: BlockRequest) -> None:
        if request.kind == GET and request.names == [good.listing.name]:
            for answerer in servers.answerers:
                answerer.store.drop(0, 9)

    servers.before = drop
    with pytest.raises(LocalError, match="dropped meanwhile"):
        await servers.scrub()
    assert not any(answerer.store.is_pinned(block) for answerer in servers.answerers)


async def wipe_all(servers: Servers) -> None:
    await remove(servers)
    for server in servers.all:
        await servers.forger().wipe(server)


async def prolong(servers: Servers, snapshot: Snapshot) -> None:
    async with servers.user(OPERATOR) as user:
        await retention.prolong(user.survey, snapshot, 20 * DAY_S)


async def test_prolonged_snapshot_outlasts_its_first_date_with_its_time(servers: Servers) -> None:
    await write(servers)
    servers.lies[0] = denying
    good = await servers.take()
    await prolong(servers, good)
    servers.behind_ns[:] = [-19 * DAY_NS] * servers.cluster.n
    await wipe_all(servers)
    (later,) = await servers.catalog().snapshots()
    assert (later.listing[:2], later.until_ns > good.until_ns + 12 * DAY_NS) == (good.listing[:2], True)
    assert await is_readable(servers, good)


async def test_surplus_of_an_outage_goes_when_its_pins_expire(servers: Servers) -> None:
    block = await write(servers)
    absent, second, third, spare, *_ = placing.preference(block, servers.cluster.n)
    servers.down = {absent}
    servers.replace(absent)
    await servers.scrub()
    await servers.take()
    servers.down = set()
    assert (await servers.scrub()).removed == 0
    async with servers.user() as user:
        good = (await SnapshotCreator(user.survey).take(20 * DAY_S)).snapshot
    await servers.scrub()
    assert servers.answerers[spare].store.is_pinned(block)
    servers.behind_ns[:] = [-9 * DAY_NS] * servers.cluster.n
    assert not (await servers.scrub()).undone()
    assert {server for server in servers.all if servers.answerers[server].store.has(block)} == {absent, second, third}
    assert all(one.store.has(good.listing.name) for one in servers.answerers)
    await wipe_all(servers)
    assert await is_readable(servers, good)


async def test_prolonging_fails_unless_enough_servers_enter_the_date(servers: Servers) -> None:
    good = await servers.take()
    for server in (0, 1):
        servers.lies[server] = lambda asked, honest: (
            (BlockStatus.OK, bytes(2)) if asks(asked, Verb.ENTER_COPY) else honest
        )
    with pytest.raises(LocalError, match="catalog is full"):
        await prolong(servers, good)


async def prepare_drop(servers: Servers, old: Snapshot) -> DropOrder:
    async with servers.user(OPERATOR) as user:
        return DropOrder(9, 0, await retention.prepare_drop(user.survey, {old.listing.name}))


async def obey(servers: Servers, order: DropOrder) -> None:
    servers.cluster = replace(servers.cluster, snapshots=Snapshots(drops=(order,)))
    for server in servers.all:
        servers.restart(server)
    await wipe_all(servers)


async def test_drop_of_the_oldest_spares_shared_blocks_beside_a_liar(servers: Servers) -> None:
    unwanted = await write(servers, b"unwanted")
    shared = await write(servers)
    await prolong(servers, old := await servers.take())
    async with servers.user() as user:
        await user.service.remove(SUPERUSER, ROOT, b"unwanted")
    young = await servers.take()
    servers.lies[placing.preference(shared, servers.cluster.n)[0]] = denying
    await obey(servers, await prepare_drop(servers, old))
    assert (await servers.ids(), await is_readable(servers, young)) == ([young.id], True)
    assert not any(one.store.has(unwanted) for one in servers.answerers)


async def test_drop_of_the_oldest_spares_a_snapshot_that_is_being_entered(servers: Servers) -> None:
    await write(servers)
    old = await servers.take()
    young = await servers.take()
    for server in servers.all[1:]:
        servers.lies[server] = listing_only(lambda: [CatalogRow(old.listing.name, 1, False, 0, old.until_ns)])
    order = await prepare_drop(servers, old)
    await obey(servers, order)
    assert [row.head for row in servers.answerers[0].store.catalog()] == [young.listing.name]


async def test_drop_of_the_oldest_is_refused_with_a_wrong_clock(servers: Servers) -> None:
    old = await servers.take()
    servers.behind_ns[:] = [8 * DAY_NS] * servers.cluster.n
    with pytest.raises(LocalError, match="clock"):
        await prepare_drop(servers, old)


async def test_a_scrub_whose_pins_are_refused_for_their_date_names_the_clock(servers: Servers) -> None:
    await servers.take()

    async def set_back(_client: str, server: int, request: BlockRequest) -> None:
        if asks(request, Verb.PIN):
            servers.wrong_ns[server] = -2000 * DAY_NS

    servers.before = set_back
    with pytest.raises(LocalError, match="clock"):
        await servers.scrub()


async def test_a_scrub_with_a_clock_that_is_behind_pins_for_the_whole_time(servers: Servers, monkeypatch) -> None:
    snapshot = await servers.take()
    dates = []

    async def note(_client: str, _server: int, request: BlockRequest) -> None:
        if (request.kind, request.detail) == (messages.QUESTION, Verb.PIN):
            dates.append(request.time_ns)

    servers.before = note
    monkeypatch.setattr(job_clock, "time", SimpleNamespace(**vars(time) | {"time_ns": lambda: DAY_NS}))
    await servers.scrub()
    assert min(dates) >= snapshot.until_ns


async def due_keep_s(servers: Servers, later_s: float) -> float:
    hourly = replace(servers.cluster, snapshots=Snapshots(parse_schedule(["1h:2d"])))
    own = await servers.catalog().snapshots(servers.cluster.client(UPKEEP).index)
    return schedule.due_keep_s(hourly, own, time.time() + later_s)


async def test_false_snapshots_and_a_liar_do_not_put_off_the_schedule(servers: Servers) -> None:
    good = await servers.take()
    forger = servers.forger()
    (false,) = await forger.enter(forger.heads(1), [1, 2])
    await servers.scrub()
    rows = [CatalogRow(name, 1, False, 2**63 - 1, 2**63 - 1) for name in (false, good.listing.name)]
    servers.lies[0] = listing_only(lambda: rows)
    assert await due_keep_s(servers, 3600)


async def test_liar_does_not_put_off_the_schedule_after_an_interrupted_snapshot(servers: Servers) -> None:
    async def cut(_: str, server: int, request: BlockRequest) -> None:
        if server > 1 and asks(request, Verb.ENTER):
            raise OSError("the line is cut")

    servers.before = cut
    with pytest.RaisesGroup(LocalError, flatten_subgroups=True, allow_unwrapped=True):
        await servers.take()
    (row,) = await servers.forger().blocks.catalog(0)
    servers.lies[0] = listing_only(lambda: [row._replace(at_ns=2**63 - 1)])
    assert await due_keep_s(servers, 5 * 86400)


@pytest.mark.parametrize("verb", [Verb.USAGE, Verb.CONDITION, Verb.PIN, Verb.ENTER, Verb.CATALOG, Verb.HAS])
async def test_liar_stops_neither_snapshot_nor_scrub_with_odd_answers(servers: Servers, verb: Verb) -> None:
    await write(servers)
    servers.lies[2] = lambda request, honest: (
        (BlockStatus.OK, b"\xff" * len(honest[1])) if asks(request, verb) else honest
    )
    good = await servers.take()
    assert not (await servers.scrub()).damaged_snapshots
    assert await is_readable(servers, good)


async def test_snapshot_gets_to_a_new_server_although_the_root_is_hidden(servers: Servers) -> None:
    good = await servers.take()
    servers.replace(0)
    with pytest.MonkeyPatch.context() as patch, pytest.RaisesGroup(LocalError, flatten_subgroups=True):
        patch.setattr(reference_scan, "ROOT", some_id(1, is_dir=True))
        await servers.scrub()
    assert [row.head for row in await servers.forger().blocks.catalog(0)] == [good.listing.name]


async def test_odd_files_of_a_user_do_not_stop_a_snapshot(servers: Servers) -> None:
    forger = servers.forger()
    endless = forger.add(b"data")
    for _ in range(6):
        endless = forger.add(endless * 256)
    junk = [forger.add(plain) for plain in (b"", b"\xff" * 33, b"\x90", bytes(range(256)) * 999)]
    await forger.enter([])
    await forger.blocks.put({name_of(b"plain"): b"plain"})
    tops = [endless, *junk, name_of(b"plain"), name_of(b"missing"), bytes(32)]
    roots = [bytes([depth]) + top for top in tops for depth in (0, 1, 6, 0x80, 0x86)]
    async with servers.user(INTRUDER) as user:
        for root in roots:
            await user.commit(root.hex().encode(), ContentsVersion(root, FILE_BYTES_MAX))
        for name in (ASIDE, b"\xff" * 255):
            await user.service.setxattr(SUPERUSER, await user.create(name), b"user." + b"x" * 250, bytes(60_000))
    good = await servers.take()
    assert good.head.files == len(roots) + 2
    assert (await servers.scrub()).snapshots == 1


@pytest.mark.parametrize(("copies", "limited"), [(3, (INTRUDER, UPKEEP)), (1, (INTRUDER,))])
async def test_client_within_its_quota_does_not_stop_the_taker(servers: Servers, copies: int, limited: tuple) -> None:
    """The taker pays for copies that others have left out, so the manual says to give it no quota."""
    quota = {"quota_bytes": 8 * footprint(1)}
    clients = tuple(replace(one, **quota) if one.name in limited else one for one in servers.cluster.clients)
    servers.cluster = replace(servers.cluster, clients=clients)
    async with servers.user(INTRUDER) as user:
        for server in servers.all:
            with suppress(OSError):
                for number in range(99):
                    sealed = user.survey.seal.seal(b"%d %d" % (server, number))
                    for place in range(server, server + copies):
                        await user.blocks.put_to(place % servers.cluster.n, {name_of(sealed): sealed})
                    await user.commit(b"%d %d" % (server, number), ContentsVersion(b"\0" + name_of(sealed), 9))
    await servers.take()
