"""Clusters that an earlier release has left open whole, and go on: see ``make_clusters.py``."""

import contextlib
import errno
import fcntl
import json
import os
import re
import shutil
from hashlib import sha256
from ipaddress import ip_address
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.admin import membership_changes
from qunfs.client.driver.registers import open_registers
from qunfs.client.vfs.journal import JournalFile
from qunfs.client.vfs.power_cuts import PowerCut, PowerCuts
from qunfs.nfsd.locks.monitor_list import MonitorList
from qunfs.nfsd.locks.owners import Host, Quota
from qunfs.protocol.client import holder_timeout
from qunfs.registers import variants
from qunfs.upgrade.folder_notes import OldNotes
from qunfs.upgrade.journal import read_backlog
from tests.compat.released.looking import behind, tree
from tests.compat.released.opening import mounted, move_ports, soon_after, undo_restart, unpack, upgrade
from tests.support.clusters import up
from tests.support.commands import here
from tests.support.nfs_command import nfs_server
from tests.support.programs import QUNFS, TIMEOUT_S, done, eventually, needs_fuse

pytestmark = [pytest.mark.full, needs_fuse]

COMMITS = ("51d6617", "7074c879", "f5e91829", "9489ef97", "734cec41", "d9d83a0e", "6f848d41", "d604641e", "d1668c99")
"""All but f5e91829 are releases."""
CONVERTED = ("51d6617-replicated", "7074c879-replicated", "6f848d41-local")
"""These have each format of replicas and block stores that a first start converts."""
AT = 300_000
"""In the second block of a file."""


def done_here(*words):
    """Run a command that must succeed, without the cost of a new process, and return its output."""
    code, output = here(*words)
    assert code == 0, output
    return output


def go_on(work):
    """Change old files and an old directory, and make new ones."""
    with (work / "blocks").open("r+b") as file:
        file.seek(AT)
        file.write(b"changed")
    with (work / "log").open("a") as file:
        file.write("second\n")
    (work / "needless").unlink()
    (work / "folder").mkdir()
    (work / "log").rename(work / "folder/log")
    (work / "folder/new").write_text("new")


@pytest.fixture(scope="module", params=[f"{commit}-{kind}" for commit in COMMITS for kind in ("local", "replicated")])
def old(request, tmp_path_factory):
    """The cluster is up.  The mount that sent the journal has found ``first``; ``later`` is after changes to ./work."""
    commit, kind = request.param.split("-")
    top = tmp_path_factory.mktemp("old")
    unpack(commit, top, kind)
    old = SimpleNamespace(kind=kind, place=top / kind, directory=top / kind / "cluster")
    old.seen = json.loads((old.place / "seen.json").read_text())
    old.contents = old.directory / "clients/client-1/contents"
    move_ports(old.directory, kind)
    undo_restart(old.contents / "journal")
    old.unsent = len(read_backlog(JournalFile(old.contents), 1).entries)
    upgrade(old.directory)
    with contextlib.ExitStack() as running:
        with soon_after(old.place / "seen.json"):
            running.enter_context(up(old.directory))
            with mounted(old.directory) as point:
                old.first, old.blocks = tree(point), (point / "work/blocks").read_bytes()
        with mounted(old.directory) as point:
            go_on(point / "work")
        with mounted(old.directory) as point:
            old.later = tree(point)
        yield old


def part(found, *starts, inside=True):
    return {name: seen for name, seen in found.items() if name.startswith(starts) == inside}


def test_every_name_attribute_and_byte_is_as_it_was(old):
    assert len(old.seen["tree"]) > 30
    for found, changed in ((old.first, ["./unsent"]), (old.later, ["./unsent", "./work"])):
        assert part(found, *changed, inside=False) == part(old.seen["tree"], *changed, inside=False)


def test_unsent_updates_arrive(old):
    """Times that nobody has set are those of the arrival."""

    def timeless(found):
        return {name: {key: seen[key] for key in seen if "time" not in key} for name, seen in found.items()}

    assert old.unsent >= 9
    assert not (old.contents / "journal").exists()
    for found in (old.first, old.later):
        assert timeless(part(found, "./unsent")) == timeless(old.seen["unsent"])
        assert [found["./unsent/delegated/new"][key] for key in ("atime_ns", "mtime_ns")] == [5, 6]


def test_one_can_go_on_writing(old):
    files = {
        "./work/blocks": old.blocks[:AT] + b"changed" + old.blocks[AT + 7 :],
        "./work/folder/log": b"first\nsecond\n",
        "./work/folder/new": b"new",
    }
    assert {name: seen.get("sha256") for name, seen in part(old.later, "./work/").items()} == {
        "./work/folder": None,
        **{name: sha256(data).hexdigest() for name, data in files.items()},
    }


@pytest.mark.parametrize("old", CONVERTED, indirect=True)
def test_converted_data_opens_again(old):
    done_here("down", old.directory)
    done_here("up", old.directory)
    with mounted(old.directory) as point:
        assert part(tree(point), "./work", "./unsent", inside=False) == part(
            old.later, "./work", "./unsent", inside=False
        )
        assert (point / "work/folder/log").read_text() == "first\nsecond\n"


def test_fsck_finds_no_fault(old, monkeypatch):
    monkeypatch.setattr(holder_timeout, "WAIT_S", 0.1)  # The holder of the lease is dead.
    assert "no faults" in done_here("fsck", old.directory)


def test_nfs_clients_keep_their_handles(old):
    with nfs_server(QUNFS, old.directory, "client-1") as call:
        assert {held: behind(call, bytes.fromhex(held)) for held in old.seen["handles"]} == old.seen["handles"]
        assert call("mnt", b"/").handle.hex() in old.seen["handles"]


