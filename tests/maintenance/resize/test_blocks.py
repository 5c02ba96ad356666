"""A resize brings over every block with its owner and its pin, and the catalog, whatever one server says."""

import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.admin.resize import ResizeRun, as_key
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.cluster import config_updates, resizing
from qunfs.cluster.resize_gate import ResizeGate
from qunfs.host import processes
from qunfs.maintenance.resize.blocks import BlockMover
from qunfs.maintenance.snapshots.catalog import Catalog
from qunfs.maintenance.snapshots.taking import SnapshotCreator
from qunfs.net.blocks import messages, placing
from qunfs.net.blocks.messages import GET, PROMISE, BlockStatus, CatalogRow, Verb
from qunfs.net.blocks.names import name_of
from qunfs.protocol.model.change_feed_pages import ROWS_MAX, START, ChangeFeedPage
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold
from qunfs.server.blocks import pins
from qunfs.server.blocks.log import SUFFIX, footprint
from tests.support.block_samples import blocks_of
from tests.support.intruder import (
    DAY_NS,
    DAY_S,
    INTRUDER,
    NEVER,
    OPERATOR,
    UPKEEP,
    Direct,
    Servers,
    asks,
    listing_only,
)
from tests.support.resizing import resized_by_command
from tests.support.snapshot_cluster import LARGE, destroy, remove_all, running

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


LIAR = 5
PATIENT_S = 30.0
"""A pass with this patience hears every server that answers."""


class Key(Direct):
    """This client has the key that copies, with the rights that a gate gives it."""

    def __init__(self, servers):
        super().__init__(servers, "copy")
        one = servers.cluster
        self._cluster = replace(as_key(one, "copy"), clients=(ResizeGate(one, 0).admitted[one.resize.copy.index],))

    def fail_fast(self):
        """A direct client waits for nobody."""


class Move:
    """This has both sets of block servers in the test's process, and a mover between them."""

    def __init__(self, begun, directory):
        old, new = begun.sets()
        self.old = Servers(old, directory / "old")
        self.new = Servers(new, directory / "new")
        self.seal = ContentsCipher(old.contents_key(UPKEEP))
        self._source = Key(self.old)
        self._target = Key(self.new)
        self.mover = BlockMover(self._target, self.seal, lambda _: None)

    def close(self):
        for part in (self.mover, self.old, self.new):
            part.close()

    def begin_anew(self):
        """Go on as the command does after a kill."""
        self.mover.close()
        self.mover = BlockMover(self._target, self.seal, lambda _: None)

    async def one_pass(self):
        return await self.mover.one_pass(self._source, PATIENT_S)

    async def finish(self):
        await self.mover.finish(self._source, 0.1)

    def index(self, client):
        return self.old.cluster.client(client).index

    def sealed(self, seed, count):
        """Return blocks as a client makes them."""
        return {name_of(block): block for block in map(self.seal.seal, blocks_of(seed, count, 100).values())}

    async def put(self, seed, count, client=UPKEEP, at=None):
        """Give the old servers some blocks, or only those servers that are named."""
        blocks = self.sealed(seed, count)
        user = Direct(self.old, client)
        for server in at or ():
            await user.put_to(server, blocks)
        if at is None:
            await user.put(blocks)
        return blocks

    async def pin(self, names, until_ns, at=None):
        for server in self.old.all if at is None else at:
            await Direct(self.old, UPKEEP).pin(server, list(names), until_ns)

    def holders(self, name):
        return [one.store for one in self.new.answerers if one.store.has(name)]

    def copies(self):
        """Return how many new servers have each block."""
        return Counter(listed.name for one in self.new.answerers for listed in one.store.page(b""))

    def pins(self, name):
        """Return since and until when each new server that has a block keeps it."""
        return [store._pins.of(name, store.now()) for store in self.holders(name)]

    def adds_changes(self, rows):
        """Have the liar tell these rows with each page."""

        def lie(request, honest):
            return (honest[0], honest[1] + b"".join(rows)) if asks(request, Verb.CHANGES) else honest

        self.old.lies[LIAR] = lie


