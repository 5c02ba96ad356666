"""When a contents folder is in doubt, and the pass over it that ends the doubt."""

import errno
import os
from contextlib import closing

import pytest

from qunfs.client.vfs import power_cuts, sync_tracker
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.power_cuts import PowerCuts
from qunfs.nfs.types import GETATTR3res, SETATTR3res, nfsstat3
from qunfs.protocol.model.errors import OperationGivenUp
from tests.support.content_files import bytes_in, content_file, cut_to
from tests.support.folder_copies import OLD, committed_attributes, new_file, site, truncate

__all__ = ["site"]
pytestmark = pytest.mark.waiting_clock


def is_in_doubt(folder, mark_ahead=0):
    cuts = PowerCuts(folder)
    if mark_ahead is not None:
        cuts.compare_mark(cuts.mark + mark_ahead)
    return cuts.doubts > 0


async def refuse(*_):
    return SETATTR3res(nfsstat3.NFS3ERR_DQUOT)


async def killed_while_appending(site, number):
    objects = await site.files(number)
    with closing(ContentStore(site.top / "live")) as store:
        store.cuts.note(store.cuts.mark)
        m = site.mount(store)
        for obj in objects[1:]:
            await m.write(handle := await m.open(obj), len(OLD), b"!")
            handle.file.local.close()
    return objects


async def test_the_pass_commits_what_a_kill_has_left_and_then_stat_reads_nothing(site, monkeypatch):
    clean, *ahead = await killed_while_appending(site, 4)
    assert is_in_doubt(site.top / "live")
    async with site.mounted() as m:
        before = await committed_attributes(m, clean)
        await m.io.recovery.run()
        assert [(await committed_attributes(m, obj)).size for obj in ahead] == [len(OLD) + 1] * 3
        assert await committed_attributes(m, clean) == before
    with closing(ContentStore(site.top / "live")) as store:
        store.cuts.compare_mark(store.cuts.mark)
        monkeypatch.setattr(store, "open", lambda _: pytest.fail("it is opened"))
        assert site.mount(store).files.seen_here(before) == before


@pytest.mark.parametrize(
    ("name", "mark_ahead", "expected"),
    [("live", 0, False), ("live", None, True), ("live", -1, True), ("live", 1, True), ("backup", 0, True)],
    ids=["a clean stop", "no record", "restored replicas", "a restored disk", "a copy"],
)
async def test_only_the_folder_that_the_replicas_know_is_free_of_doubt(site, name, mark_ahead, expected):
    async with site.mounted() as m:
        await m.io.recovery.run()
        await new_file(m, b"f")
    site.copy()
    assert is_in_doubt(site.top / name, mark_ahead) == expected


@pytest.mark.parametrize("is_closed", [False, True])
async def test_a_commit_that_fails_leaves_the_folder_in_doubt(site, is_closed):
    async with site.mounted() as m:
        await m.io.recovery.run()
        obj = await new_file(m, b"f")
        await m.write(handle := await m.open(obj), len(OLD), b"!")
        m.service.setattr = refuse
        if is_closed:
            with pytest.raises(StatusError):
                await m.io.release(handle)
            assert m.files.seen_here(await committed_attributes(m, obj)).size == len(OLD) + 1
        else:
            await m.io.close()
            handle.file.local.close()
    assert is_in_doubt(site.top / "live")


@pytest.mark.parametrize("obstacle", ["replicas", "disk"])
async def test_a_pass_that_cannot_commit_a_file_keeps_the_doubt(site, monkeypatch, obstacle):
    def fail(_obj):
        raise OSError(errno.EIO, "bad sector")

    await killed_while_appending(site, 2)
    async with site.mounted() as m:
        if obstacle == "replicas":
            m.service.setattr = refuse
        else:
            monkeypatch.setattr(m.store, "open", fail)
        await m.io.recovery.run()
        assert m.store.cuts.doubts


async def survivor_of_a_power_cut(site, monkeypatch):
    await site.files(0)
    with closing(ContentStore(site.top / "live")) as store:
        store.cuts.note(store.cuts.mark)
        obj = await new_file(site.mount(store), b"f")
    monkeypatch.setattr(power_cuts, "boot_id", lambda: "another")
    return obj


