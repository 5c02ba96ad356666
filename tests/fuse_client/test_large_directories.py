"""Programs in a directory whose attributes expire before they have been through it: round trips, and what they see."""

import errno
import math
import os
import random
import stat
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pyfuse3
import pytest
import trio

from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.open_file import SUPERUSER
from qunfs.fuse_client import assembly, caller_syscalls, name_lookup, prefetch
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from tests.fuse_client.cold_mount import FAR_S, NEAR_S, NUMBERS, OWNER, STAT, ColdMount
from tests.support.served_namespace import new_core

pytestmark = pytest.mark.full


NAMES = 5000
BATCHES = math.ceil(NAMES / prefetch.BATCH_ENTRIES)
START = prefetch.MISSES_LARGE + 2
"""So many round trips come before the first batch."""


class Counting(QueryUpdate):
    """This core takes its time, and counts messages."""

    round_trip_s = NEAR_S

    def __init__(self, core):
        self._core = core
        self.round_trips = 0
        self.calls = []
        self.updatable = set()

    def fastest_query_s(self):
        return self.round_trip_s

    def can_update(self, obj):
        return obj in self.updatable

    async def query(self, *calls):
        self.calls.append(("query", calls))
        self.updatable.update(call.objects[0][0] for call in calls if call.for_update)
        self.round_trips += math.ceil(len(calls) / DEFAULT_LIMITS.queries_per_message_max)
        answers = await self._core.query(*calls)
        await trio.sleep(self.round_trip_s)
        return answers

    async def update(self, call):
        return await self._core.update(call)


class Large(ColdMount):
    """A cold mount with a large directory, whose names are listed neither by name nor by inode."""

    def __init__(self, store):
        core = new_core()
        bits = random.Random(1).getrandbits
        self.other_core = core
        self.other = MetadataService(core, 6, bits)
        self.core = Counting(core.other_client())
        self.mount = assembly.assemble(MetadataService(self.core, 6, bits), store)
        self.user = SimpleNamespace(uid=1000, gid=1000, umask=0, pid=1 << 30)
        self.call = STAT

    async def fill(self, count=NAMES):
        made = await self.other.mkdir(SUPERUSER, ROOT, b"d", sattr3(mode=0o755, uid=1000, gid=1000))
        self.top, names = made.obj, [b"f%d" % number for number in range(count)]
        random.Random(2).shuffle(names)
        self.objects = {name: await self.file(self.top, name) for name in names}

    async def list_long_ago(self):
        assert list(await self.list(self.top)) == list(self.objects)
        await trio.sleep(2)

    def ordered(self, order):
        return {
            "listed": list(self.objects),
            "by name": sorted(self.objects),
            "by inode": sorted(self.objects, key=self.objects.get),
        }[order]

    async def stat_each(self, names, pause_s=0.0003):
        """Return the round trips."""
        before = self.core.round_trips
        self.core.calls.clear()
        for name in names:
            assert (await self.stat(self.top, name)).st_ino == self.objects[name]
            await trio.sleep(pause_s)
        return self.core.round_trips - before


@pytest.fixture
async def site(tmp_path, monkeypatch, nursery, autojump_clock):
    monkeypatch.setattr(pyfuse3, "readdir_reply", lambda shown, *entry: shown.append(entry) or True)
    monkeypatch.setattr(pyfuse3, "invalidate_inode", lambda *_, **__: None)
    monkeypatch.setattr(caller_syscalls, "call_of", lambda *_: made.call + b" 0x0 0x0 0x0")
    store = ContentStore(tmp_path)
    made = Large(store)
    nursery.start_soon(made.mount.prefetcher.run)
    yield made
    store.close()


@pytest.mark.parametrize("order", ["listed", "by name", "by inode"])
async def test_a_program_that_goes_in_order_gets_batches(site, autojump_clock, order):
    site.grant_leases()
    await site.fill()
    await site.list_long_ago()
    assert await site.stat_each(site.ordered(order)) <= START + BATCHES
    assert site.asked()["attr.getattr"] <= NAMES + BATCHES


async def test_it_may_skip_entries_and_be_slower_than_names_are_kept(site, autojump_clock):
    site.trust_names()
    await site.fill()
    await site.list_long_ago()
    assert await site.stat_each(site.ordered("by name")[::5], pause_s=0.015) <= START + BATCHES


async def test_a_program_that_knows_the_names_need_not_list(site, autojump_clock):
    site.trust_names()
    await site.fill()
    assert await site.stat_each(site.ordered("by name")) <= 5 * START + 2 * BATCHES


async def test_no_order_and_a_crawl_get_no_batches(site, autojump_clock):
    site.trust_names()
    await site.fill()
    await site.list_long_ago()
    await site.stat_each(site.ordered("listed")[::-17], pause_s=0)
    assert site.asked()["attr.getattr"] <= 2 * 294 + 3 * prefetch.BATCH_ENTRIES
    await site.stat_each(site.ordered("listed")[:40], pause_s=0.3)
    assert site.asked()["attr.getattr"] <= 40


async def test_more_names_than_are_kept_at_hand(site, autojump_clock, monkeypatch):
    site.trust_names()
    monkeypatch.setattr(prefetch, "NAMES_MAX", 1200)
    monkeypatch.setattr(prefetch, "LARGE_BYTES", 16_384)
    await site.fill(3000)
    await site.list_long_ago()
    assert 0 < site.mount.prefetcher._names <= 1200
    assert await site.stat_each(site.ordered("listed")) <= 3 * START
    (directory,) = site.mount.prefetcher._directories.values()
    assert max(map(len, (directory.entries, *directory.orders))) <= 1200