def row(name, owner=1, since_ns=0, until_ns=0, is_condemned=False):
    return name + PROMISE.pack(owner, since_ns, until_ns, is_condemned)


def charged(servers):
    """Return the bytes that count against each client, on all servers together."""
    return sum((Counter(one.store.usage().clients) for one in servers.answerers), Counter())


def begin(directory, old, new):
    made = cluster.create(directory / "c", b=old, contents="replicated")
    return resizing.begin(made.directory, new)


@pytest.fixture(scope="module")
def six_to_six(tmp_path_factory):
    return begin(tmp_path_factory.mktemp("six"), 1, threshold(1))


@pytest.fixture
def move(six_to_six, tmp_path):
    with closing(Move(six_to_six, tmp_path)) as made:
        yield made


# ---- blocks


async def test_each_pass_brings_what_is_new_with_all_its_copies(move):
    first = await move.put(1, 40)
    assert await move.one_pass() == 40
    assert move.copies() == dict.fromkeys(first, 3)
    later = await move.put(2, 3)
    assert [await move.one_pass(), await move.one_pass()] == [3, 0]
    assert move.copies() == dict.fromkeys({**first, **later}, 3)
    assert await Direct(move.new, UPKEEP).get(list(later)) == list(later.values())


async def test_a_server_that_has_restarted_between_two_passes_lists_what_it_had_not_told(move):
    await move.one_pass()
    blocks = await move.put(1, 3, at=[2])
    move.old.restart(2)
    await move.one_pass()
    assert move.copies() == dict.fromkeys(blocks, 3)


async def test_a_block_with_a_single_copy_arrives(move):
    blocks = await move.put(1, 3, at=[4])
    await move.one_pass()
    assert move.copies() == dict.fromkeys(blocks, 3)


async def test_a_block_arrives_although_a_liar_hides_it_and_another_holder_is_down(move, autojump_clock):
    blocks = await move.put(1, 3, at=[0, 1, LIAR])
    nothing = (BlockStatus.OK, messages.pack_changes(ChangeFeedPage(b"", START, False)))
    move.old.lies[LIAR] = lambda request, honest: nothing if asks(request, Verb.CHANGES) else honest
    move.old.down.add(0)
    await move.one_pass()
    assert move.copies() == dict.fromkeys(blocks, 3)
    assert move.mover.listener.unheard == [0]


async def test_a_pass_that_hears_no_quorum_fails(move, autojump_clock):
    def failing(request, honest):
        return (BlockStatus.DISK_FAILED, b"") if asks(request, Verb.CHANGES) else honest

    move.old.lies.update({0: failing, 1: failing})
    with pytest.raises(LocalError, match="too few old servers answer"):
        await move.one_pass()


async def test_a_new_server_that_says_it_has_everything_leaves_t_plus_one_copies_at_others(move):
    blocks = await move.put(1, 20)

    def boast(request, honest):
        return (BlockStatus.OK, b"\1" * len(request.names)) if asks(request, Verb.HAS) else honest

    move.new.lies[LIAR] = boast
    await move.one_pass()
    assert move.copies() == dict.fromkeys(blocks, 2)
    assert not move.new.answerers[LIAR].store.page(b"")


async def test_blocks_that_a_liar_has_made_up_are_not_copied_and_hide_no_others(move):
    real = await move.put(1, 20)
    served = blocks_of(2, 5)
    await Direct(move.old, UPKEEP).put_to(LIAR, served)
    move.adds_changes([row(name, until_ns=NEVER) for name in blocks_of(3, 20)])
    await move.one_pass()
    assert move.copies() == dict.fromkeys(real, 3)


