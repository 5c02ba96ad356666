"""Fetching ahead: the round trips in a row that programs wait for, and that they see nothing older for it.

The handlers run on real replicas in this process, by a simulated clock, and a few lines stand in for the kernel.
"""

import errno
import os
import stat
from functools import partial
from types import SimpleNamespace

import pyfuse3
import pytest
import trio
import trio.testing

from qunfs.fuse_client import prefetch, removal_prefetch
from qunfs.fuse_client.binding import interrupts
from qunfs.fuse_client.concurrent_jobs import run_concurrently
from qunfs.fuse_client.dentry_cache import SLACK_S
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationGivenUp
from tests.fuse_client.cold_mount import FAR_S, NEAR_S, OPEN, OWNER, site

pytestmark = pytest.mark.full


__all__ = ["site"]


async def top_of(site, files, widths=()):
    await site.tree(ROOT, b"t", files, widths)
    return (await site.stat(ROOT, b"t")).st_ino


# ---- listing


async def test_a_walk_does_not_wait_for_names(site, autojump_clock):
    top = await top_of(site, 2, (6, 3))
    assert await site.waits(site.walk(top)) <= 2 * 25 + 3, "each open asks for its name, and each read for attributes"
    assert site.asked()["dir.readdir"] == 25


async def test_one_listing_fetches_nothing_ahead(site, autojump_clock):
    top = await top_of(site, 2, (3,))
    await site.list(top)
    await trio.sleep(1)
    assert site.asked()["dir.readdir"] == 1


async def test_nearby_a_walk_asks_for_nothing_more(site, autojump_clock):
    site.core.round_trip_s = NEAR_S
    await site.waits(site.walk(await top_of(site, 2, (3,))))
    entries = 4 * 2 + 3
    opens = 3  # The first directory has just been looked up.
    assert site.asked() == {"dir.readdir": 4, "attr.getattr": entries + opens}


async def test_a_second_listing_asks_for_no_names_unless_they_have_changed(site, autojump_clock):
    top = await top_of(site, 2)
    await site.list(top)
    await trio.sleep(SLACK_S)
    assert await site.waits(site.list(top)) == 2, "the open asks for the directory, and the read for attributes"
    assert not site.asked()["dir.readdir"]
    await site.file(top, b"new")
    assert await site.waits(site.list(top)) == 3, "the open has shown that the old names are not worth a try"
    assert set(await site.list(top)) == {b"f0", b"f1", b"new"}


async def test_a_listing_shows_what_was_done_before_its_open(site, autojump_clock):
    directory = await site.listed_ahead()
    await site.file(directory, b"new")
    assert set(await site.list(directory)) == {b"f0", b"new"}


async def test_its_attributes_are_those_of_its_open(site, autojump_clock):
    directory = await site.listed_ahead()
    await site.other.setattr(OWNER, (await site.other.lookup(OWNER, directory, b"f0")).object, sattr3(mode=0o600))
    site.core.calls.clear()
    assert stat.S_IMODE((await site.list(directory))[b"f0"].st_mode) == 0o600
    assert not site.asked()["dir.readdir"]


async def test_a_read_shows_what_was_done_since_the_open(site, autojump_clock):
    """The program may have called rewinddir."""
    directory = await site.listed_ahead()
    handle = await site.mount.opendir(directory, site.user)
    await site.file(directory, b"new")
    assert set(await site.read(handle)) == {b"f0", b"new"}


async def test_a_removal_here_during_the_open_counts(site, autojump_clock):
    directory = await site.listed_ahead()
    async with trio.open_nursery() as nursery:
        site.core.round_trip_s = 100 * FAR_S
        nursery.start_soon(partial(_must_be_empty, site, directory))
        await trio.sleep(FAR_S)
        site.core.round_trip_s = FAR_S
        await site.mount.unlink(directory, b"f0", site.user)


async def _must_be_empty(site, directory):
    assert not await site.list(directory)


@pytest.mark.parametrize("whose", ["another user's", "from before a chmod"])
async def test_names_at_hand_give_no_permission(site, autojump_clock, whose):
    if whose == "another user's":
        directory = (await site.other.mkdir(OWNER, ROOT, b"private", sattr3(mode=0o700))).obj
        await site.list(directory, whole=False)
        site.user = SimpleNamespace(uid=1001, gid=1001, umask=0, pid=1 << 30)
    else:
        directory = await site.listed_ahead()
        await site.other.setattr(OWNER, directory, sattr3(mode=0o300))
    with pytest.raises(pyfuse3.FUSEError) as refused:
        await site.list(directory)
    assert refused.value.errno == errno.EACCES


