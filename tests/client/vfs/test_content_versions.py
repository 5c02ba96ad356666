"""Copies of a contents folder, beside the original or in its place."""

import errno
import json
import os
import shutil
from contextlib import closing

import pytest

from qunfs import cluster
from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs import power_cuts, store_ownership, sync_tracker
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.content_versions import Run, RunHistory, number_of
from qunfs.client.vfs.errors import StatusError
from qunfs.nfs.types import SET_TO_CLIENT_TIME, sattr3
from qunfs.objects.codes import VERSION_END
from tests.support.content_files import bytes_in, content_file, plant
from tests.support.file_layers import ALICE, BOB
from tests.support.folder_copies import COPIES, OLD, committed_attributes, new_file, site, truncate
from tests.support.programs import needs

__all__ = ["site"]
pytestmark = [pytest.mark.full, pytest.mark.waiting_clock, needs("rsync")]

REWRITE = os.O_WRONLY | os.O_TRUNC
HOUR_NS = 3600 * 10**9


async def refuses(m, *objects):
    """Neither reads nor writes succeed, and the attempts change nothing."""
    for obj in objects:
        before = await committed_attributes(m, obj)
        for attempt in (m.get(obj), m.put(obj, b"x"), m.put(obj, b"x", flags=os.O_WRONLY | os.O_APPEND)):
            with pytest.raises(StatusError, match="NFS3ERR_IO"):
                await attempt
        assert await committed_attributes(m, obj) == before


async def change(m, same, shorter, longer, secret):
    await m.put(same, b"9", 8)
    await m.put(shorter, b"less", flags=REWRITE)
    await m.put(longer, b" and more", len(OLD))
    before = await committed_attributes(m, secret)
    await m.put(secret, b"9", 8)
    await m.service.setattr(ALICE, secret, sattr3(mtime=before.mtime))


async def change_attributes(m, *objects):
    for obj in objects:
        await m.service.setattr(ALICE, obj, sattr3(mode=0o646))
        await m.service.setattr(ALICE, obj, sattr3(mtime=SET_TO_CLIENT_TIME))


@pytest.mark.parametrize("how", COPIES)
@pytest.mark.parametrize("part", ["", "/data"])
@pytest.mark.parametrize("is_in_use", [False, True])
async def test_a_restored_folder_serves_only_unchanged_files(site, how, part, is_in_use):
    how = "rsync" if part and how == "rsync in place" else how
    unchanged, emptied, *changed = await site.files(6)
    site.copy(how=how)
    async with site.mounted() as m:
        if is_in_use:
            site.copy(how=how)
        await change(m, *changed)
        await truncate(m, emptied, 0)
        await change_attributes(m, unchanged, emptied, *changed)
    shutil.rmtree(site.top / "live/data")
    site.copy("backup" + part, "live" + part, how)
    for _ in range(2):
        async with site.mounted() as m:
            assert [await m.get(unchanged), await m.get(emptied)] == [OLD, b""]
            await refuses(m, *changed)


async def test_a_backup_that_is_unpacked_over_the_folder_brings_back_its_versions(site):
    unchanged, changed = await site.files(2)
    site.copy()
    async with site.mounted() as m:
        await m.put(changed, b"9", 8)
    site.copy("backup", "live", "tar")
    async with site.mounted() as m:
        assert await m.get(unchanged) == OLD
        await refuses(m, changed)


@pytest.mark.parametrize("how", ["tar", "cp -a"])
async def test_a_current_backup_that_is_unpacked_under_an_open_file_loses_no_write(site, how):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as m:
        handle = await m.open(obj)
        site.copy("backup/data", "live/data", how)
        await m.write(handle, 8, b"9")
        await m.io.release(handle)
        assert await m.get(obj) == b"balance 900"


@pytest.mark.parametrize("how", ["tar", "cp -a"])
@pytest.mark.parametrize("is_committed", [False, True])
async def test_an_old_backup_that_is_unpacked_under_an_open_file_does_not_get_its_version(site, how, is_committed):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as m:
        await m.write(handle := await m.open(obj), 8, b"9")
        if is_committed:
            await m.io.commit(handle.file)
        before = await committed_attributes(m, obj)
        site.copy("backup/data", "live/data", how)
        with pytest.raises((OSError, StatusError)):
            await (m.write(handle, 9, b"9") if is_committed else m.io.commit(handle.file))
        assert await committed_attributes(m, obj) == before
        await m.io.truncate(handle.file, sattr3(size=0), ALICE)
        await m.write(handle, 0, b"new")
        await m.io.release(handle)
    assert bytes_in(content_file(site.top / "live", obj)) == b"new"


