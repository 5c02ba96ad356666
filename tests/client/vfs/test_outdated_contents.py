"""Copies of a contents folder, beside the original or in its place."""

import errno
import json
import os
import subprocess
import time
from contextlib import asynccontextmanager, closing
from itertools import count
from types import SimpleNamespace

import pytest

from qunfs import cluster
from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs import outdated_contents, power_cuts, store_ownership
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.errors import StatusError
from qunfs.nfs.types import SET_TO_CLIENT_TIME, sattr3
from qunfs.protocol.model.errors import LocalError
from tests.support.file_layers import ALICE, BOB, SUPERUSER, SimulatedMount
from tests.support.programs import needs
from tests.support.served_namespace import new_core

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock, needs("rsync")]

OLD, REWRITE, HOUR_NS = b"balance 100", os.O_WRONLY | os.O_TRUNC, 3600 * 10**9
COPIES = {
    "cp -a": "cp -aT {0} {1}",
    "cp -r": "cp -rT {0} {1}",
    "tar": "mkdir -p {1} && tar -C {0} -c . | tar -C {1} -x",
    "rsync": "rsync -aI --delete {0}/ {1}",
    "rsync in place": "rsync -aI --inplace --exclude store {0}/ {1} && cp -n {0}/store {1}",
}


def tick():
    """Let the kernel's clock advance, which stamps the files."""
    time.sleep(3 * power_cuts.TICK_NS / 1e9)


class Site:
    """A namespace, and folders that are mounted on it."""

    def __init__(self, top):
        self.top, self._core, self._numbers = top, new_core(), count(2)

    @asynccontextmanager
    async def mounted(self, name="live"):
        tick()
        with closing(ContentStore(self.top / name)) as store:
            m = SimulatedMount(self._core.other_client(next(self._numbers)), store, None, has_kernel=False)
            m.files.now_ns = WALL.now
            await store.find_outdated(m.service)
            async with store.serving():
                tick()
                yield m

    def copy(self, source="live", target="backup", how="cp -a"):
        subprocess.run(["sh", "-c", COPIES[how].format(source, target)], cwd=self.top, check=True)
        tick()

    async def files(self, number):
        async with self.mounted() as m:
            return [await new_file(m, b"%d" % name) for name in range(number)]


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(power_cuts, "_sync_file_system", lambda _: None)
    return Site(tmp_path)


async def new_file(m, name):
    obj = await m.create(name)
    await m.put(obj, OLD)
    return obj


async def told(m, obj):
    return (await m.service.getattr(SUPERUSER, obj)).obj_attributes


async def truncate(m, obj, size, who=ALICE, guard=None):
    with m.files.using(obj) as file:
        await m.io.contents.fetch(file, who)
        await m.io.truncate(file, sattr3(size=size), who, guard=guard)


async def refuses(m, *objects):
    """Neither reads nor writes succeed, and the attempts change nothing."""
    for obj in objects:
        before = await told(m, obj)
        for attempt in (m.get(obj), m.put(obj, b"x"), m.put(obj, b"x", flags=os.O_WRONLY | os.O_APPEND)):
            with pytest.raises(StatusError, match="NFS3ERR_IO"):
                await attempt
        assert await told(m, obj) == before


async def change(m, same, shorter, longer, emptied):
    await m.put(same, b"9", 8)
    await m.put(shorter, b"less", flags=REWRITE)
    await m.put(longer, b" and more", len(OLD))
    await truncate(m, emptied, 0)


async def overwrite_secretly(m, obj):
    before = await told(m, obj)
    await m.put(obj, b"9", 8)
    await m.service.setattr(ALICE, obj, sattr3(mtime=before.mtime))


@pytest.mark.parametrize("how", COPIES)
@pytest.mark.parametrize("place", ["live", "beside"])
async def test_a_restored_folder_serves_only_unchanged_files(site, how, place):
    unchanged, secret, *changed = await site.files(6)
    site.copy(how=how)
    async with site.mounted() as m:
        await change(m, *changed)
        await overwrite_secretly(m, secret)
    site.copy("backup", place, how)
    for _ in range(2):
        async with site.mounted(place) as m:
            for obj in (unchanged, secret, *changed):  # These changes must neither hide a loss nor suggest one.
                await m.service.setattr(ALICE, obj, sattr3(mode=0o644))
                await m.service.setattr(ALICE, obj, sattr3(atime=SET_TO_CLIENT_TIME, mtime=SET_TO_CLIENT_TIME))
                m.files.note_new_mtime(await told(m, obj))
            assert await m.get(unchanged) == OLD
            await refuses(m, secret, *changed)


