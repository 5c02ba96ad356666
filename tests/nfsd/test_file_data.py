"""No write is lost without the client's being told to send it again (docs/internals/nfs-server.md)."""

import contextlib
import errno
import os
from functools import partial
from random import Random

import pytest
import trio
import trio.testing

from qunfs.nfsd import file_data
from qunfs.nfsd.arrival_times import CallExpired
from tests.nfsd.failures import failing, give_up
from tests.nfsd.in_process import nfs, site, together, top
from tests.support.nfs_caller import ok
from tests.support.rfc1813 import CLIENT_TIME, DATA_SYNC, FILE_SYNC, UNSTABLE

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["nfs", "site", "top"]


@pytest.fixture
async def file(nfs, top):
    return await nfs.file(top)


@pytest.fixture
async def reporting(nfs, nursery, monkeypatch):
    """The server reports by itself.  It syncs without threads, past which the clock would jump."""

    async def here(function, *arguments):
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", here)
    nursery.start_soon(nfs.server.data.report_idle)


def while_syncing(site, nursery, *call):
    """Begin a call during the next fsync, and let it get as far as it can."""

    async def begin():
        nursery.start_soon(*call)
        await trio.testing.wait_all_tasks_blocked()

    site.disk.while_syncing.append(lambda: trio.from_thread.run(begin))


async def test_an_unstable_write_shows_here_at_once_and_elsewhere_after_commit(site, nfs, top, file):
    other = site.start()
    written = ok(await nfs.put(file, b"abc"))
    assert (written.count, written.how, written.wcc.after.size) == (3, UNSTABLE, 3)
    listed = (await nfs.readdirplus(top, 0, 0, 4096, 4096)).entries[-1]
    assert written.wcc.after == await nfs.stat(file) == (await nfs.lookup(top, b"f")).attr == listed.attr
    assert (await other.stat(file)).size == 0
    assert ok(await nfs.commit(file)).verifier == written.verifier
    there = await other.stat(file)
    assert (there.size, there.mtime, there.ctime) == (3, listed.attr.mtime, listed.attr.ctime)
    assert (await other.read(file, 0, 3)).status == (await other.put(file, b"x")).status == "REMOTE"
    assert site.disk.descriptors() == 0


@pytest.mark.parametrize("how", [UNSTABLE, DATA_SYNC, FILE_SYNC])
async def test_what_is_stable_survives_a_power_cut(site, nfs, file, how):
    assert ok(await nfs.put(file, b"abc", how=how)).how >= how
    if how == UNSTABLE:
        ok(await nfs.commit(file))
    site.disk.lose_power()
    assert await site.restart(nfs).contents(file) == b"abc"


async def test_a_file_that_has_replaced_another_survives_a_power_cut(site, nfs, top):
    await nfs.file(top, b"conf", b"old")
    draft = await nfs.file(top, b"draft")
    ok(await nfs.put(draft, b"new", how=UNSTABLE))
    ok(await nfs.rename(top, b"draft", top, b"conf"))
    site.disk.lose_power()
    assert await site.restart(nfs).contents(draft) == b"new"


@pytest.mark.parametrize("size", [0, 1, 5])
async def test_a_new_size_survives_a_power_cut(site, nfs, top, size):
    file = await nfs.file(top, data=b"abc")
    ok(await nfs.setattr(file, {"size": size}))
    site.disk.lose_power()
    assert await site.restart(nfs).contents(file) == b"abc\0\0"[:size]


async def test_a_greater_size_is_not_told_before_the_disk_has_it(site, nfs, top):
    file = await nfs.file(top, data=b"abc")
    verifier = nfs.server.data.verifier
    site.disk.while_syncing.append(failing(errno.EIO))
    assert (await nfs.setattr(file, {"size": 5})).status == "IO"
    assert nfs.server.data.verifier != verifier
    site.disk.lose_power()
    nfs = site.restart(nfs)
    ok(await nfs.setattr(file, {"size": 5}))
    assert await nfs.contents(file) == b"abc\0\0"


async def test_unstable_writes_can_be_sent_again_after_a_kill_and_then_a_power_cut(site, nfs, file):
    ok(await nfs.put(file, b"abc"))
    nfs = site.restart(nfs)
    ok(await nfs.put(file, b"abc"))
    site.disk.lose_power()
    ok(await site.restart(nfs).put(file, b"abc"))


@pytest.mark.parametrize("power_cut", [False, True])
@pytest.mark.parametrize("then", ["nothing", "idle", "chmod", "stop"])
async def test_unstable_writes_can_be_sent_again_after_a_crash(
    site, nfs, file, reporting, autojump_clock, then, power_cut
):
    written = ok(await nfs.put(file, b"abc"))
    if then == "idle":
        await trio.sleep(4)
    elif then == "chmod":
        ok(await nfs.setattr(file, {"mode": 0o600}))
    elif then == "stop":
        await nfs.server.data.close()
    if power_cut:
        site.disk.lose_power()
    nfs = site.restart(nfs)
    assert (await nfs.stat(file)).size == (0 if then == "nothing" and power_cut else 3)
    assert ok(await nfs.commit(file)).verifier != written.verifier
    assert ok(await nfs.put(file, b"abc")).verifier == ok(await nfs.commit(file)).verifier
    assert await nfs.contents(file) == b"abc"