async def test_the_modes_and_times_of_the_folder_decide_nothing(site):
    clean, appended = await site.files(2)
    async with site.mounted() as m:
        await m.write(handle := await m.open(appended), len(OLD), b"!")
        handle.file.local.close()
        before = await committed_attributes(m, clean)
    for path in site.top.glob("live/**"):
        path.chmod(0o1700)
        os.utime(path, (0, 0))
    async with site.mounted() as m:
        assert [await m.get(clean), await m.get(appended)] == [OLD, OLD + b"!"]
        assert await committed_attributes(m, clean) == before


async def test_a_commit_that_is_repeated_keeps_the_writes_that_came_meanwhile(site):
    (obj,) = await site.files(1)
    async with site.mounted() as m:
        await m.write(handle := await m.open(obj), len(OLD), b"!")
        old = sattr3(size=len(OLD) + 1, wrote=True, store=m.store.identity)
        await m.write(handle, len(OLD) + 1, b"?")
        await m.io.contents.send(handle.file, old, ALICE)
        handle.file.local.close()
    async with site.mounted() as m:
        assert await m.get(obj) == OLD + b"!?"


async def test_a_file_that_is_restored_into_a_folder_in_use_is_found(site):
    (obj,) = await site.files(1)
    path = content_file(site.top / "live", obj)
    path.rename(site.top / "aside")
    async with site.mounted() as m:
        await refuses(m, obj)
        (site.top / "aside").rename(path)
        assert await m.get(obj) == OLD


async def test_old_bytes_are_accepted_by_their_exact_size_or_else_replaced(site):
    replaced, *accepted = objects = await site.files(5)
    site.copy()
    async with site.mounted() as m:
        await change(m, *accepted)
        await m.put(replaced, b"less", flags=REWRITE)
    async with site.mounted("backup") as m:
        with m.files.using(replaced):
            with pytest.raises(StatusError, match="NFS3ERR_NOT_SYNC"):
                await truncate(m, replaced, 0, guard=1)
            await refuses(m, replaced)
        for obj in objects:
            for size in (len(OLD) - 1, len(OLD) + 1):
                with pytest.raises(StatusError, match="NFS3ERR_IO"):
                    await truncate(m, obj, size)
        for obj in accepted:
            await truncate(m, obj, len(OLD))
        await m.put(replaced, b"new", flags=REWRITE)
        site.copy("backup", "killed")
        expected = [b"new", *[OLD] * 4]
        assert [await m.get(obj) for obj in objects] == expected
    for name in ("backup", "killed"):
        async with site.mounted(name) as m:
            assert [await m.get(obj) for obj in objects] == expected
    async with site.mounted() as m:
        await refuses(m, *objects)


@pytest.mark.parametrize("how", COPIES)
async def test_a_moved_folder_works_as_before(site, how):
    objects = touched, ahead, grown, written = await site.files(4)
    site.copy(target="moved", how=how)
    async with site.mounted("another") as other:
        await change_attributes(other, *objects)
        await other.service.setattr(ALICE, ahead, sattr3(mtime=WALL.now() + HOUR_NS))
        async with site.mounted("moved") as m:
            await change_attributes(other, touched)
            await truncate(m, grown, len(OLD), BOB)
            await m.put(written, OLD, who=BOB)
    for name in ("moved", "again"):
        async with site.mounted(name) as m:
            assert [await m.get(obj) for obj in objects] == [OLD] * 4
        site.copy("moved", "again", how)


@pytest.mark.parametrize(("writer", "reader"), [("live", "backup"), ("backup", "live")])
async def test_neither_of_two_folders_in_use_believes_what_the_other_has_replaced(site, writer, reader):
    unchanged, *changed = await site.files(5)
    site.copy()
    async with site.mounted(writer) as one, site.mounted(reader) as other:
        handle = await other.open(changed[0])
        await change(one, *changed)
        await refuses(other, *changed)
        with pytest.raises(StatusError, match="NFS3ERR_IO"):
            await other.io.read(handle, 0, 99)
        assert [await other.get(unchanged), await one.get(changed[1])] == [OLD, b"less"]


