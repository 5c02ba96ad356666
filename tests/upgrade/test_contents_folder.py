"""Folders and backups of earlier releases are converted, and each file keeps its bytes and its state."""

import errno
import fcntl
import json
import os
import shutil
import socket
import struct
import time
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, patch

import pytest
import trio

from qunfs import cluster
from qunfs.admin.mounts import hand_over
from qunfs.base.boot import boot_id
from qunfs.base.formatting import in_words
from qunfs.client.vfs import journal, power_cuts, store_ownership
from qunfs.client.vfs.content_store import KEEP, FolderInUse
from qunfs.client.vfs.content_versions import SYNCED, run_of
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.local_backend import LocalContents
from qunfs.nfs.service import MetadataService
from qunfs.protocol.model.errors import LocalError
from qunfs.upgrade import contents_folder, file_moves
from qunfs.upgrade.contents_folder import convert, open_converted, require_converted, revert
from qunfs.upgrade.journal import read_backlog
from tests.support.content_files import bytes_in, content_file, cut_to, header_in
from tests.support.folder_copies import OLD, Site, committed_attributes, new_file, truncate

pytestmark = pytest.mark.full


class OldSite(Site):
    """A namespace, and the folder ``live`` of one cluster."""

    def __init__(self, top):
        super().__init__(top)
        self.folder = top / "live"
        self.cluster = replace(cluster.create(top / "first", b=0, clients=1), protocol=18)
        self.service = MetadataService(self.core, 6, Mock())
        self.shown = []
        self.index = {}

    def run(self, job, folder=None, of=None):
        core = SimpleNamespace(cluster=of or self.cluster, principal=self.cluster.client())
        core.registers = lambda: Mock(read=AsyncMock(return_value=json.dumps(self.index)))
        return job(core, self.service, folder or self.folder, self.shown.append)

    @asynccontextmanager
    async def mounted(self, name="live"):
        with closing(await self.run(open_converted, self.top / name)) as store:
            async with store.serving():
                yield self.mount(store)

    async def old_files(self, number, *, has_versions=True):
        """Leave the folder as d1668c99 does, or as an earlier one.  Return a map from each object to its old path."""
        with patch.object(LocalContents, "_seal", LocalContents._seal if has_versions else Mock(return_value=0)):
            objects = await self.files(number)
        paths = {}
        for obj in objects:
            new = content_file(self.folder, obj)
            version = (await committed_attributes(self, obj)).generation
            paths[obj] = new.with_suffix(f".0-{version:x}" if has_versions else "")
            paths[obj].write_bytes(bytes_in(new))
            new.unlink()
        (self.folder / KEEP).unlink(missing_ok=True)
        (self.folder / "store").write_text((self.folder / "store").read_text().split()[0] + "\n")
        self.note()
        return paths

    def note(self, **fields):
        path = self.folder / "power.json"
        note = {"format": 1, "inode": path.stat().st_ino, "cache": "another", "since": None, "cuts": []}
        path.write_text(json.dumps(note | fields))

    async def read(self, *objects):
        """Return each file's bytes, or None for an error."""

        async def get(obj):
            try:
                return await m.get(obj)
            except StatusError:
                return None

        async with self.mounted() as m:
            return [await get(obj) for obj in objects]


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr("qunfs.client.vfs.sync_tracker.sync_file_system", lambda _: None)
    monkeypatch.setattr(file_moves, "sync_file_system", lambda _: None)
    monkeypatch.setattr(contents_folder, "compare_mark", AsyncMock())
    monkeypatch.setattr(contents_folder, "find_record", AsyncMock())
    return OldSite(tmp_path)


def files(folder):
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("has_versions", [False, True])
async def test_each_file_keeps_its_state(site, has_versions):
    paths = await site.old_files(4, has_versions=has_versions)
    _, appended, dirty, short = paths.values()
    appended.write_bytes(OLD + b"0")
    for path in (dirty, short):
        path.write_bytes(b"less")
    dirty.chmod(0o1600)
    assert await site.read(*paths) == [OLD, OLD + b"0", b"less", None]
    assert site.shown
    assert (site.folder / KEEP).exists()


async def test_of_two_old_files_the_higher_version_stays_with_the_checksum_of_its_tail(site):
    ((obj, path),) = (await site.old_files(1)).items()
    path.with_suffix("").write_bytes(b"older")
    path.write_bytes(data := os.urandom(5000))
    with closing(await site.run(open_converted)) as store, store.opened(obj) as contents:
        assert (contents.read(0, 9999), contents.header.tail) == (data, contents.tail(len(data)))


@pytest.mark.parametrize("has_versions", [False, True])
async def test_the_replicas_version_stays_beside_a_higher_one_from_before_they_were_restored(site, has_versions):
    ((obj, path),) = (await site.old_files(1, has_versions=has_versions)).items()
    path.with_suffix(f".{1 << 40:x}-{2 << 40:x}").write_bytes(b"abandoned")
    assert await site.read(obj) == [OLD]