@pytest.mark.parametrize("keeps_times", [False, True])
async def test_a_restore_that_keeps_the_inode_number_is_noticed_by_a_ctime(site, keeps_times):
    """A program that keeps times, such as rsync, also skips the unchanged file ``store``."""
    (obj,) = await site.files(1)
    path, store = site.top / "live/power.json", site.top / "live/store"
    note, mtime = json.loads(path.read_text()), path.stat().st_mtime_ns
    async with site.mounted() as m:
        await m.put(obj, b"9", 8)
    path.write_text(json.dumps(note | {"inode": path.stat().st_ino}))
    if keeps_times:
        os.utime(path, ns=(mtime, mtime))
    else:
        store.write_text(store.read_text())
    async with site.mounted() as m:
        await refuses(m, obj)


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


@pytest.mark.parametrize("how", COPIES)
async def test_a_moved_folder_works_as_before(site, how):
    objects = touched, ahead, grown, written = await site.files(4)
    async with site.mounted() as m:
        await m.service.setattr(ALICE, touched, sattr3(mtime=SET_TO_CLIENT_TIME))
        await m.service.setattr(ALICE, ahead, sattr3(mtime=WALL.now() + HOUR_NS))
    site.copy(target="moved", how=how)
    async with site.mounted("moved") as m:
        await m.service.setattr(ALICE, touched, sattr3(atime=SET_TO_CLIENT_TIME, mtime=SET_TO_CLIENT_TIME))
        await m.service.setattr(ALICE, ahead, sattr3(mode=0o644))
        await truncate(m, grown, len(OLD), BOB)
        m.files.now_ns = lambda: WALL.now() + 3 * power_cuts.TICK_NS  # The process is delayed after its write.
        await m.put(written, OLD, who=BOB)
    for name in ("moved", "again"):
        async with site.mounted(name) as m:
            assert [await m.get(obj) for obj in objects] == [OLD] * 4
        site.copy("moved", "again", how)


async def test_a_moved_folder_has_the_updates_that_were_sent_after_its_last_sync(site):
    (obj,) = await site.files(1)
    async with site.mounted() as m:
        pass
    with closing(ContentStore(site.top / "live")) as store:
        async with store.serving():
            pass
        tick()
        await m.service.setattr(ALICE, obj, sattr3(mode=0o644))
    site.copy(target="moved")
    async with site.mounted("moved") as m:
        assert await m.get(obj) == OLD


async def test_a_moved_folder_recovers_from_a_kill(site):
    async with site.mounted() as m:
        appended, unpacked = await new_file(m, b"a"), await new_file(m, b"b")
        await m.service.setattr(ALICE, unpacked, sattr3(mtime=5))
        tick()
        await m.write(handle := await m.open(appended), len(OLD), b"!")
        site.copy(target="moved")
        m.io.abandon(handle)
    async with site.mounted("moved") as m:
        assert [await m.get(appended), await m.get(unpacked)] == [OLD + b"!", OLD]


async def test_a_moved_folder_recovers_from_a_later_kill(site):
    (obj,) = await site.files(1)
    site.copy(target="moved")
    async with site.mounted("moved") as m:
        await m.write(handle := await m.open(obj), len(OLD), b"!")
        m.io.abandon(handle)
    async with site.mounted("moved") as m:
        await m.service.setattr(ALICE, obj, sattr3(mode=0o644))
        assert await m.get(obj) == OLD + b"!"


async def test_a_queued_change_of_the_mtime_is_no_write_elsewhere(site, monkeypatch):
    (obj,) = await site.files(1)
    site.copy(target="moved")
    async with site.mounted("moved") as m:
        later = []
        monkeypatch.setattr(m.files.write_back, "afterwards", lambda _, action: later.append(action))
        m.files.note_new_mtime(await told(m, obj))
        tick()
        await m.service.setattr(ALICE, obj, sattr3(mtime=SET_TO_CLIENT_TIME))
        later.pop()()
        assert await m.get(obj) == OLD


