"""The local contents folder, held against the namespace."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from qunfs.client.vfs import power_cuts
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.power_cuts import PowerCuts
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from tests.support.content_files import bytes_in, plant
from tests.support.damage import CheckedNamespace
from tests.support.metadata import ROOT_USER

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


OTHER_STORE = bytes(range(16))


class Folder:
    """A contents folder that no mount has."""

    def __init__(self, path: Path) -> None:
        self.path = path
        store = ContentStore(path)
        self.identity = store.identity
        store.close()

    def put(self, obj: int, data: bytes) -> Path:
        with closing(ContentStore(self.path)) as store:
            return plant(store, obj, data)


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    return Folder(tmp_path / "contents")


async def written(bench: CheckedNamespace, obj: int, size: int, store: bytes, version: int = 0) -> None:
    got = await bench.service.setattr(ROOT_USER, obj, sattr3(size=size, wrote=True, store=store), None, version)
    assert got.status is nfsstat3.NFS3_OK


async def test_contents_that_belong_together_are_no_faults(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder
) -> None:
    await written(bench, tree["f"], 5, folder.identity)
    folder.put(tree["f"], b"hello")
    empty = await bench.make(ROOT, b"empty")
    await written(bench, empty, 0, folder.identity)
    foreign = await bench.make(ROOT, b"foreign")
    await written(bench, foreign, 9, OTHER_STORE)
    report = await bench.check(contents=folder.path)
    assert (report.faults, report.notes, report.contents) == ([], [], 1)


@pytest.mark.parametrize("repair", [False, True])
async def test_only_a_repair_commits_a_file_that_is_ahead(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder, repair: bool
) -> None:
    data = b"written, and the mount was killed before it could say so"
    path = folder.put(tree["g"], data)
    before = path.read_bytes()
    report = await bench.check(contents=folder.path, repair=repair)
    assert (report.faults, len(report.notes), report.contents) == ([], 1, 1)
    assert ((await bench.stat(tree["g"])).size, path.read_bytes() != before) == (len(data) * repair, repair)
    assert len((await bench.check(contents=folder.path)).notes) == (not repair)


@pytest.mark.parametrize("why", ["removed", "never", "taken over", "symlink"])
async def test_contents_of_no_file_are_moved_aside(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder, why: str
) -> None:
    obj = tree["g"]
    if why == "removed":
        await bench.service.remove(ROOT_USER, tree["a"], b"g")
    elif why == "never":
        obj = bench.spoil.fresh()
    elif why == "taken over":
        await written(bench, obj, 3, OTHER_STORE)
    else:
        obj = (await bench.service.symlink(ROOT_USER, ROOT, b"l", sattr3(), b"to")).obj
    path = folder.put(obj, b"bytes")
    report = await bench.check(contents=folder.path)
    assert [(fault.kind.value, fault.path, fault.fate.value) for fault in report.faults] == [
        ("contents-without-file", str(path), "left")
    ]
    assert path.exists()
    report = await bench.check(contents=folder.path, repair=True)
    assert (len(report.faults), report.left) == (1, 0)
    assert not path.exists()
    assert bytes_in(folder.path / "lost+found" / path.name) == b"bytes"
    assert (await bench.check(contents=folder.path)).faults == []


async def test_missing_contents_are_told_of_and_nothing_is_truncated(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder
) -> None:
    await written(bench, tree["g"], 5, folder.identity)
    report = await bench.check(contents=folder.path, repair=True)
    assert [(fault.kind.value, fault.path, fault.fate.value) for fault in report.faults] == [
        ("file-without-contents", "/a/g", "left")
    ]
    assert (await bench.stat(tree["g"])).size == 5


@pytest.mark.parametrize("is_cut", [False, True])
async def test_short_contents_are_a_fault_unless_a_power_cut_explains_them(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder, monkeypatch: pytest.MonkeyPatch, is_cut: bool
) -> None:
    cuts = PowerCuts(folder.path)
    cuts.note(0, is_running=is_cut)
    await written(bench, tree["g"], 5, folder.identity, cuts.run.next_version())
    folder.put(tree["g"], b"hel")
    monkeypatch.setattr(power_cuts, "boot_id", lambda: "another")
    report = await bench.check(contents=folder.path, repair=True)
    faults = [(fault.kind.value, fault.path, fault.fate.value) for fault in report.faults]
    if is_cut:
        assert (faults, report.notes[1:]) == ([], ["/a/g has lost its last unsynced bytes in a power cut"])
    else:
        assert (faults, report.notes) == ([("file-with-short-contents", "/a/g", "left")], [])


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
async def test_what_root_moves_aside_stays_the_users(bench: CheckedNamespace, folder: Folder) -> None:
    obj = await bench.make(ROOT, b"elsewhere")
    await written(bench, obj, 5, OTHER_STORE)
    folder.put(obj, b"hello")
    for path in (folder.path, *folder.path.rglob("*")):
        os.chown(path, 1234, 1234)
    await bench.check(contents=folder.path, repair=True)
    assert (folder.path / "lost+found").stat().st_uid == 1234


async def test_what_is_not_named_like_contents_is_nobodys(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder
) -> None:
    for name in ("00/x", f"00/{0:016x}.q", f"ab/{'f' * 16}.q", f"01/{ROOT:016x}.q"):
        path = folder.path / "data" / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(b"?")
    report = await bench.check(contents=folder.path, repair=True)
    assert (report.faults, report.contents) == ([], 0)


async def test_a_stray_file_among_the_folders_ends_nothing(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder
) -> None:
    path = folder.put(bench.spoil.fresh(), b"bytes")
    (folder.path / "data" / "00stray").write_bytes(b"?")
    report = await bench.check(contents=folder.path, repair=True)
    assert [fault.path for fault in report.faults] == [str(path)]
    assert (report.contents, report.left) == (1, 0)


async def test_what_lies_aside_already_is_not_overwritten(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder
) -> None:
    obj = bench.spoil.fresh()
    texts = [b"first", b"second", b"third"]
    for text in texts:
        folder.put(obj, text)
        (fault,) = (await bench.check(contents=folder.path, repair=True)).faults
        assert fault.fate.value == "repaired"
    aside = folder.path / "lost+found"
    assert [bytes_in(path) for path in sorted(aside.iterdir())] == texts
    assert bytes_in(aside / f"{obj:016x}.q") == b"first"


async def test_a_name_that_leads_nowhere_is_not_free(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder
) -> None:
    obj = bench.spoil.fresh()
    aside = folder.path / "lost+found"
    aside.mkdir()
    (aside / f"{obj:016x}.q").symlink_to("nowhere")
    folder.put(obj, b"bytes")
    (fault,) = (await bench.check(contents=folder.path, repair=True)).faults
    assert fault.why == f"moved to {aside}"
    assert (aside / f"{obj:016x}.q").is_symlink()


async def test_a_folder_in_use_is_left_alone_with_a_word(
    bench: CheckedNamespace, tree: dict[str, int], folder: Folder
) -> None:
    path = folder.put(bench.spoil.fresh(), b"bytes")
    mounted = ContentStore(folder.path)
    try:
        report = await bench.check(contents=folder.path, repair=True)
    finally:
        mounted.close()
    assert report.faults == []
    assert "in use by another mount" in report.notes[0]
    assert path.exists()


async def test_no_folder_is_made_where_there_is_none(
    bench: CheckedNamespace, tree: dict[str, int], tmp_path: Path
) -> None:
    report = await bench.check(contents=tmp_path / "none")
    assert report.notes == ["no contents folder to check"]
    assert not (tmp_path / "none").exists()