async def test_an_endless_list_is_cut_off(move):
    real = await move.put(1, 5)
    pages = []

    def endless(request, honest):
        if not asks(request, Verb.CHANGES):
            return honest
        pages.append(row(name_of(b"%d" % len(pages))))
        assert len(pages) < ROWS_MAX, "it is still being asked"
        return BlockStatus.OK, messages.pack_changes(ChangeFeedPage(pages[-1], START, True))

    move.old.lies[LIAR] = endless
    for _ in range(2):
        await move.one_pass()
        assert move.mover.listener.unheard == [LIAR]
    assert move.copies() == dict.fromkeys(real, 3)


async def test_a_server_that_leaves_with_the_last_copy_of_a_block_is_named(move):
    blocks = await move.put(1, 3, at=[4])

    async def leave(_client, _server, request):
        if asks(request, Verb.HAS):
            move.old.down.add(4)

    move.new.before = leave
    await move.one_pass()
    move.new.before = None
    move.old.down.clear()
    await move.one_pass()
    assert move.mover.troubles() == ["old block server 4: it does not answer"]
    move.begin_anew()
    await move.one_pass()
    assert (move.copies(), move.mover.troubles()) == (dict.fromkeys(blocks, 3), [])


async def test_others_take_the_copies_of_a_new_server_that_has_been_left_out(move):
    move.new.down.add(2)
    await move.one_pass()
    move.new.down.clear()
    blocks = await move.put(1, 20)
    until_ns = time.time_ns() + DAY_NS
    await move.pin(blocks, until_ns)
    await move.finish()
    assert [until for name in blocks for _, until in move.pins(name)] == [until_ns] * 60
    assert move.mover.troubles() == ["new block server 2: it does not answer"]


async def test_new_servers_that_restart_in_turn_get_their_copies(move, nursery):
    blocks = await move.put(1, 20)
    restarts = move.new.restart_in_turn(nursery)
    await move.one_pass()
    assert (move.copies(), move.mover.troubles()) == (dict.fromkeys(blocks, 3), [])
    assert len(set(restarts)) > 2


async def test_new_servers_that_miss_a_pass_each_are_taken_back(move, autojump_clock):
    blocks = {}
    for server in range(3):
        move.new.disconnected = {server}
        blocks |= await move.put(server, 20)
        await move.one_pass()
    move.new.disconnected.clear()
    await move.finish()
    assert (move.copies(), len(move.mover.troubles())) == (dict.fromkeys(blocks, 3), 3)


async def test_a_single_new_server_that_loses_blocks_stops_the_run_and_the_next_copies_them_again(tmp_path):
    with closing(Move(begin(tmp_path, 0, threshold(0)), tmp_path)) as move:
        blocks = await move.put(1, 3)
        await move.one_pass()
        (segment,) = move.new.folder(0).glob(f"*{SUFFIX}")
        move.new.restart(0, without=segment.name)
        with pytest.raises(LocalError, match="has lost blocks"):
            await move.finish()
        move.begin_anew()
        await move.finish()
        assert await Direct(move.new, UPKEEP).get(list(blocks)) == list(blocks.values())


@pytest.mark.parametrize("side", ["old", "new"])
async def test_the_last_pass_does_not_wait_for_a_server_that_hangs(move, side, autojump_clock):
    """The clock is simulated, so the times are the same on any machine."""
    await move.one_pass()
    blocks = await move.put(1, 5, at=[0, 1, 2])
    (head,) = await move.old.forger(UPKEEP).flood(1)

    async def hang(_client, server, request):
        if server == LIAR and request.kind != GET:  # A direct client would not go on to the next server.
            await trio.sleep_forever()

    getattr(move, side).before = hang
    began = trio.current_time()
    await move.finish()
    assert trio.current_time() - began < 2
    move.new.before = None
    assert [move.copies()[name] for name in blocks] == [3] * 5
    assert [one.name for one in await move.new.catalog().listings()] == [head]


# ---- owners


