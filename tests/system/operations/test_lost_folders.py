"""The cluster knows where each contents folder is, and reports one that is lost, but none that is merely moved."""

import os
import shlex
import shutil
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.base.own_code import arguments_of
from qunfs.client.vfs import folder_registers, lost_folders
from qunfs.client.vfs.folder_record import TEMPORARY
from qunfs.client.vfs.folder_registers import FolderRecord, IndexEntry, Loss
from qunfs.host import mounts
from tests.compat.released.looking import nfs_server
from tests.support.clusters import mounted, running, up
from tests.support.commands import reported, run_here, told
from tests.support.programs import QUNFS, done, eventually, needs_fuse, qunfs
from tests.support.rfc1813 import FILE_SYNC, GUARDED

pytestmark = [pytest.mark.full, needs_fuse]

STORE = bytes(range(16))
RECORD = (
    b'{"client": "client-1", "host": "far", "machine": "0a", "directory": "/c", "path": "clients/client-1/contents", '
    b'"may_hold_data": true, "sample": 7, "mark": 9, "is_unmounted": false}'
)
INDEX = b'{"000102030405060708090a0b0c0d0e0f": ["gone", 7, 8]}'


@pytest.fixture
def site(tmp_path):
    with running(tmp_path / "c", b=0, clients=2) as made:
        yield SimpleNamespace(made=made, c=made.directory, m=tmp_path / "m", folder=made.contents_directory("client-1"))


def write(site, *options, name="f"):
    with mounted(site.c, site.m, *options):
        (site.m / name).write_text("thesis")


def lost(directory, *options):
    """Return the problems of ``status --check``, all of which must be lost folders."""
    code, report = reported("status", directory, "--check", *options)
    found = report["problem_details"]
    assert (code, [one["code"] for one in found]) == (int(bool(found)), ["FOLDER_LOST"] * len(found))
    return found


def give_up(problem, *options):
    """Run the command that ends a remedy."""
    run_here(*shlex.split(problem["remedy"].rpartition(": qunfs ")[2]), *options)


def notes_of_a_mount(site, *options, name=None):
    said = qunfs("mount", site.c, site.m, *options)
    assert said.returncode == 0, said.stderr
    try:
        if name:
            (site.m / name).write_text("new")
    finally:
        run_here("umount", site.m)
    return said.stderr


def in_registers(made, work, client=None):
    async def run():
        async with folder_registers.connected(made, client) as registers:
            return await work(registers)

    return trio.run(run)


def empty(folder):
    shutil.rmtree(folder)
    folder.mkdir()


@pytest.mark.parametrize(
    "lose",
    [
        pytest.param(shutil.rmtree, id="removed"),
        pytest.param(lambda folder: shutil.rmtree(folder / "data"), id="without data"),
    ],
)
def test_a_loss_is_reported_until_the_folder_is_restored_or_given_up(site, tmp_path, lose):
    write(site)
    shutil.copytree(site.folder, tmp_path / "backup")
    lose(site.folder)
    (problem,) = lost(site.c, "--client", "client-2")
    assert "client-1" in problem["summary"]
    assert "--give-up" in notes_of_a_mount(site, name="new")
    assert len(lost(site.c)) == 1

    site.folder.rename(tmp_path / "new")
    shutil.copytree(tmp_path / "backup", site.folder)
    if lose is shutil.rmtree:  # The new folder has a file too.
        assert len(lost(site.c)) == 1
        notes_of_a_mount(site, "--contents", tmp_path / "new")
    assert not lost(site.c)

    lose(site.folder)
    give_up(*lost(site.c))
    assert not lost(site.c)
    assert qunfs("handover", site.folder, site.c, "--give-up").returncode == 1
    assert "--give-up" not in notes_of_a_mount(site, name="newer")
    assert not lost(site.c)