def test_registers_have_their_values_and_take_new_ones(old):
    async def read_and_write(variant):
        with trio.fail_after(TIMEOUT_S):
            async with open_registers(cluster.load(old.directory), getattr(variants, variant)(1), "client-2") as opened:
                before = await opened.read("greeting")
                await opened.write("greeting", b"new")
                return before, await opened.read("greeting")

    assert old.seen["registers"]
    for variant, value in old.seen["registers"].items():
        assert trio.run(read_and_write, variant) == (value.encode(), b"new")


@pytest.mark.long(cases=["7074c879-local", "9489ef97-replicated"])
@pytest.mark.parametrize("old", ["7074c879-local", "7074c879-replicated", "9489ef97-replicated"], indirect=True)
def test_the_locks_of_a_killed_mount_are_listed_and_then_free(old):
    assert "client-2" in done("locks", old.directory)
    with mounted(old.directory) as point, (point / "abandoned/locked").open("r+") as file:

        def takes():
            with contextlib.suppress(BlockingIOError):
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return True

        eventually(takes)


@pytest.mark.parametrize("old", ["7074c879-replicated", "9489ef97-replicated"], indirect=True)
def test_a_file_with_unsaved_writes_replaces_no_other(old):
    undo_restart(old.directory / "clients/client-2/contents/unsaved")
    with mounted(old.directory, "--client", "client-2") as point:
        written = point / "abandoned/written"
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):
            written.rename(point / "abandoned/locked")
        written.unlink()


@pytest.mark.parametrize("old", ["734cec41-local", "734cec41-replicated"], indirect=True)
def test_a_client_stays_in_its_volume_and_new_files_inherit_the_acl(old):
    name = "system.posix_acl_access"
    with mounted(old.directory, "--client", "ann") as point:
        assert os.listdir(point) == ["plans"]
        (point / "plans/new").touch()
        assert os.getxattr(point / "plans/new", name).hex() == old.seen["tree"]["./volume/plans/next"]["xattrs"][name]


def test_a_card_and_its_waiting_keys_make_a_server(tmp_path):
    unpack("734cec41", tmp_path, "local/spare", "local/spare.card")
    spare = tmp_path / "local/spare"
    done("init", tmp_path / "new", "-b", "0", "--servers", spare.with_suffix(".card"))
    done("accept", spare, tmp_path / "new/cluster.toml", "--yes")
    assert cluster.load(spare).is_here(0)


def test_the_journals_have_what_they_are_kept_for(tmp_path):
    """Each is of format 2, and the local one ends with the note of a chain of several updates."""
    unpack("7074c879", tmp_path, "--wildcards", "*/client-1/contents/journal")
    local, sealed = (
        (tmp_path / kind / "cluster/clients/client-1/contents/journal").read_bytes() for kind in ("local", "replicated")
    )
    assert re.fullmatch(rb"qunfs mount journal 2 [0-9a-f-]{36}\n.*\x94\x01\xc4\x10.{17}[\x02-\x7f]", local, re.DOTALL)
    assert sealed.startswith(b"qunfs mount journal 2 sealed\n")


@pytest.mark.parametrize(
    ("name", "mark"),
    [
        ("local/cluster/servers/0/data/data.mdb", b"qunfs 6 "),
        ("local/cluster/clients/client-1/contents/journal", b"qunfs mount journal 3 "),
        ("replicated/cluster/clients/client-1/contents/journal", b"qunfs mount journal 3 sealed\n"),
        ("replicated/cluster/servers/2.0/blocks/format", b"qunfs blocks 2"),
        ("replicated/cluster/cluster.toml", b"protocol = 13\n"),
    ],
)
def test_9489ef97_has_the_formats_that_it_released(tmp_path, name, mark):
    unpack("9489ef97", tmp_path, name)
    assert mark in (tmp_path / name).read_bytes()


@pytest.mark.parametrize("commit", ["7074c879", "9489ef97", "734cec41", "d9d83a0e", "6f848d41", "d604641e", "d1668c99"])
def test_the_notes_of_a_contents_folder_are_read(tmp_path, commit):
    name = "local/cluster/clients/client-2/contents"
    unpack(commit, tmp_path, name)
    folder = tmp_path / name
    assert MonitorList(folder, Quota("hosts", 9, 9)).hosts == {Host(ip_address("192.0.2.7"), b"ann\xff")}
    path = folder / "power.json"
    note = json.loads(path.read_text())
    inodes = {"inode": path.stat().st_ino, "data": (folder / "data").stat().st_ino}  # It is no copy, then.
    path.write_text(json.dumps(note | inodes | {"cache": "another"}))
    OldNotes(folder).save()
    assert PowerCuts(folder).past == [PowerCut(note.get("run", 0), note.get("mark", 0))]


def test_the_dump_loads_whole(old, monkeypatch):
    """By the commands of docs/guides/backup.md."""
    has_masking_register = old.kind == "local" and b'{"register":' in (old.place / "dump").read_bytes()
    new = cluster.create(old.place / "new", b=int(has_masking_register), clients=1)  # That needs five servers.
    folder = new.contents_directory("client-1")
    if old.kind == "replicated":
        monkeypatch.setattr(membership_changes, "await_mounts", lambda *_: [])  # It has no clients yet.
        done_here("contents", "enable", new.directory, "--key", old.contents.with_name("contents.key"))
    with up(new.directory):
        done_here("load", old.place / "dump", new.directory)
        if old.kind == "replicated":
            done_here("contents", "scrub", new.directory, "--quick", "--from", old.directory)
        else:
            done_here("handover", shutil.move(old.place / "contents", folder), new.directory)
        with mounted(new.directory) as point:
            assert tree(point) == old.seen["tree"]
        assert "no faults" in done_here("fsck", new.directory)