async def test_blocks_count_against_the_same_clients_as_before(move):
    await move.put(1, 10, UPKEEP)
    await move.put(2, 4, OPERATOR)
    await move.one_pass()
    await move.put(3, 3, OPERATOR)
    await move.one_pass()
    size = footprint(len(*move.sealed(1, 1).values()))
    assert charged(move.new) == charged(move.old) == {move.index(UPKEEP): 30 * size, move.index(OPERATOR): 21 * size}
    move.new.restart(0)
    assert charged(move.new) == charged(move.old)


async def test_condemned_blocks_stay_exempt_from_the_quota(move):
    for one in (*move.old.answerers, *move.new.answerers):
        one.store.quotas = {move.index(UPKEEP): 1 << 20}
    early, late, live = [await move.put(seed, 3, at=[0, 1, 2]) for seed in range(3)]
    move.adds_changes([row(name, is_condemned=True) for name in live])
    for garbage in (early, late):
        for one in move.old.answerers:
            one.store.condemn(list(garbage), time.time_ns())
        began_ns = time.time_ns()
        await move.one_pass()
        assert charged(move.new) == charged(move.old)
        assert not any(one.store.delete(list(garbage), began_ns) for one in move.new.answerers), "a new grace"
    await move.put(0, 3, at=[0, 1, 2])
    await move.finish()
    assert set().union(*(one.store.delete([*early, *late, *live], NEVER) for one in move.new.answerers)) == set(late)


async def test_a_new_disk_that_is_too_small_is_named(move):
    await move.put(1, 5)
    for one in move.new.answerers:
        one.store.space.reserve_bytes = NEVER
    with pytest.raises(LocalError, match=r"too few new block servers .*\d: its disk is too small"):
        await move.one_pass()


async def test_a_liar_cannot_charge_blocks_to_another_client(move):
    blocks = await move.put(1, 5, UPKEEP, at=[0, 1, 2])
    move.adds_changes([row(name, move.index(OPERATOR)) for name in blocks])
    for _ in range(2):
        await move.one_pass()
        assert charged(move.new) == charged(move.old)


async def test_a_run_after_a_kill_gives_owners_and_pins_to_blocks_that_were_only_put(move):
    blocks = await move.put(1, 5, OPERATOR)
    until_ns = time.time_ns() + DAY_NS
    await move.pin(blocks, until_ns)

    async def kill(_client, _server, request):
        if asks(request, Verb.CARRY):
            scope.cancel()
            await trio.sleep_forever()

    move.new.before = kill
    with trio.CancelScope() as scope:
        await move.one_pass()
    assert move.copies() == dict.fromkeys(blocks, 3)
    assert charged(move.new) != charged(move.old)
    move.new.before = None
    move.begin_anew()
    await move.one_pass()
    assert charged(move.new) == charged(move.old)
    assert [until for name in blocks for _, until in move.pins(name)] == [until_ns] * 15


# ---- pins and the catalog


async def test_a_pin_that_is_made_or_extended_between_two_passes_arrives(move):
    (name,) = await move.put(1, 1, at=[0, 1, 2])
    until_ns = time.time_ns() + DAY_NS
    await move.one_pass()
    assert move.pins(name) == [(0, 0)] * 3
    for end_ns in (until_ns, until_ns + DAY_NS):
        await move.pin([name], end_ns)
        await move.one_pass()
        since_ns, _ = move.old.answerers[0].store._pins.of(name, 0)
        assert move.pins(name) == [(since_ns, end_ns)] * 3


async def test_a_liar_can_neither_hide_a_pin_nor_shorten_it(move):
    (name,) = await move.put(1, 1, at=[0, 1])
    until_ns = time.time_ns() + DAY_NS
    await move.pin([name], until_ns, at=[0])
    move.adds_changes([row(name, since_ns=NEVER, until_ns=1)])
    for _ in range(2):
        await move.one_pass()
        assert move.pins(name) == [move.old.answerers[0].store._pins.of(name, 0)] * 3