async def test_restored_data_puts_a_converted_folder_in_doubt(site):
    ((obj, path),) = (await site.old_files(1)).items()
    async with site.mounted() as m:
        m.store.cuts.end_doubt()
    content_file(site.folder, obj).unlink()
    path.write_bytes(OLD + b"0")
    await site.run(convert)
    assert json.loads((site.folder / "power.json").read_text())["is_in_doubt"]


async def test_a_converted_folder_is_not_listed_at_a_start(site, monkeypatch):
    paths = await site.old_files(1)
    await site.run(convert)
    monkeypatch.setattr(os, "scandir", None)
    monkeypatch.setattr(contents_folder, "_directories", None)
    assert await site.read(*paths) == [OLD]


async def test_an_emptied_folder_stays_lost(site):
    await site.old_files(0)
    shutil.rmtree(site.folder / "data")
    await site.run(convert)
    assert not (site.folder / KEEP).exists()


@pytest.mark.parametrize("back", ["nothing", "the sample", "a version from before"])
async def test_files_that_were_written_after_a_noted_loss_do_not_end_it(site, back):
    (obj,) = await site.old_files(1)
    entry = ["emptied", obj if back == "the sample" else 1, 99 if back == "a version from before" else 0]
    site.index[(site.folder / "store").read_text().strip().replace("-", "")] = entry
    await site.run(convert)
    assert (site.folder / KEEP).exists() == (back != "nothing")


@pytest.mark.parametrize("way", ["the folder", "data/ alone", "over the folder", "over data/"])
async def test_an_old_backup_comes_back(site, way):
    unchanged, changed = await site.old_files(2)
    site.copy()
    async with site.mounted() as m:
        await m.put(changed, b"9", 8)
    part = "/data" if "data" in way else ""
    if "over" in way:
        content_file(site.folder, unchanged).unlink()
    else:
        shutil.rmtree(f"{site.folder}{part}")
    site.copy(f"backup{part}", f"live{part}", "tar")
    assert await site.read(unchanged, changed) == [OLD, b"balance 900" if "over" in way else None]
    await site.run(convert)
    assert {path.suffix for path in site.folder.glob("data/*/*")} == {".q"}


@pytest.mark.parametrize("damage", [os.unlink, lambda path: cut_to(path, 1), lambda path: path.write_text("junk")])
async def test_a_single_old_file_is_put_back_while_mounted(site, damage):
    ((obj, path),) = (await site.old_files(1)).items()
    async with site.mounted() as m:
        damage(content_file(site.folder, obj))
        path.write_bytes(OLD)
        with pytest.raises(LocalError):
            await require_converted(site.folder)
        assert await m.get(obj) == OLD
    await require_converted(site.folder)


async def test_reading_and_handing_over_convert_nothing(site):
    await site.old_files(1)
    before = files(site.folder)
    with pytest.raises(LocalError):
        await require_converted(site.folder)
    hand_over(site.folder, site.cluster)
    assert files(site.folder) == before


async def test_without_space_nothing_changes(site, monkeypatch):
    paths = await site.old_files(2)
    (site.top / "backup").hardlink_to(linked := next(iter(paths.values())))
    needed = file_moves.SPARE_BYTES + 2 * 4096 + linked.stat().st_blocks * 512
    before = files(site.folder)
    space = SimpleNamespace(f_bavail=needed - 1, f_frsize=1, f_files=0)
    monkeypatch.setattr(os, "statvfs", lambda _: space)
    with pytest.raises(LocalError, match=r"8\.4 MB") as raised:
        await site.run(convert)
    assert raised.value.__cause__.errno == errno.ENOSPC
    assert files(site.folder) == before
    space.f_bavail += 1
    assert await site.read(*paths) == [OLD, OLD]


async def test_a_read_only_disk_is_refused_with_a_remedy(site, monkeypatch):
    await site.old_files(1)
    monkeypatch.setattr(contents_folder, "locked", Mock(side_effect=OSError(errno.EROFS, "Read-only file system")))
    with pytest.raises(LocalError) as raised:
        await site.run(convert)
    assert "--contents" in in_words(raised.value)


async def test_systemd_is_asked_for_more_time(site, monkeypatch):
    await site.old_files(1)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{os.urandom(8).hex()}")
        manager.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{manager.getsockname()[1:].decode()}")
        await site.run(convert)
        assert manager.recv(99).startswith(b"EXTEND_TIMEOUT_USEC=")


async def test_a_linked_backup_is_not_changed(site):
    await site.old_files(1)
    before = files(site.folder)
    backup = shutil.copytree(site.folder, site.top / "backup", copy_function=os.link)
    await site.run(convert)
    assert files(backup) == before


