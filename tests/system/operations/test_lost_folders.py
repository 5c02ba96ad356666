"""The cluster knows where each contents folder is, and reports one that is lost, but none that is merely moved."""

import os
import shlex
import shutil
import socket
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.admin import folders, lost_folders
from qunfs.base.own_code import arguments_of
from qunfs.client.driver.client import open_client
from qunfs.client.vfs import folder_record, folder_registers
from qunfs.client.vfs.content_store import KEEP
from qunfs.client.vfs.folder_record import TEMPORARY
from qunfs.client.vfs.folder_registers import FolderRecord, Loss
from qunfs.client.vfs.power_cuts import PowerCuts
from qunfs.client.vfs.store_ownership import open_folder
from qunfs.host import mounts
from qunfs.maintenance.dump.replacing import lacks_api_data_of
from qunfs.maintenance.dump.writing import DumpStats
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import mounted, running, up
from tests.support.commands import reported, run_here, told
from tests.support.nfs_command import nfs_server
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


def refusal(directory, *options):
    """Mount, which must be refused, and return the message as the remedy of a problem."""
    point = directory.with_name("refused")
    point.mkdir(exist_ok=True)
    said = qunfs("mount", directory, point, *options)
    if said.returncode == 0:
        run_here("umount", point)
    assert said.returncode == 1
    return {"remedy": said.stderr.splitlines()[-1]}


def as_client(made, work):
    async def run():
        async with open_client(made, "client-1", REGISTRY) as core:
            try:
                return await work(core)
            except LocalError as error:
                return error

    return trio.run(run)


def is_refused(made, folder):
    return isinstance(as_client(made, lambda core: folders.check_before_use(core, folder)), LocalError)


def record_in(made, store):
    return in_registers(made, lambda registers: folder_registers.find_record(registers, store))


def rename_host(monkeypatch):
    monkeypatch.setattr(socket, "gethostname", lambda: "renamed")


def in_registers(made, work, client=None):
    async def run():
        async with folder_registers.connected(made, client) as registers:
            return await work(registers)

    return trio.run(run)


def empty(folder):
    shutil.rmtree(folder)
    folder.mkdir()


def clean(folder):
    """Delete the files in ``data/`` and leave its directories, as tmpreaper does."""
    for path in filter(Path.is_file, list((folder / "data").rglob("*"))):
        path.unlink()


@pytest.mark.parametrize("lose", [shutil.rmtree, clean], ids=["removed", "cleaned"])
def test_a_loss_is_reported_and_stops_mounts_until_the_folder_is_restored_or_given_up(site, tmp_path, lose):
    write(site)
    shutil.copytree(site.folder, tmp_path / "backup")
    lose(site.folder)
    left = sorted(site.folder.parent.rglob("*"))
    (problem,) = lost(site.c, "--client", "client-2")
    assert "client-1" in problem["summary"]
    refusal(site.c)
    assert sorted(site.folder.parent.rglob("*")) == left
    assert len(lost(site.c)) == 1

    shutil.copytree(tmp_path / "backup", site.folder, dirs_exist_ok=True)
    assert not lost(site.c)

    lose(site.folder)
    give_up(refusal(site.c))
    assert not lost(site.c)
    assert qunfs("handover", site.folder, site.c, "--give-up").returncode == 1
    assert not notes_of_a_mount(site, name="newer")
    assert not lost(site.c)
    lose(site.folder)
    assert len(lost(site.c)) == 1


def test_nothing_starts_in_place_of_a_folder_whose_disk_is_missing(site, tmp_path, monkeypatch):
    folder = tmp_path / "disk/f"
    write(site, "--contents", folder)
    (folder / "store").rename(tmp_path / "store")
    assert is_refused(site.made, folder)
    empty(tmp_path / "disk")
    (tmp_path / "link").symlink_to("disk")
    refusal(site.c, "--contents", tmp_path / "link/f", "--client", "client-2")
    assert qunfs("nfs", site.c, "--contents", folder, "--listen", "127.0.0.1:0").returncode == 1
    monkeypatch.setattr("qunfs.daemons.mount_request.can_write_in", lambda _: False)  # The log goes into the folder.
    with pytest.raises(LocalError, match="--give-up"):
        run_here("mount", site.c, site.m, "--contents", folder)
    assert not list((tmp_path / "disk").iterdir())
    assert not is_refused(site.made, tmp_path / "elsewhere")


def test_no_folder_is_started_or_used_without_the_records(site, monkeypatch):
    async def hang(*_):
        await trio.sleep_forever()

    async def use(core):
        with closing(open_folder(site.made, site.folder)) as store:
            async with folder_record.recording(core, store):
                pass

    monkeypatch.setattr("qunfs.client.driver.registers.Registers.read", hang)
    for module in (folders, folder_record):
        monkeypatch.setattr(module, "START_TIMEOUT_S", 0.01)
    assert is_refused(site.made, site.folder)
    assert isinstance(as_client(site.made, use), LocalError)