async def test_a_write_during_a_commit_is_not_reported_unsynced(site, nfs, file):
    await nfs.put(file, b"abc")
    async with trio.open_nursery() as nursery:
        while_syncing(site, nursery, nfs.put, file, b"def", 3)
        ok(await nfs.commit(file))
    site.disk.lose_power()
    assert await site.restart(nfs).contents(file) == b"abc"


async def test_a_writer_that_never_pauses_is_reported_too(site, nfs, file, reporting, autojump_clock):
    for offset in range(7):
        await nfs.put(file, b"x", offset)
        await trio.sleep(0.5)
    assert (await site.start().stat(file)).size > 0
    await trio.sleep(3)
    assert site.disk.descriptors() == 0


@pytest.mark.parametrize("occasion", ["commit", "setattr", "idle"])
@pytest.mark.parametrize("failure", ["IO", "JUKEBOX"])
async def test_the_verifier_changes_when_syncing_or_telling_fails(
    site, nfs, file, reporting, autojump_clock, failure, occasion
):
    written = await nfs.put(file, b"abc")
    if failure == "IO":
        site.disk.while_syncing.append(failing(errno.EIO))
    else:
        nfs.server.core.before_update.append(give_up)
    if occasion == "idle":
        await trio.sleep(4)
    else:
        assert (await nfs.call(occasion, file)).status == failure
    assert site.disk.descriptors() == 0
    assert ok(await nfs.commit(file)).verifier != written.verifier


async def test_a_failed_sync_fails_all_stable_writes_that_it_was_for(site, nfs, file):
    results = []

    async def write_twice():
        results.extend(await together(nfs.put(file, b"a", 0, FILE_SYNC), nfs.put(file, b"b", 1, FILE_SYNC)))

    await nfs.put(file, b"..")
    async with trio.open_nursery() as nursery:
        while_syncing(site, nursery, write_twice)
        site.disk.while_syncing.append(failing(errno.EIO))
        await nfs.commit(file)
    assert sorted(result.status for result in results) == ["IO", "JUKEBOX"]


async def test_a_file_that_was_given_up_is_not_reported_with_its_old_size(
    site, nfs, top, file, reporting, autojump_clock
):
    async def meanwhile():
        site.disk.while_syncing.append(failing(errno.EIO))
        assert (await nfs.commit(file)).status == "IO"
        ok(await nfs.put(file, b"abc", how=FILE_SYNC))

    await nfs.put(await nfs.file(top, b"reported first"), b"x")
    await nfs.put(file, b"abc")
    nfs.server.core.before_update.append(meanwhile)
    await trio.sleep(4)
    assert (await nfs.stat(file)).size == 3


@pytest.mark.parametrize(("number", "status"), [(errno.ENOSPC, "NOSPC"), (errno.EDQUOT, "DQUOT"), (errno.EIO, "IO")])
async def test_a_disk_that_takes_no_data(site, nfs, file, reporting, autojump_clock, monkeypatch, number, status):
    def only_headers(fd, data, offset, pwrite=os.pwrite):
        return failing(number)() if offset else pwrite(fd, data, offset)

    await nfs.put(file, b"abc")
    monkeypatch.setattr(os, "pwrite", only_headers)
    assert (await nfs.put(file, b"def", 3, FILE_SYNC)).status == status
    await trio.sleep(4)
    assert (await nfs.contents(file), site.disk.descriptors()) == (b"abc", 0)


async def test_attributes_that_are_set_after_a_write_stay(nfs, top):
    file = await nfs.file(top, mode=0o4777)
    assert ok(await nfs.user(1000).put(file, b"abc")).wcc.after.mode == 0o777
    ok(await nfs.setattr(file, {"mode": 0o4500, "mtime": (CLIENT_TIME, 5)}))
    after = ok(await nfs.user(1000).commit(file)).wcc.after
    assert (after.size, after.mode, after.mtime) == (3, 0o4500, 5)


@pytest.mark.parametrize("name", ["getattr", "write"])
async def test_a_late_answer_of_the_replicas_takes_nothing_back(nfs, file, name):
    core = nfs.server.core

    async def overtaken(*calls):
        del core.query
        answers = await core.query(*calls)
        ok(await nfs.put(file, b"abc", how=FILE_SYNC))
        ok(await nfs.setattr(file, {"mode": 0o600}))
        return answers

    core.query = overtaken
    shown = await nfs.stat(file) if name == "getattr" else ok(await nfs.put(file, b"x")).wcc.after
    assert (shown.size, shown.mode) == (3, 0o600)