@pytest.mark.parametrize("obstacle", [None, "no flag", "not committed"])
async def test_a_power_cut_does_not_excuse_the_later_loss_of_a_survivor(site, monkeypatch, obstacle):
    async def unsupported(*_):
        return GETATTR3res(nfsstat3.NFS3ERR_NOTSUPP, None)

    obj = await survivor_of_a_power_cut(site, monkeypatch)
    if obstacle:
        async with site.mounted() as m:
            m.service.note_synced = unsupported
            m.service.setattr = refuse
            handle = await m.open(obj)
            if obstacle == "not committed":
                await m.write(handle, 0, b"!")
            await m.io.recovery.run()
            assert m.store.cuts.doubts
            m.io.abandon(handle)
    async with site.mounted() as m:
        await m.io.recovery.run()
        assert not m.store.cuts.doubts
        content_file(m.store.folder, obj).unlink()
        with pytest.raises(StatusError, match="NFS3ERR_IO"):
            await m.get(obj)


async def test_the_doubt_lasts_while_a_file_waits_to_be_restored(site):
    _, obj = await killed_while_appending(site, 2)
    path = content_file(site.top / "live", obj)
    ahead = path.read_bytes()
    cut_to(path, 1)
    async with site.mounted() as m:
        await m.io.recovery.run()
        path.write_bytes(ahead)
        assert m.files.seen_here(await committed_attributes(m, obj)).size == len(OLD) + 1


async def test_an_open_that_finds_the_replicas_set_back_raises_the_doubt(site):
    async with site.mounted() as m:
        await m.io.recovery.run()
        objects = [await new_file(m, name) for name in (b"f", b"g")]
        rows = {obj: list(site.core.state.rows[obj].scan(b"", None)) for obj in objects}
        for obj in objects:
            await m.put(obj, b"!", len(OLD))
            for row in rows[obj]:
                site.core.state.rows[obj].put(*row)
            m.files.inodes.drop(obj)
        await m.get(objects[0])
        assert m.files.seen_here(await committed_attributes(m, objects[1])).size == len(OLD) + 1


@pytest.mark.parametrize("is_open", [False, True])
async def test_old_bytes_that_are_put_back_into_an_emptied_file_are_not_committed(site, is_open):
    async def give_up(*arguments):
        m.service.setattr = setattr_
        await setattr_(*arguments)
        raise OperationGivenUp

    async with site.mounted() as m:
        obj = await new_file(m, b"f")
        path = content_file(m.store.folder, obj)
        backup = path.read_bytes()
        handles = [await m.open(obj)] if is_open else []
        setattr_ = m.service.setattr
        m.service.setattr = give_up
        with pytest.raises(OperationGivenUp):
            await truncate(m, obj, 0)
        handles.append(await m.open(obj))
        path.write_bytes(backup)
        await m.write(handles[0], 0, b"new")
        for handle in handles:
            await m.io.release(handle)
        assert await m.get(obj) == b"new"