async def test_a_power_cut_in_a_moved_folder_is_no_write_elsewhere(site, monkeypatch):
    (obj,) = await site.files(1)
    site.copy(target="moved")
    async with site.mounted("moved") as m:
        path = next(site.top.glob("moved/data/*/*"))
        await m.put(obj, b"more", len(OLD))
    power_cuts.PowerCuts(site.top / "moved").note(0)
    os.truncate(path, len(OLD))
    os.utime(path, ns=(5, 5))
    monkeypatch.setattr(power_cuts, "boot_id", lambda: "another")
    async with site.mounted("moved") as m:
        assert await m.get(obj) == OLD


async def test_a_restored_copy_of_a_folder_in_use_notices_an_earlier_mtime(site):
    async with site.mounted() as m:
        obj = await new_file(m, b"f")
        site.copy()
        await m.put(obj, b"9", 8)
        await m.service.setattr(ALICE, obj, sattr3(mtime=5))
    earlier = WALL.now() - HOUR_NS
    os.utime(next(site.top.glob("backup/data/*/*")), ns=(earlier, earlier))
    async with site.mounted("backup") as m:
        await refuses(m, obj)


@pytest.mark.parametrize("is_restored", [False, True])
async def test_a_copy_of_a_folder_in_use_lacks_later_writes(site, is_restored):
    async with site.mounted() as m:
        unchanged, secret, *changed = [await new_file(m, b"%d" % name) for name in range(6)]
        site.copy()
        await change(m, *changed)
        await overwrite_secretly(m, secret)
    if is_restored:
        site.copy("backup", "live")
    async with site.mounted("live" if is_restored else "backup") as m:
        assert await m.get(unchanged) == OLD
        await refuses(m, *changed, *[secret] * (not is_restored))


async def test_a_slow_copy_lacks_writes_from_before_its_last_sync(site):
    async with site.mounted() as m:
        obj = await new_file(m, b"f")
        site.copy()
        await m.put(obj, b"9", 8)
        tick()
        await m.store.syncing.checkpoint()
        (site.top / "backup/power.json").write_text((site.top / "live/power.json").read_text())
    async with site.mounted("backup") as m:
        await refuses(m, obj)


@pytest.mark.parametrize(("writer", "reader"), [("live", "backup"), ("backup", "live")])
async def test_neither_of_two_folders_in_use_believes_what_the_other_has_replaced(site, writer, reader):
    unchanged, *changed = await site.files(5)
    site.copy()
    async with site.mounted(writer) as one, site.mounted(reader) as other:
        await change(one, *changed)
        await one.service.setattr(ALICE, changed[0], sattr3(mode=0o644))
        await one.service.setattr(ALICE, changed[1], sattr3(mtime=5))
        await refuses(other, *changed)
        assert [await other.get(unchanged), await one.get(changed[1])] == [OLD, b"less"]
    async with site.mounted(reader) as other:
        await other.service.setattr(ALICE, changed[0], sattr3(mtime=5))
        await refuses(other, *changed)


async def test_a_folder_that_was_never_copied_refuses_nothing(site):
    (obj,) = await site.files(1)
    async with site.mounted("another") as m:
        await m.service.setattr(ALICE, obj, sattr3(mtime=SET_TO_CLIENT_TIME))
    async with site.mounted() as m:
        assert await m.get(obj) == OLD
    assert not (site.top / "live" / outdated_contents.NAME).exists()