@pytest.mark.parametrize("lose", [empty, lambda folder: empty(folder / "data")], ids=["folder", "data"])
def test_the_folder_of_a_killed_mount_may_hold_data(site, lose):
    site.m.mkdir()
    done("mount", site.c, site.m)
    try:
        (site.m / "f").write_text("thesis")
        (pid,) = mounts.daemons_of(site.m)
        os.kill(pid, 9)
        eventually(lambda: arguments_of(pid), lambda found: not found)
    finally:
        qunfs("umount", "-z", site.m)
    lose(site.folder)
    assert "--give-up" in notes_of_a_mount(site)
    assert len(lost(site.c)) == 1


def test_fsck_lists_the_files_of_a_lost_folder(site):
    write(site, "--client", "client-2")
    shutil.rmtree(site.made.contents_directory("client-2"))
    code, report = reported("fsck", site.c)
    assert (code, [fault["path"] for fault in report["faults"]]) == (4, ["/f"])


def test_a_backup_that_lacks_the_newest_files_ends_the_loss(site, tmp_path):
    write(site, name="old")
    backup = shutil.copytree(site.folder / "data", tmp_path / "backup")
    with mounted(site.c, site.m):
        (site.m / "old").unlink()
        (site.m / "new").write_text("thesis")
    shutil.rmtree(site.folder / "data")
    write(site, name="meanwhile")
    assert len(lost(site.c)) == 1
    shutil.copytree(backup, site.folder / "data", dirs_exist_ok=True)
    assert not lost(site.c)


def test_a_folder_that_is_deleted_under_its_mount_stays_lost(site):
    with mounted(site.c, site.m):
        (site.m / "f").write_text("thesis")
        shutil.rmtree(site.folder)
        assert len(lost(site.c)) == 1
    assert len(lost(site.c)) == 1


def test_folders_without_data_may_go(site, tmp_path):
    with mounted(site.c, site.m):
        (site.m / "f").write_text("thesis")
        (site.m / "f").unlink()
    (tmp_path / "scratch").mkdir()
    (tmp_path / "scratch" / TEMPORARY).touch()
    write(site, "--contents", tmp_path / "scratch")
    store = lost_folders.store_id_of(tmp_path / "scratch")
    for folder in (site.folder, tmp_path / "scratch"):
        shutil.rmtree(folder)
    assert not lost(site.c)
    assert in_registers(site.made, lambda registers: folder_registers.read_index(registers, "client-1")) == {}
    assert in_registers(site.made, lambda registers: folder_registers.find_record(registers, store)) is None


def test_several_folders_are_told_apart_and_may_move(site, tmp_path):
    first = tmp_path / "my first"
    second = tmp_path / "second"
    write(site, "--contents", first)
    assert str(first) in notes_of_a_mount(site, name="g")  # The user may have forgotten --contents.
    assert not lost(site.c)
    first.rename(second)
    assert str(first) in lost(site.c)[0]["summary"]
    assert not notes_of_a_mount(site, "--contents", second, "--client", "client-2")
    assert not lost(site.c)
    contents = told("inspect", site.c, "/f")["contents"]
    assert (contents["client"], contents["host"], contents["folder"]) == ("client-2", socket.gethostname(), str(second))
    assert told("inspect", site.c, "/")["contents"] is None

    run_here("handover", second, cluster.create(tmp_path / "d", b=0).directory)
    give_up(*lost(site.c))
    assert not lost(site.c)


def test_the_directory_may_be_moved_or_copied(tmp_path):
    old = cluster.create(tmp_path / "c", b=0, clients=1).directory
    with up(old), mounted(old, tmp_path / "m") as m:
        (m / "f").write_text("thesis")
    new = old.rename(tmp_path / "renamed")
    with up(new):
        assert not lost(new)
        # Another machine's directory has the keys, but not the folder.
        other = shutil.copytree(
            new, tmp_path / "other", ignore=shutil.ignore_patterns("contents", "run", "servers", "origin")
        )
        with mounted(new, tmp_path / "m"):
            pass
        assert not lost(other)
        shutil.rmtree(new / "clients/client-1/contents")
        assert [str(new) in lost(where)[0]["summary"] for where in (new, other)] == [True, True]