async def test_a_batch_shows_nothing_older_than_a_lookup_would(site, autojump_clock):
    site.trust_names()
    await site.fill(3000)
    await site.list_long_ago()
    names = site.ordered("listed")
    await site.other.setattr(OWNER, site.objects[names[100]], sattr3(mode=0o600))
    await site.stat_each(names[:100])
    assert stat.S_IMODE((await site.stat(site.top, names[100])).st_mode) == 0o600
    await site.other.rename(OWNER, site.top, names[1500], site.top, b"moved")
    await site.stat_each(names[101:1500], pause_s=0.001)
    with pytest.raises(pyfuse3.FUSEError) as refused:
        await site.stat(site.top, names[1500])
    assert refused.value.errno == errno.ENOENT


async def test_pages_of_two_states_are_not_confirmed_together(site, autojump_clock):
    site.trust_names()
    await site.fill(600)
    names = site.ordered("listed")
    handle = await site.mount.opendir(site.top, site.user)
    shown = []
    await site.mount.readdir(handle, 0, shown)
    await site.other.rename(OWNER, site.top, names[100], site.top, b"moved")
    for _ in range(3):
        await site.mount.readdir(handle, shown[-1][2], shown)
    await trio.sleep(2)
    await site.stat_each(names[:100])
    with pytest.raises(pyfuse3.FUSEError):
        await site.stat(site.top, names[100])


async def test_a_second_listing_begins_at_the_beginning(site, autojump_clock, monkeypatch):
    monkeypatch.setattr(prefetch, "NAMES_MAX", 400)
    await site.fill(600)
    await site.list_long_ago()
    await site.list_long_ago()


@pytest.mark.parametrize("looks", [False, True])
async def test_a_long_listing_brings_attributes_only_if_they_are_used(site, autojump_clock, looks):
    await site.fill(3000)
    handle = await site.mount.opendir(site.top, site.user)
    if looks:
        await site.stat(site.top, b"f0")
    shown = await site.read(handle)
    entries = 3000 if looks else prefetch.ANSWER_ENTRIES - 2
    opens = 1
    assert site.asked()["attr.getattr"] == entries + opens
    assert list(shown) == list(site.objects)
    assert all(stat.S_ISREG(entry.st_mode) for entry in shown.values())


async def test_removing_what_was_listed_without_attributes_needs_no_query_for_each(site, autojump_clock, monkeypatch):
    monkeypatch.setattr(name_lookup, "path_of_call", AsyncMock(return_value=b"name"))
    await site.fill(3000)
    names = list(await site.list(site.top))
    site.call, before = NUMBERS[caller_syscalls.SyscallKind.REMOVES], site.core.round_trips
    for name in names:
        await site.mount.lookup(site.top, name, site.user)
        await site.mount.unlink(site.top, name, site.user)
    assert site.core.round_trips - before <= 50


def test_entries_without_attributes_have_their_inode_and_type(mounter, namespace):
    first = mounter(namespace, "first")
    for number in range(prefetch.ANSWER_ENTRIES + 100):
        (os.mkdir if number % 50 == 0 else os.mknod)(first.path / str(number))
    second = mounter(namespace, "second")
    listed = {entry.name: (entry.inode(), entry.is_dir()) for entry in os.scandir(second.path)}
    found = {path.name: (path.stat().st_ino, path.is_dir()) for path in second.path.iterdir()}
    assert listed == found
    assert len(listed) == prefetch.ANSWER_ENTRIES + 100


async def test_batches_that_expire_unused_cost_no_more_than_the_misses(site, autojump_clock):
    site.trust_names()
    await site.fill(3000)
    await site.list_long_ago()
    await site.stat_each(site.ordered("listed")[:100], pause_s=0.2)
    assert site.asked()["attr.getattr"] <= 100 * (1 + prefetch.ENTRIES_FOR_MISS)


@pytest.mark.parametrize(
    ("round_trip_s", "ago_s", "is_small"), [(NEAR_S, 0, True), (NEAR_S, 2, False), (FAR_S, 0, False)]
)
async def test_nearby_pages_and_batches_are_small_beside_changes(site, autojump_clock, round_trip_s, ago_s, is_small):
    async def change(name):
        await site.mount.mknod(work, name, stat.S_IFREG, 0, site.user)
        await trio.sleep(ago_s)
        site.core.calls.clear()

    site.trust_names()
    await site.fill(1000)
    work = (await site.other.mkdir(SUPERUSER, ROOT, b"work", sattr3(mode=0o777))).obj
    site.core.round_trip_s = round_trip_s
    await change(b"a")
    waits = await site.waits(site.list(site.top))
    assert site.asked()["dir.readdir"] > 20 if is_small else site.asked()["dir.readdir"] == 4
    assert (waits > len(site.core.calls)) == is_small, "it pauses between small pages"
    await trio.sleep(2)
    await change(b"b")
    await site.stat_each(site.ordered("by inode")[:300])
    largest = max(len(calls) for _, calls in site.core.calls)
    assert largest == 1 + (prefetch.SHARED_ENTRIES if is_small else prefetch.BATCH_ENTRIES)