async def test_an_open_goes_by_the_present_name(site, autojump_clock):
    directory = await site.listed_ahead()
    top = (await site.other.lookup(OWNER, ROOT, b"t")).object
    entry = await site.mount.lookup(top, b"d1", site.user)
    assert (entry.st_ino, entry.entry_timeout) == (directory, 0), "so the open begins with a LOOKUP"
    site.call = OPEN
    await site.other.rename(OWNER, top, b"d1", top, b"moved")
    with pytest.raises(pyfuse3.FUSEError) as refused:
        await site.list((await site.stat(top, b"d1")).st_ino)
    assert refused.value.errno == errno.ENOENT
    assert not site.mount._directories._open


async def test_names_at_hand_are_bounded(site, autojump_clock, monkeypatch):
    monkeypatch.setattr(prefetch, "NAMES_MAX", 10)
    inner = await site.list(await top_of(site, 2, (8,)))
    await site.list(inner[b"d0"].st_ino)
    held = [len(each.names.entries) for each in site.mount.prefetcher._directories.values()]
    assert 0 < sum(held) == site.mount.prefetcher._names <= 10


async def test_readlink_goes_by_the_present_name_after_a_listing(site, autojump_clock):
    link = (await site.other.symlink(OWNER, ROOT, b"link", sattr3(), b"there")).obj
    await site.list(ROOT)
    await site.other.remove(OWNER, ROOT, b"link")
    site.call = {"x86_64": b"267", "aarch64": b"78"}[os.uname().machine]
    with pytest.raises(pyfuse3.FUSEError) as refused:
        await site.mount.readlink(link, site.user)
    assert refused.value.errno == errno.ESTALE


async def test_a_copy_misses_no_extended_attribute_that_was_set_before_its_open(site, autojump_clock):
    file = await site.file(ROOT, b"file")
    await site.mount.listxattr(ROOT, site.user)
    await site.list(ROOT)
    await site.other.setxattr(OWNER, file, b"user.a", b"")
    await site.mount.open(file, os.O_RDONLY, site.user)
    assert await site.mount.listxattr(file, site.user) == (b"user.a",)


# ---- known names


@pytest.mark.parametrize("round_trip_s", [FAR_S, NEAR_S])
async def test_a_few_lookups_bring_the_whole_directory_and_so_do_expired_attributes(site, autojump_clock, round_trip_s):
    site.trust_names()
    site.core.round_trip_s = round_trip_s
    top = await top_of(site, 40)
    for _ in range(2):
        assert await site.waits(site.stat_all(top, 40)) <= 6
        await trio.sleep(2)


async def test_further_directories_take_one_wait(site, autojump_clock):
    site.trust_names()
    top = await top_of(site, 8, (4, 2))
    assert await site.waits(site.stat_all(top, 8, (4, 2))) == 4 + 12


async def test_nearby_too_if_they_were_listed_before(site, autojump_clock):
    site.trust_names()
    site.core.round_trip_s = NEAR_S
    top = await top_of(site, 8, (4,))
    await site.walk(top)
    await trio.sleep(2)
    assert await site.waits(site.stat_all(top, 8, (4,))) <= 3 + 4


async def test_a_large_directory_is_fetched_only_for_who_goes_through_it(site, autojump_clock):
    site.grant_leases()
    top = await top_of(site, 300)
    await trio.sleep(1)
    await site.waits(site.stat_all(top, 20))
    assert (site.asked()["dir.readdir"], site.asked()["attr.getattr"]) == (1, 0)
    assert await site.waits(site.stat_all(top, 300)) <= 20


@pytest.mark.parametrize("is_leased", [False, True])
async def test_a_batch_is_fetched_only_if_leases_keep_it(site, autojump_clock, is_leased):
    if is_leased:
        site.grant_leases()
    top = await top_of(site, 40)
    await site.waits(site.stat_all(top, 40))
    assert (site.asked()["dir.lookup"], site.asked()["dir.readdir"]) == ((3, 1) if is_leased else (40, 0))


async def test_opens_fetch_nothing_ahead(site, autojump_clock):
    site.grant_leases()
    top = await top_of(site, 10)
    site.call = OPEN
    await site.waits(site.stat_all(top, 10))
    assert not site.asked()["dir.readdir"]


async def test_missing_names_fetch_nothing_ahead(site, autojump_clock):
    site.core.round_trip_s = NEAR_S
    top = await top_of(site, 10)
    for number in range(10):
        with pytest.raises(pyfuse3.FUSEError):
            await site.stat(top, b"missing%d" % number)
    assert not site.asked()["dir.readdir"]