def test_an_nfs_server_records_its_folder(site):
    with nfs_server(QUNFS, site.c, "client-1") as call:
        file = call("create", call("mnt", b"/").handle, b"f", (GUARDED, {"mode": 0o666})).handle
        call("write", file, 0, 3, FILE_SYNC, b"old")
    store = lost_folders.store_id_of(site.folder)
    assert in_registers(site.made, lambda registers: folder_registers.read_record(registers, store)).is_unmounted
    shutil.rmtree(site.folder)
    assert len(lost(site.c)) == 1


def test_confined_and_read_only_clients(site):
    run_here("client", "add", site.c, "ann", "--volume", "/ann")
    run_here("client", "add", site.c, "reader", "--rights", "ro")
    write(site, "--client", "ann")
    write(site)
    assert not notes_of_a_mount(site, "--client", "reader")
    assert told("inspect", site.c, "/ann/f", "--client", "reader")["contents"]["client"] == "ann"
    for name in ("ann", "reader", "client-1"):
        shutil.rmtree(site.c / "clients" / name / "contents")
    assert len(lost(site.c)) == 2
    assert qunfs("handover", site.folder, site.c, "--give-up", "--client", "reader").returncode == 1
    give_up(*lost(site.c, "--client", "ann"), "--client", "ann")
    assert len(lost(site.c)) == 1


def test_new_keys_make_the_record_unknown_until_the_next_mount(site):
    write(site)
    run_here("client", "rotate", site.c, "client-1")
    assert not notes_of_a_mount(site)
    assert not lost(site.c)
    shutil.rmtree(site.folder)
    assert len(lost(site.c)) == 1


def test_a_pushed_folder_may_go(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    with up(made.directory), mounted(made.directory, tmp_path / "m") as m:
        (m / "f").write_text("thesis")
    run_here("contents", "enable", made.directory)
    with up(made.directory):
        run_here("contents", "push", made.directory)
        shutil.rmtree(made.contents_directory("client-1"))
        assert "FOLDER_LOST" not in [one["code"] for one in told("status", made.directory)["problem_details"]]
        assert told("inspect", made.directory, "/f")["contents"]["replicated"]


def test_the_stored_form_and_the_word_of_another_host(site):
    def store(record, index):
        async def work(registers):
            await registers.write(f"contents/folders/{STORE.hex()}", record)
            await registers.write("mounts/client-1/folders", index)
            found = await folder_registers.find_record(registers, STORE)
            return found, await folder_registers.read_index(registers, "client-1")

        return in_registers(site.made, work)

    where = {"client": "client-1", "host": "far", "machine": "0a", "directory": "/c"}
    state = {"may_hold_data": True, "sample": 7, "mark": 9, "is_unmounted": False}
    expected = FolderRecord(**where, path="clients/client-1/contents", **state)
    assert store(RECORD, INDEX.replace(b'"gone"', b"null")) == (expected, {STORE: IndexEntry(None, 7, 8)})
    assert not lost(site.c)
    assert store(RECORD, INDEX) == (expected, {STORE: IndexEntry(Loss.GONE, 7, 8)})
    give_up(*lost(site.c))
    assert not lost(site.c)

    for old, new in ((b"9", b"-9"), (b"true", b"1"), (b'"/c"', b'"/\\u0000"'), (b'"far"', b'"\\ud800"'), (b"{", b"[")):
        assert store(RECORD.replace(old, new), INDEX)[0] is None
    for index in (b"[]", b"\xff", b'{"00": [null, 1, 1]}', INDEX.replace(b"gone", b"?"), INDEX.replace(b", 7", b"")):
        assert store(RECORD, index)[1] == {}


def test_the_log_names_the_client_that_has_a_file(site):
    write(site, "--client", "client-2")
    with mounted(site.c, site.m):
        with pytest.raises(OSError, match="remote"):
            (site.m / "f").read_text()
        (record,) = mounts.records(site.made)
        line = f"{site.made.contents_directory('client-2')} of client client-2"
        eventually(lambda: line in Path(record.log).read_text())