async def test_the_folder_is_locked_and_marked_throughout(site):
    def crash(*_):
        with (site.folder / "store").open() as file, pytest.raises(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        raise OSError(errno.EIO, "crash")

    paths = await site.old_files(1)
    with (site.folder / "store").open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        with pytest.raises(FolderInUse):
            await site.run(convert)
    with patch.object(file_moves.Mover, "flush", crash), pytest.raises(LocalError, match="crash"):
        await site.run(convert)
    assert (site.folder / "store").read_text().split()[1:] == ["converting"]
    assert await site.read(*paths) == [OLD]


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
async def test_what_root_converts_belongs_to_the_owner(site):
    await site.old_files(1)
    for path in (site.folder, *site.folder.rglob("*")):
        os.chown(path, 1234, 1234)
    await site.run(convert)
    assert {path.stat().st_uid for path in site.folder.rglob("*")} == {1234}


# --- power.json and outdated.json -------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_versions", [False, True])
@pytest.mark.parametrize("cut", ["none", "just now", "recorded", "before the damage", "in a copy", "before a restore"])
async def test_a_power_cut_still_explains_a_short_file(site, has_versions, cut):
    ((obj, path),) = (await site.old_files(1, has_versions=has_versions)).items()
    await trio.sleep(0.02)  # The disk's clock is coarse.
    path.write_bytes(b"bal")
    run = run_of((await committed_attributes(site, obj)).generation)
    if cut == "recorded":
        site.note(cuts=[[1, time.time_ns() + 10**9, 1]], runs=[[run, 0, False]])
    elif cut == "before the damage":
        site.note(cuts=[[1, path.stat().st_ctime_ns, 1]])
    elif cut != "none":
        site.note(since=1, run=run, **{"in a copy": {"inode": 0}, "before a restore": {"data": 1}}.get(cut, {}))
    await site.run(convert)
    assert power_cuts.is_copy(site.folder) == (cut == "in a copy")
    assert await site.read(obj) == [b"bal" if cut in ("just now", "recorded") else None]


@pytest.mark.parametrize("is_remounted", [False, True])
async def test_an_unsealed_journal_counts_in_either_format_unless_the_disk_was_remounted(site, is_remounted):
    await site.old_files(0)
    site.note(since=1, cache="another" if is_remounted else power_cuts.cache_id(site.folder))
    left = (Path(__file__).parents[1] / "client/vfs/journal-040ff6c-killed").read_bytes()
    (site.folder / "journal").write_bytes(left[:22] + boot_id().encode() + left[58:])
    for _ in range(2):
        assert bool(read_backlog(journal.JournalFile(site.folder), 6).entries) != is_remounted
        await site.run(convert)


async def test_zeros_in_place_of_an_append_are_still_dropped(site):
    ((obj, path),) = (await site.old_files(1)).items()
    path.write_bytes(OLD[:7].ljust(len(OLD), b"\0"))
    os.setxattr(path, "user.tail", struct.pack(">IqQH", obj & 0xFFFFFFFF, 2, 7, 3))
    site.note(since=1)
    assert await site.read(obj) == [OLD[:7]]


async def test_a_listed_file_stays_outdated_until_it_is_accepted(site):
    paths = await site.old_files(3, has_versions=False)
    outdated, written, current = paths
    for path in paths.values():
        os.utime(path, ns=(2, 2))
    listed = [[outdated, 1, 2], [written, 1, 1], [current, 1 << 62, 2]]
    (site.folder / "outdated.json").write_text(json.dumps({"format": 1, "files": listed}))
    assert await site.read(*paths) == [None, OLD, OLD]
    async with site.mounted() as m:
        await truncate(m, outdated, len(OLD))
    assert await site.read(outdated) == [OLD]


@pytest.mark.parametrize("text", ["", "[]", '{"format": 1}'])
async def test_a_damaged_list_is_not_taken_for_an_empty_one(site, text):
    await site.old_files(1)
    (site.folder / "outdated.json").write_text(text)
    with pytest.raises(LocalError, match=r"outdated\.json"):
        await site.run(convert)


# --- whose folder it is -----------------------------------------------------------------------------------------------


def without_id(folder, used_ns):
    """Make a folder as 4934f9b and 51d6617 leave it."""
    (folder / "data/ab").mkdir(parents=True)
    (folder / "data/ab/10000000000010ab").write_text("bytes")
    (folder / "store").write_text("0b1c6a52-7a0e-4d0b-9c57-3f7d2f1f8a11\n")
    os.utime(folder / "store", ns=(used_ns, used_ns))
    return folder


@pytest.fixture
def second(site):
    return cluster.create(site.top / "second", b=0, clients=1)


async def refuses(site, made, folder, why):
    before = files(folder)
    with pytest.raises(LocalError, match=f"{why}.*qunfs handover"):
        await site.run(convert, folder, made)
    assert files(folder) == before


async def test_another_cluster_converts_nothing(site, second):
    await site.old_files(1)
    await refuses(site, second, site.folder, "another cluster")


async def test_a_folder_without_an_id_is_that_of_the_cluster_it_lies_in(site, second):
    own = without_id(site.cluster.contents_directory("client-1"), second.genesis.time_ns + 1)
    second.contents_directory("client-1").symlink_to(own)
    for path in (own, second.contents_directory("client-1")):
        await refuses(site, second, path, "another cluster")
    os.utime(own / "store", ns=(0, 0))
    with closing(await site.run(open_converted, own)) as store:
        assert (store.identity.hex()[:8], store.has(0x10000000000010AB)) == ("0b1c6a52", True)
    assert store_ownership.is_own(site.cluster, own)


async def test_one_that_lies_elsewhere_is_not_that_of_a_later_cluster(site, second):
    old = without_id(site.top / "old", second.genesis.time_ns - 1)
    await refuses(site, second, old, "older than this cluster")
    await site.run(convert, old)
    assert store_ownership.is_own(site.cluster, old)


@pytest.mark.parametrize("link", [os.link, os.symlink])
async def test_links_to_a_folder_without_an_id_are_no_copy(site, second, link):
    own = without_id(site.cluster.contents_directory("client-1"), second.genesis.time_ns - 1)
    linked = shutil.copytree(own, second.contents_directory("client-1"), copy_function=link)
    await refuses(site, second, linked, "shares its files")
    await site.run(convert, own)


async def test_a_folder_without_an_id_may_hold_the_directory_of_its_cluster(site):
    old = without_id(site.top / "old", site.cluster.genesis.time_ns + 1)
    moved = cluster.load(site.cluster.directory.rename(old / "cluster"))
    await site.run(convert, old, moved)
    assert store_ownership.is_own(moved, old)


# --- the way back -----------------------------------------------------------------------------------------------------


async def test_the_way_back_gives_names_with_the_replicas_flag_and_keeps_each_state(site):
    async with site.mounted() as m:
        synced, ahead, behind, junk = [await new_file(m, b"%d" % name) for name in range(4)]
        await m.write(handle := await m.open(synced), 0, OLD)
        await m.io.fsync(handle)
        await m.io.release(handle)
        with m.store.opened(ahead) as contents:
            contents.put(contents.header._replace(is_dirty=True))
            contents.write(0, b"B", len(OLD))
    cut_to(content_file(site.folder, behind), 99)
    content_file(site.folder, junk).write_text("junk")
    base = header_in(content_file(site.folder, synced)).base
    await site.run(revert)
    found = {int(path.stem, 16): path for path in site.folder.glob("data/*/*")}
    version = (await committed_attributes(site, synced)).generation
    assert version & SYNCED
    assert found[synced].suffix == f".{base:x}-{version:x}"
    assert [found[obj].read_bytes() for obj in (synced, ahead, behind)] == [OLD, b"Balance 100", OLD]
    assert [obj for obj, path in found.items() if path.stat().st_mode & 0o1000] == [ahead]
    assert found[junk].suffix == ".q"
    assert len((site.folder / "store").read_text().split()) == 1
    assert json.loads((site.folder / "power.json").read_text())["format"] == 1
    assert await site.read(synced, ahead, behind, junk) == [OLD, b"Balance 100", OLD, None]


async def test_there_is_no_way_back_with_unsent_updates_or_after_the_finish(site, monkeypatch):
    await site.files(1)
    before = files(site.folder)
    with pytest.raises(LocalError, match="finished"):
        await site.run(revert, of=replace(site.cluster, protocol=19))
    monkeypatch.setattr(contents_folder.JournalFile, "backlog", lambda _: Mock(entries=["one"]))
    with pytest.raises(LocalError, match="not sent"):
        await site.run(revert)
    assert files(site.folder) == before


@pytest.mark.parametrize(
    ("second_line", "name", "expected"),
    [
        ("", None, False),
        ("", "", True),
        ("format 2", "", False),
        ("format 2", "00000000000000ab.q", False),
        ("format 2", "00000000000000ab", True),
        ("format 2", "00000000000000ab.1-2", True),
    ],
)
def test_old_data_is_told_from_an_emptied_folder(tmp_path, second_line, name, expected):
    (tmp_path / "store").write_text(f"00000000-0000-4000-8000-000000000000\n{second_line}")
    (tmp_path / ("data" if name is None else "data/ab")).mkdir(parents=True)
    if name:
        (tmp_path / "data/ab" / name).touch()
    assert contents_folder.has_unconverted_data(tmp_path) == expected