async def test_a_liar_pins_nothing_beyond_keep_max(move):
    (name,) = await move.put(1, 1, at=[0, 1, 2])
    move.adds_changes([row(name, until_ns=NEVER)])
    await move.one_pass()
    latest_ns = time.time_ns() + move.old.cluster.times.keep_max_s * 10**9
    assert [until_ns <= latest_ns for _, until_ns in move.pins(name)] == [True] * 3


async def test_snapshots_arrive_with_the_time_that_is_left_after_an_outage(move):
    (head,) = await move.old.forger(UPKEEP).flood(1)
    move.old.behind_ns[:] = move.old.wrong_ns[:] = [5 * DAY_NS] * 6
    await move.one_pass()
    (listing,) = await move.new.catalog().listings()
    ends = [listing.until_ns, *(until_ns for _, until_ns in move.pins(head))]
    assert {round((until_ns - time.time_ns()) / DAY_NS) for until_ns in ends} == {25}


@pytest.mark.parametrize("days", [-400, 400])
async def test_pins_from_old_servers_with_a_wrong_date_keep_their_length(move, days):
    (name,) = await move.put(1, 1, at=[0, 1])
    await move.pin([name], time.time_ns() + 3 * DAY_NS)
    move.old.wrong_ns[:2] = [days * DAY_NS] * 2
    await move.one_pass()
    assert [round((until_ns - time.time_ns()) / DAY_NS) for _, until_ns in move.pins(name)] == [3] * 3


@pytest.mark.parametrize("side", ["old", "new"])
async def test_no_pin_is_carried_between_different_dates(move, side):
    await move.old.forger(UPKEEP).flood(1)
    getattr(move, side).wrong_ns[:] = [5 * DAY_NS] * 16
    with pytest.raises(LocalError):
        await move.one_pass()
    assert not move.copies()


async def test_snapshots_keep_their_dates_and_takers_and_outlast_a_client_with_all_rights(move):
    move.old.behind_ns[:] = [DAY_NS] * 6
    heads = await move.old.forger(UPKEEP).flood(2)
    move.old.behind_ns[:] = [0] * 6
    await move.one_pass()
    heads += await move.old.forger(OPERATOR).flood(1)
    garbage = await move.put(1, 4)
    await move.one_pass()
    before = await move.old.catalog().snapshots()
    assert {one.listing.name for one in before} == set(heads)
    assert [one.listing.takers for one in before] == [(move.index(name),) for name in (UPKEEP, UPKEEP, OPERATOR)]
    for server in move.new.all:
        await move.new.forger(INTRUDER).wipe(server)
    assert await move.new.catalog().snapshots() == before
    assert not garbage.keys() & move.copies().keys()


async def test_a_liar_can_neither_add_a_snapshot_nor_change_a_date(move):
    (head,) = await move.old.forger(UPKEEP).flood(1)
    (other,) = await move.put(1, 1)
    earliest, *_, latest = sorted(one.store.catalog()[0].at_ns for one in move.old.answerers)
    (true,) = await move.old.catalog().listings()
    move.old.lies[LIAR] = listing_only(lambda: [CatalogRow(name, 9, False, 1, NEVER) for name in (head, other)])
    await move.one_pass()
    (moved,) = await move.new.catalog().listings()
    assert moved._replace(at_ns=true.at_ns) == true
    assert earliest <= moved.at_ns <= latest


async def test_a_drop_at_the_new_servers_goes_by_the_old_dates(move):
    move.old.behind_ns[:] = [2 * DAY_NS] * 6
    older, newer = move.old.forger(UPKEEP).heads(2)
    (kept,) = await move.old.forger(UPKEEP).enter([older])
    move.old.behind_ns[:] = [0] * 6
    (dropped,) = await move.old.forger(UPKEEP).enter([newer])
    await move.one_pass()
    for server, one in enumerate(move.new.answerers):
        one.store.drop(time.time_ns() - DAY_NS, 99)
        await move.new.forger(INTRUDER).wipe(server)
    assert [one.name for one in await move.new.catalog().listings()] == [kept]
    assert (move.copies()[kept], move.copies()[dropped]) == (3, 0)