async def test_the_pass_cuts_nothing_off(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as m:
        await m.put(obj, b"", flags=os.O_WRONLY | os.O_TRUNC)
    async with site.mounted("backup") as m:
        await m.io.recovery.run()
        assert not m.store.cuts.doubts
    assert bytes_in(content_file(site.top / "backup", obj)) == OLD


@pytest.mark.parametrize("use", ["none", "open", "unsent", "taken back before", "taken back meanwhile"])
async def test_bytes_that_another_store_has_replaced_are_dropped_unless_they_are_in_use(site, monkeypatch, use):
    async def fetch_slowly(file, who):
        monkeypatch.setattr(m.io.contents, "fetch", fetch)
        await fetch(file, who)
        await take(m, b"back")

    async def take(mount, data):
        await mount.put(obj, data, flags=os.O_WRONLY | os.O_TRUNC)

    async with site.mounted() as m, site.mounted("other") as other:
        obj = await new_file(m, b"f")
        handle = await m.open(obj) if use == "open" else None
        await take(other, b"new")
        fetch = m.io.contents.fetch
        if use == "unsent":
            monkeypatch.setattr(m.files.write_back, "is_unsent", lambda _: True)
        elif use == "taken back before":
            await take(m, b"back")
        elif use == "taken back meanwhile":
            monkeypatch.setattr(m.io.contents, "fetch", fetch_slowly)
        assert await m.io.recovery.drop_if_taken_over(obj) == (use == "none")
        assert m.store.has(obj) == (use != "none")
        if handle:
            await m.io.release(handle)
        if not use.startswith("taken back"):
            await take(m, b"back")
        assert await m.get(obj) == b"back"


async def test_bytes_are_kept_if_the_replicas_are_set_back_to_before_their_takeover(site):
    async with site.mounted() as m, site.mounted("other") as other:
        obj = await new_file(other, b"f")
        rows = list(site.core.state.rows[obj].scan(b"", None))
        await m.put(obj, b"newer", flags=os.O_WRONLY | os.O_TRUNC)
        for row in rows:
            site.core.state.rows[obj].put(*row)
        m.files.inodes.drop(obj)
        assert not m.store.holds(await committed_attributes(m, obj))
        assert not await m.io.recovery.drop_if_taken_over(obj)
        assert bytes_in(content_file(m.store.folder, obj)) == b"newer"


async def test_a_commit_is_not_repeated_after_a_restore_has_taken_its_bytes(site):
    async with site.mounted() as m:
        obj = await new_file(m, b"f")
        path = content_file(m.store.folder, obj)
        backup = path.read_bytes()
        await m.write(handle := await m.open(obj), 0, b"new")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(m.service, "setattr", refuse)
            with pytest.raises(StatusError):
                await m.io.commit(handle.file)
        path.write_bytes(backup)
        with pytest.raises(OSError, check=lambda error: error.errno == errno.EIO):
            await m.io.release(handle)
        assert await m.get(obj) == OLD


async def test_a_short_copy_that_is_put_over_an_open_file_is_not_committed(site):
    async with site.mounted() as m:
        obj = await new_file(m, b"f")
        handle = await m.open(obj)
        cut_to(content_file(m.store.folder, obj), 3)
        with pytest.raises(StatusError, match="NFS3ERR_IO"):
            await m.write(handle, 0, b"!")
        await m.io.release(handle)
        assert (await committed_attributes(m, obj)).size == len(OLD)


async def test_a_first_write_is_committed_after_an_emptying_that_got_no_answer(site):
    async def give_up(*arguments):
        m.service.setattr = setattr_
        await setattr_(*arguments)
        raise OperationGivenUp

    async with site.mounted() as m:
        obj = await m.create()
        handle = await m.open(obj)
        setattr_ = m.service.setattr
        m.service.setattr = give_up
        with pytest.raises(OperationGivenUp):
            await truncate(m, obj, 0)
        await m.write(handle, 0, OLD)
        await m.io.release(handle)
        assert (await committed_attributes(m, obj)).size == len(OLD)


async def test_a_checkpoint_syncs_the_file_that_took_the_place_of_a_deleted_one(site, monkeypatch):
    async with site.mounted() as m:
        obj = await new_file(m, b"f")
        path = content_file(m.store.folder, obj)
        path.unlink()
        await m.put(obj, b"new", flags=os.O_WRONLY | os.O_TRUNC)
        synced = []
        monkeypatch.setattr(os, "fsync", lambda fd: synced.append(os.fstat(fd).st_ino))
        monkeypatch.setattr(sync_tracker, "sync_file_system", lambda _: synced.append(path.stat().st_ino))
        await m.store.syncing.checkpoint()
        assert path.stat().st_ino in synced


async def test_a_queued_commit_that_is_refused_after_the_last_sync_leaves_the_folder_in_doubt(site):
    with closing(ContentStore(site.top / "live")) as store:
        m = site.mount(store)
        async with store.serving():
            await m.io.recovery.run()
            obj = await new_file(m, b"f")
        assert not is_in_doubt(site.top / "live")
        m.io._commit_refused(obj)
    assert is_in_doubt(site.top / "live")