async def test_a_backup_that_was_tried_is_whole_again_with_the_replicas_of_its_time(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as m:
        rows = m.core.state.rows[obj]
        before = list(rows.scan(b"", None))
        await m.put(obj, b"9", 8)
    async with site.mounted("backup") as m:
        await refuses(m, obj)
    for row in before:
        rows.put(*row)
    async with site.mounted("backup") as m:
        await m.service.setattr(ALICE, obj, sattr3(mode=0o644))
        assert await m.get(obj) == OLD


async def test_a_ctime_in_the_future_dates_no_change(site):
    unchanged, changed = await site.files(2)
    async with site.mounted() as m:
        for obj in (unchanged, changed):
            m.core.state.now = WALL.now() + HOUR_NS
            await m.service.setattr(ALICE, obj, sattr3(mode=0o644))
        m.core.state.now = WALL.now()
    site.copy()
    async with site.mounted() as m:
        await m.put(changed, b"9", 8)
    async with site.mounted("backup") as m:
        assert await m.get(unchanged) == OLD
        await refuses(m, changed)


async def test_a_clock_that_was_set_back_makes_no_copy_commit_its_size(site, monkeypatch):
    (obj,) = await site.files(1)
    async with site.mounted() as m:
        await m.put(obj, OLD)
        with monkeypatch.context() as ahead:
            ahead.setattr(power_cuts, "WALL", SimpleNamespace(now=lambda: WALL.now() + HOUR_NS))
            await m.store.syncing.checkpoint(is_last=True)
        site.copy()
        await m.put(obj, b"less", flags=REWRITE)
    async with site.mounted("backup") as m:
        await refuses(m, obj)


async def test_a_truncation_under_a_slow_clock_is_no_write_elsewhere(site, monkeypatch):
    (obj,) = await site.files(1)
    site.copy(target="moved")
    ftruncate = os.ftruncate

    def with_slow_clock(fd, size):
        ftruncate(fd, size)
        os.utime(fd, ns=(WALL.now() - HOUR_NS,) * 2)

    monkeypatch.setattr(os, "ftruncate", with_slow_clock)
    async with site.mounted("moved") as m:
        await truncate(m, obj, 3)
    async with site.mounted("moved") as m:
        assert await m.get(obj) == OLD[:3]


async def test_a_copy_stays_outdated_through_a_handover(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as m:
        await m.put(obj, b"9", 8)
    store_ownership.assign(cluster.create(site.top / "new", b=0), site.top / "backup")
    async with site.mounted("backup") as m:
        await refuses(m, obj)


async def test_a_copy_stays_outdated_if_its_list_cannot_be_saved(site):
    (obj,) = await site.files(1)
    site.copy()
    async with site.mounted() as m:
        await m.put(obj, b"9", 8)
    (site.top / f"backup/.{outdated_contents.NAME}.draft.part").mkdir()
    for _ in range(2):
        async with site.mounted("backup") as m:
            await refuses(m, obj)


def as_of_earlier_release(path):
    note, status = json.loads(path.read_text()), path.stat()
    del note["complete"], note["store"]
    path.write_text(json.dumps(note))
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


async def test_a_folder_that_is_moved_off_a_full_disk_keeps_its_last_changes(site, monkeypatch):
    def no_room(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    (obj,) = await site.files(1)
    with monkeypatch.context() as full:
        full.setattr(power_cuts, "replacing", no_room)
        async with site.mounted() as m:
            await m.put(obj, b"9", 8)
    assert power_cuts.PowerCuts(site.top / "live").copied is None
    site.copy(target="moved")
    async with site.mounted("moved") as m:
        assert await m.get(obj) == b"balance 900"


async def test_a_backup_from_an_earlier_release_is_dated_by_its_note(site):
    unchanged, changed = await site.files(2)
    as_of_earlier_release(site.top / "live/power.json")
    site.copy()
    async with site.mounted() as m:
        await m.put(changed, b"9", 8)
    async with site.mounted("backup") as m:
        assert await m.get(unchanged) == OLD
        await refuses(m, changed)


async def test_an_earlier_release_may_use_a_moved_folder(site):
    (obj,) = await site.files(1)
    site.copy(target="moved")
    async with site.mounted("moved") as m:
        await m.service.setattr(ALICE, obj, sattr3(mtime=SET_TO_CLIENT_TIME))
        tick()
    as_of_earlier_release(site.top / "moved/power.json")
    for _ in range(2):
        async with site.mounted("moved") as m:
            assert await m.get(obj) == OLD


def test_format_1_is_read(tmp_path):
    path = tmp_path / outdated_contents.NAME
    text = '{"format": 1, "checked": 3, "unchecked": [4, 5, true], "files": [[4267, 1, 2]]}\n'
    path.write_text(text)
    found = outdated_contents.OutdatedContents(tmp_path, power_cuts.PowerCuts(tmp_path))
    assert (found.unchecked, found.listed) == ((4, 5, True), {4267: (1, 2)})
    found.note_checked(3)
    found.save()
    assert json.loads(path.read_text()) == json.loads(text) | {"unchecked": None}


@pytest.mark.parametrize("text", ["", "[]", '{"format": 2}', '{"format": 1}'])
def test_a_damaged_list_is_not_taken_for_an_empty_one(tmp_path, text):
    (tmp_path / outdated_contents.NAME).write_text(text)
    with pytest.raises(LocalError):
        ContentStore(tmp_path)