def test_a_new_host_name_hides_no_loss_and_a_clone_invents_none(site, tmp_path, monkeypatch):
    folder = tmp_path / "folder"
    write(site, "--contents", folder)
    clone = shutil.copytree(site.c, tmp_path / "clone", ignore=shutil.ignore_patterns("run", "servers", "origin"))
    shutil.rmtree(folder)
    assert len(lost(clone)) == 1  # With the same names, it is the same machine.
    rename_host(monkeypatch)
    assert len(lost(site.c)) == 1
    assert not lost(clone)
    assert not is_refused(cluster.load(clone), folder)
    with monkeypatch.context() as read_only:
        read_only.setattr(os, "access", lambda _path, mode: mode != os.W_OK)
        assert is_refused(cluster.load(clone), folder)

    with monkeypatch.context() as sharing:  # Another machine has the same directory, over the network.
        sharing.setattr(lost_folders, "this_host", lambda: ("other", "0a"))
        assert not is_refused(site.made, folder)

    assert is_refused(site.made, folder)
    assert len(lost(clone)) == 1  # The refused start has told the other machines.


def test_a_loaded_cluster_misses_the_folder_until_it_gets_it(site, tmp_path, monkeypatch):
    write(site)
    write(site, "--client", "client-2", name="g")
    store = lost_folders.store_id_of(site.folder)
    assert record_in(site.made, store).mark == PowerCuts(site.folder).mark > 0
    run_here("dump", site.c, tmp_path / "dump")
    assert not lacks_api_data_of(DumpStats(is_consistent=True), tmp_path / "dump")
    with running(tmp_path / "d", b=0, clients=1) as new:
        folder = new.contents_directory("client-1")
        run_here("load", tmp_path / "dump", new.directory)
        assert record_in(new, store).mark == 0
        with monkeypatch.context() as elsewhere:
            rename_host(elsewhere)
            assert len(lost(new.directory)) == 2
            assert is_refused(new, folder)
        shutil.copytree(site.folder, folder)
        give_up(*lost(new.directory))
        assert not lost(new.directory)
        with mounted(new.directory, site.m):
            assert (site.m / "f").read_text() == "thesis"
        assert record_in(new, store).mark == PowerCuts(folder).mark


def test_a_start_that_fails_publishes_no_earlier_mark(site):
    async def start(core):
        with closing(open_folder(site.made, site.folder)) as store:
            store.cuts.note(5, is_running=False)
            async with folder_record.recording(core, store):
                pass
            return store.identity

    assert record_in(site.made, as_client(site.made, start)).mark == 0


def test_a_resize_keeps_the_record(site):
    write(site)
    store = lost_folders.store_id_of(site.folder)
    before = record_in(site.made, store)
    try:
        run_here("resize", site.c, "-b", "0", "-t", "1")
        assert record_in(cluster.load(site.c), store) == before
    finally:
        run_here("down", site.c)  # The fixture knows only the old server.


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
    assert is_refused(site.made, site.folder)
    assert len(lost(site.c)) == 1


def test_fsck_lists_the_files_of_a_lost_folder(site):
    write(site, "--client", "client-2")
    shutil.rmtree(site.made.contents_directory("client-2"))
    code, report = reported("fsck", site.c)
    assert (code, [fault["path"] for fault in report["faults"]]) == (4, ["/f"])


def test_a_folder_that_has_lost_some_files_works_and_stays_lost_until_a_restore(site, tmp_path):
    write(site)
    backup = shutil.copytree(site.folder / "data", tmp_path / "backup")
    (site.folder / KEEP).unlink()
    assert "--give-up" in notes_of_a_mount(site, name="meanwhile")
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


def test_new_keys_hide_no_loss(site):
    write(site)
    store = lost_folders.store_id_of(site.folder)
    run_here("client", "rotate", site.c, "client-1")
    assert not lost(site.c)
    shutil.rmtree(site.folder)
    assert len(lost(site.c)) == 1
    problem = refusal(site.c)
    assert record_in(cluster.load(site.c), store).may_hold_data
    give_up(problem)
    assert not lost(site.c)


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
    assert store(RECORD, INDEX.replace(b'"gone"', b"null")) == (expected, {STORE: None})
    assert not lost(site.c)
    assert store(RECORD, INDEX) == (expected, {STORE: Loss.GONE})
    give_up(*lost(site.c))
    assert not lost(site.c)

    own = site.c / "clients/client-1"
    (own / f"folder-{STORE.hex()}").write_bytes(b"[%d, %s]" % (own.stat().st_ino, RECORD))
    store(RECORD, b"{}")
    give_up(*lost(site.c))
    assert not list(site.c.glob("clients/*/folder-*"))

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