async def test_a_name_that_is_missing_at_hand_is_looked_up(site, autojump_clock):
    site.grant_leases()
    top = await top_of(site, 10)
    await site.stat_all(top, 10)
    made = await site.file(top, b"new")
    assert (await site.stat(top, b"new")).st_ino == made


async def test_old_names_are_not_believed_for_new_attributes(site, autojump_clock):
    site.trust_names()
    top = await top_of(site, 10)
    await site.stat_all(top, 10)
    await site.other.rename(OWNER, top, b"f9", top, b"moved")
    await trio.sleep(2)
    await site.stat_all(top, 9)
    with pytest.raises(pyfuse3.FUSEError):
        await site.stat(top, b"f9")


# ---- removing


@pytest.mark.parametrize("round_trip_s", [FAR_S, NEAR_S])
async def test_a_removal_takes_one_round_trip(site, autojump_clock, round_trip_s):
    site.core.round_trip_s = round_trip_s
    top = await top_of(site, 20, (3,))
    for_directory = 5 if round_trip_s == FAR_S else 6
    assert await site.waits(site.remove(ROOT, b"t", top)) <= 84 + 4 * for_directory + 4
    assert not await site.list(ROOT)


async def test_one_removal_asks_for_no_other_entry(site, autojump_clock):
    top = await top_of(site, 10)
    await site.list(top)
    await site.waits(site.mount.unlink(top, b"f0", site.user))
    assert not site.asked()["attr.getattr"]


async def test_a_few_removals_ask_for_a_few_other_entries(site, autojump_clock):
    site.core.round_trip_s = NEAR_S
    top = await top_of(site, 250)
    names = list(await site.list(top))
    site.core.calls.clear()
    for name in names[:-9:-1]:
        await site.mount.unlink(top, name, site.user)
    assert site.asked()["attr.getattr"] <= 8 * (1 + removal_prefetch.ENTRIES_FOR_REMOVAL)


async def test_histories_that_are_held_are_not_fetched_again(site, autojump_clock):
    site.core.round_trip_s = NEAR_S
    top = await top_of(site, 4, (2,))
    for directory in [top, *[(await site.stat(top, name)).st_ino for name in (b"d0", b"d1")]]:
        for entry in (await site.list(directory)).values():
            await site.mount._service.setattr(OWNER, entry.st_ino, sattr3(mode=0o700))
    await site.waits(site.remove(ROOT, b"t", top))
    assert not [call for _, calls in site.core.calls for call in calls if call.for_update]


@pytest.mark.quick
async def test_a_soft_mount_outlives_what_it_gives_up_in_the_background(site, autojump_clock, nursery):
    given_up = trio.Event()

    async def wait_in_vain():
        await given_up.wait()
        raise OperationGivenUp

    def give_up(_task):
        given_up.set()
        return True

    nursery.start_soon(interrupts.watch, give_up, 1.0)
    await trio.sleep(FAR_S)
    assert site.mount.prefetcher.start(partial(run_concurrently, wait_in_vain, wait_in_vain))
    await trio.sleep(5)
    assert not site.mount.prefetcher._jobs


@pytest.mark.parametrize(
    ("is_whole", "files", "listed", "fetched"), [(False, 5, 3, 3 * (1 + 5)), (False, 60, 3, 0), (True, 5, 0, 0)]
)
async def test_a_walk_fetches_ahead_under_leases_even_from_near_replicas(site, is_whole, files, listed, fetched):
    site.core.round_trip_s = NEAR_S
    top = await site.tree(ROOT, b"top", files, (3,))
    site.mount._files.leased = lambda *_: SimpleNamespace(is_whole=is_whole)
    entries = await site.list(top)
    site.core.calls.clear()
    await site.mount.opendir(entries[b"d0"].st_ino, site.user)
    await trio.sleep(FAR_S)
    assert (site.asked()["dir.readdir"], site.asked().total()) == (listed, 1 + listed + fetched)  # 1 for the opendir


@pytest.mark.quick
async def test_a_hard_mount_gives_up_only_what_waits_for_lost_data(autojump_clock, nursery):
    given_up = []
    lost = []
    nursery.start_soon(interrupts.watch, given_up.append, float("inf"), lost.__contains__)
    with interrupts.interruptible(0):
        await trio.sleep(60)
        assert not given_up
        lost.append(trio.lowlevel.current_task())
        await trio.sleep(1)
        assert set(given_up) == set(lost)