async def test_a_read_that_a_removal_overtakes_finds_its_contents(site, nfs, top):
    core = nfs.server.core
    file = await nfs.file(top, data=b"abc")

    async def overtaken(*calls):
        del core.query
        answers = await core.query(*calls)
        ok(await site.start().remove(top, b"f"))
        assert (await nfs.read(file)).status == "STALE"
        return answers

    core.query = overtaken
    assert await nfs.contents(file) == b"abc"
    assert ((await nfs.read(file)).status, site.disk.files()) == ("STALE", [])


@pytest.mark.parametrize("elsewhere", [False, True])
async def test_contents_go_with_the_last_name(site, nfs, top, file, reporting, autojump_clock, elsewhere):
    remover = site.start() if elsewhere else nfs
    written = await nfs.put(file, b"abc")
    ok(await nfs.link(file, top, b"g"))
    ok(await remover.remove(top, b"f"))
    assert await nfs.contents(file) == b"abc"
    empty = await nfs.file(top)
    ok(await remover.rename(top, b"f", top, b"g"))
    assert (await nfs.put(file, b"x")).status == (await nfs.commit(file)).status == "STALE"
    await trio.sleep(4)
    assert (site.disk.files(), site.disk.descriptors()) == ([], 0)
    assert (await nfs.commit(empty)).verifier == written.verifier


async def test_only_so_many_files_stay_open(site, nfs, top, monkeypatch):
    monkeypatch.setattr(file_data, "UNSTABLE_FILES_MAX", 2)
    files = [await nfs.file(top, name) for name in (b"a", b"b", b"c")]
    assert [(await nfs.put(file, b"x")).how for file in files * 2] == [UNSTABLE, UNSTABLE, FILE_SYNC] * 2
    assert site.disk.descriptors() == 2


async def test_each_change_shows_a_new_and_present_ctime_after_one_from_the_future(site, nfs, top):
    year = 365 * 86400 * 10**9
    site.state.now += year
    file = await nfs.file(top)
    site.state.now -= year
    ctimes = [(await nfs.put(file, b"x")).wcc.after.ctime for _ in range(2)]
    for new in ({"mode": 0o664}, {"size": 0}):
        ok(await nfs.commit(file, 0, 0))
        guard = (await nfs.stat(file)).ctime
        wcc = ok(await nfs.setattr(file, new, guard)).wcc
        assert wcc.before is None
        assert (await nfs.setattr(file, new, guard)).status == "NOT_SYNC"
        ctimes.append(wcc.after.ctime)
    assert ctimes == sorted(set(ctimes))
    await nfs.file(top, b"other")
    assert max(*ctimes, (await nfs.stat(top)).ctime) < site.state.now + year // 2


def slowed(function, chance):
    async def slow(*arguments):
        await trio.sleep(chance.random() ** 3)
        result = await function(*arguments)
        await trio.sleep(chance.random() ** 3)
        return result

    return slow


async def sent_until_answered(nfs, *call):
    while True:
        with contextlib.suppress(CallExpired):
            return await nfs.call(*call)


def applied(data, name, arguments):
    if name == "write":
        offset, count, _, new = arguments
        return data[:offset].ljust(offset, b"\0") + new + data[offset + count :]
    return data[: arguments[0]["size"]].ljust(arguments[0]["size"], b"\0") if name == "setattr" else data


def endings(data, calls):
    """The contents after each order of some calls that explains what they have seen."""
    if not calls:
        yield data
    for place, (name, arguments, result) in enumerate(calls):
        if (name != "read" or result.data == data) and (name != "getattr" or result.attr.size == len(data)):
            yield from endings(applied(data, name, arguments), calls[:place] + calls[place + 1 :])


def any_call(chance):
    write = ("write", (chance.randrange(12), 3, chance.choice([UNSTABLE, UNSTABLE, FILE_SYNC]), chance.randbytes(3)))
    resize = ("setattr", ({"size": chance.choice([0, chance.randrange(16)])},))
    return chance.choice([write, write, resize, ("commit", ()), ("getattr", ()), ("read", (0, 99))])


@pytest.mark.parametrize("seed", range(20))
async def test_racing_calls_take_effect_in_some_order(site, nfs, top, file, reporting, autojump_clock, seed):
    chance = Random(seed)
    core = nfs.server.core
    data = b""
    core.query, core.update = slowed(core.query, chance), slowed(core.update, chance)
    call = slowed(partial(sent_until_answered, nfs), chance)
    for _ in range(20):
        calls = [any_call(chance) for _ in range(5)]
        results = await together(*[call(name, file, *arguments) for name, arguments in calls])
        possible = set(endings(data, [(*one, ok(result)) for one, result in zip(calls, results, strict=True)]))
        data = await nfs.contents(file)
        assert data in possible, calls
    await trio.sleep(9)
    assert (await site.start().stat(file)).size == len(data)
    calls = [any_call(chance) for _ in range(12)]
    results = await together(nfs.remove(top, b"f"), *[call(name, file, *arguments) for name, arguments in calls])
    assert {result.status for result in results} <= {"OK", "STALE"}
    await trio.sleep(9)
    assert (site.disk.files(), site.disk.descriptors()) == ([], 0)