async def test_a_commit_is_refused_if_another_copy_has_made_one_since_the_open(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as one, site.mounted("backup") as other:
        await other.write(handle := await other.open(obj), 8, b"5")
        await one.put(obj, b"9", 8)
        for _ in range(2):
            with pytest.raises(StatusError, match="NFS3ERR_REMOTE"):
                await other.io.commit(handle.file)
        other.io.abandon(handle)
        await refuses(other, obj)
        assert await one.get(obj) == b"balance 900"


async def test_emptying_an_open_file_overrides_the_commits_of_another_copy(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as one, site.mounted("backup") as other:
        handle = await other.open(obj)
        for _ in range(9):
            await one.put(obj, b"9", 8)
        await other.io.truncate(handle.file, sattr3(size=0), ALICE)
        await other.write(handle, 0, b"new")
        await other.io.release(handle)
        assert await other.get(obj) == b"new"
        await refuses(one, obj)


async def test_a_commit_whose_reply_was_lost_does_not_refuse_the_next(site, monkeypatch):
    async def without_reply(*arguments):
        await setattr_(*arguments)
        raise OSError(errno.EIO, "no reply")

    (obj,) = await site.files(1)
    async with site.mounted() as m:
        setattr_ = m.service.setattr
        handle = await m.open(obj)
        await m.write(handle, 8, b"9")
        with monkeypatch.context() as patch:
            patch.setattr(m.service, "setattr", without_reply)
            with pytest.raises(OSError, match="no reply"):
                await m.io.commit(handle.file)
        await m.write(handle, len(OLD), b"!")
        await m.io.release(handle)
        assert [await m.get(obj), (await committed_attributes(m, obj)).size] == [b"balance 900!", len(OLD) + 1]


async def test_a_folder_serves_replicas_that_were_restored_to_an_earlier_state(site):
    (obj,) = await site.files(1)
    site.copy()
    rows = site.core.state.rows[obj]
    before = list(rows.scan(b"", None))
    for text in (b"some more than before", b"less"):
        async with site.mounted() as m:
            await m.put(obj, text, flags=REWRITE)
    async with site.mounted("backup") as m:
        await refuses(m, obj)
    for row in before:
        rows.put(*row)
    async with site.mounted("backup") as m:
        assert await m.get(obj) == OLD
    site.copy(target="moved", how="tar")
    async with site.mounted("moved") as m:
        assert [await m.get(obj), (await committed_attributes(m, obj)).size] == [b"less", 4]


@pytest.mark.parametrize("part", ["", "/data"])
async def test_a_backup_from_an_abandoned_history_is_outdated(site, part):
    (obj,) = await site.files(1)
    site.copy(target="monday")
    rows = site.core.state.rows[obj]
    before = list(rows.scan(b"", None))
    async with site.mounted() as m:
        for _ in range(9):
            await m.put(obj, b"tuesday")
    for row in before:
        rows.put(*row)
    async with site.mounted("monday") as m:
        await m.put(obj, b"wednesday")
    site.copy("live" + part, "monday" + part, "rsync")
    async with site.mounted("monday") as m:
        await refuses(m, obj)


def test_the_format_of_the_runs(tmp_path):
    (tmp_path / "runs").write_bytes(b"1f\n7\n")
    history = RunHistory(tmp_path, 0xA)
    history.add_present()
    assert (tmp_path / "runs").read_bytes() == b"1f\n7\na\n"
    assert history.leads_to(0x40001F, 0x800007, 0xC00007)


async def test_an_open_file_is_committed_after_the_replicas_have_lost_a_commit(site):
    (obj,) = await site.files(1)
    rows = site.core.state.rows[obj]
    before = list(rows.scan(b"", None))
    async with site.mounted() as m:
        handle = await m.open(obj)
        for end in range(3):
            await m.write(handle, len(OLD) + end, b"!")
            for row in before if end == 2 else ():
                rows.put(*row)
            await m.io.commit(handle.file)
        await m.io.release(handle)
        assert [await m.get(obj), (await committed_attributes(m, obj)).size] == [OLD + b"!!!", len(OLD) + 3]


async def test_a_removal_does_not_make_an_outdated_file_readable(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as m:
        await m.put(obj, b"9", 8)
    async with site.mounted("backup") as m:
        m.files.hold(obj, await committed_attributes(m, obj))
        with pytest.raises(StatusError, match="NFS3ERR_IO"):
            await m.get(obj)
        m.files.forget_all()


async def test_a_removal_does_not_make_an_open_file_readable_that_has_become_outdated(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as one, site.mounted("backup") as other:
        handle = await other.open(obj)
        await one.put(obj, b"9", 8)
        other.files.removed(obj, await committed_attributes(other, obj))
        with pytest.raises(StatusError, match="NFS3ERR_IO"):
            await other.io.read(handle, 0, 99)
        await other.io.truncate(handle.file, sattr3(size=0), ALICE)
        await other.write(handle, 0, b"new")
        assert await other.io.read(handle, 0, 99) == b"new"
        await other.io.release(handle)


async def test_a_sync_covers_the_content_file_that_a_backup_has_put_in_place(site, monkeypatch):
    async with site.mounted() as m:
        obj = await new_file(m, b"f")
        site.copy()
        site.copy("backup/data", "live/data", "tar")
        await m.put(obj, b"9", 8)
        synced = []
        monkeypatch.setattr(os, "fsync", lambda fd: synced.append(os.fstat(fd).st_ino))
        monkeypatch.setattr(sync_tracker, "sync_file_system", lambda _: synced.append("all"))
        await m.store.syncing.sync_all()
        assert {"all", content_file(site.top / "live", obj).stat().st_ino} & set(synced)


async def test_a_copy_stays_outdated_through_a_handover(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as m:
        await m.put(obj, b"9", 8)
    store_ownership.assign(cluster.create(site.top / "new", b=0), site.top / "backup")
    async with site.mounted("backup") as m:
        await refuses(m, obj)


async def test_a_full_disk_refuses_a_commit_but_not_the_emptying_of_a_file(site, monkeypatch):
    def no_room(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    (obj,) = await site.files(1)
    async with site.mounted() as m:
        await m.write(handle := await m.open(obj), 8, b"9")
        with monkeypatch.context() as full:
            full.setattr(os, "pwrite", no_room)
            with pytest.raises(OSError, match="No space"):
                await m.io.release(handle)
            await truncate(m, obj, 0)
        await m.put(obj, b"new")
        assert await m.get(obj) == b"new"


CAUSES = [
    "a power cut",
    "a later mark",
    "an fsync",
    "an earlier mark",
    "a file restored after the recovery",
    "a restored data/",
]


@pytest.mark.parametrize("explains", CAUSES)
async def test_only_a_power_cut_excuses_an_older_version(site, monkeypatch, explains):
    (obj,) = await site.files(1)
    live = site.top / "live"
    async with site.mounted() as m:
        path = content_file(live, obj)
        old = path.read_bytes()
        await m.write(handle := await m.open(obj), 8, b"9")
        await m.io.commit(handle.file, durable=explains == "an fsync")
        await m.io.release(handle)
        if explains == "an earlier mark":
            await m.store.syncing.checkpoint()
        note = json.loads((live / "power.json").read_bytes())
        mark = m.store.cuts.mark
    (live / "power.json").write_text(json.dumps(note | {"inode": (live / "power.json").stat().st_ino}))
    if explains != "a file restored after the recovery":
        path.write_bytes(old)
    if explains == "a restored data/":
        shutil.copytree((live / "data").rename(live / "old"), live / "data")
    before = (await m.service.setattr(ALICE, obj, sattr3(mode=0o4755, mtime=5))).obj_wcc.after
    monkeypatch.setattr(power_cuts, "boot_id", lambda: "another")
    with closing(ContentStore(live)) as store:
        store.cuts.compare_mark(mark + (explains == "a later mark"))
        m = site.mount(store)
        if explains == "a file restored after the recovery":
            await m.io.recovery.run()
            path.write_bytes(old)
        if explains != "a power cut":
            await refuses(m, obj)
            return
        assert await m.get(obj) == OLD
        after = await committed_attributes(m, obj)
        assert (after.mode, after.mtime) == (0o4755, 5)
        assert after.generation > before.generation


async def test_each_start_and_each_checkpoint_after_a_commit_publishes_a_higher_mark(site):
    async def publish():
        marks.append(power_cuts.PowerCuts(site.top / "live").mark)

    marks = []
    for name in (b"f", b"g"):
        with closing(ContentStore(site.top / "live")) as store:
            store.syncing.publish = publish
            async with store.serving():
                m = site.mount(store)
                await m.write(handle := await m.open(await m.create(name)), 0, OLD)
                await m.io.fsync(handle)
                await store.syncing.checkpoint()
                assert marks[-1] == number_of(handle.file.known.generation)
                await m.io.release(handle)
    assert marks == [1, 2, 4, 5]  # The unmount takes a number too.


def test_a_made_up_version_does_not_exhaust_the_numbers():
    assert number_of(Run().next_version(VERSION_END - 1)) == 1


async def test_a_file_without_a_version_is_protected_from_its_first_write(site):
    async with site.mounted() as m:
        unchanged, changed = objects = [await m.create(name) for name in (b"f", b"g")]
        for obj in objects:
            plant(m.store, obj, OLD)
            await m.service.setattr(ALICE, obj, sattr3(size=len(OLD), wrote=True, store=m.store.identity))
    site.copy()
    async with site.mounted() as m:
        await m.put(changed, b"9", 8)
    async with site.mounted("backup") as m:
        assert await m.get(unchanged) == OLD
        await refuses(m, changed)