async def test_false_snapshots_that_overfill_the_new_catalogs_stop_the_pass_with_a_remedy(move, monkeypatch):
    monkeypatch.setattr(pins, "ROWS_MAX", 16)
    forger = move.old.forger()
    heads = forger.heads(24)
    for pair in range(3):
        await forger.enter(heads[pair::3], at=[2 * pair, 2 * pair + 1])
    with pytest.raises(LocalError, match="cancel the resize, and drop forged snapshots"):
        await move.one_pass()


# ---- real servers


def test_what_happens_up_to_the_seal_is_there_afterwards():
    """A snapshot is taken between two passes, and the blocks of a file are put just before the seal."""
    data = os.urandom(len(LARGE))
    late = []

    with running(0) as site, ThreadPoolExecutor(1) as beside:
        config_updates.set_quota(site.cluster.directory, UPKEEP, 1 << 30)
        site.reread()
        pictures = {}

        def take():
            pictures[site.do(lambda user: SnapshotCreator(user.survey).take(DAY_S)).snapshot.id] = site.live()

        def between_passes():
            site.do(lambda user: user.write(b"between", data[::-1]))
            take()

        def before_the_seal():
            late.append(site.do(lambda user: user.store(data)))
            late.append((site.do(listed), site.do(used)))

        def at_each_step(text):
            for begins, work in (("the first pass", between_passes), ("sealing", before_the_seal)):
                if text.startswith(begins):
                    beside.submit(work).result()

        async def listed(user):
            return await Catalog(user.survey.holders, user.survey.seal).snapshots()

        async def used(user):
            told = [Counter((await user.blocks.usage(server)).clients) for server in range(site.cluster.n)]
            copies = placing.copies(site.cluster.quorums)
            return {client: size / copies for client, size in sum(told, Counter()).items()}

        site.planted()
        take()
        site.cluster = resizing.begin(site.cluster.directory, threshold(0, 1))
        new = site.cluster.sets()[-1]
        try:
            site.cluster = ResizeRun(site.cluster, lambda _: None, at_each_step).run()
            version, before = late
            assert (site.do(listed), site.do(used)) == before
            site.do(lambda user: user.commit(b"late", version))
            assert site.do(lambda user: user.read(b"late")) == data
            assert site.wreck() > 0
            assert site.listed() == list(pictures)
            assert {name: site.then(name) for name in pictures} == pictures
        finally:
            processes.stop(new, range(new.n))


def test_pins_that_no_pass_has_heard_of_are_there_when_the_command_ends(monkeypatch):
    """A liar hides them, and the one correct server that has them is slower than the pause."""
    believed = BlockMover._believed
    check = ResizeRun._check_snapshots
    monkeypatch.setattr(BlockMover, "_believed", lambda *given: believed(*given)._replace(since_ns=0, until_ns=0))

    async def after_an_attack(run):
        blocks = BlockClient(run._new, UPKEEP)
        async with blocks.running():
            assert await destroy(SimpleNamespace(blocks=blocks)) > 0
        return await check(run)

    monkeypatch.setattr(ResizeRun, "_check_snapshots", after_an_attack)
    with running(0) as site, resized_by_command(site) as resize:
        before = site.planted()
        taken = site.take()
        site.do(remove_all)
        assert "cannot be read" not in resize(0)
        site.wreck()
        assert site.then(taken) == before


def test_a_resize_does_not_end_before_its_snapshots_are_checked(monkeypatch):
    async def fail(_survey):
        raise LocalError("too few block servers answer")

    with running(0) as site, resized_by_command(site) as resize:
        before = site.planted()
        taken = site.take()
        with monkeypatch.context() as patch:
            patch.setattr("qunfs.admin.resize.scrub_snapshots", fail)
            said = resize(3)
        assert "check the snapshots at the new servers: too few" in said
        assert "you may remove" not in said
        assert "you may remove" in resize(0)
        site.wreck()
        assert site.then(taken) == before
