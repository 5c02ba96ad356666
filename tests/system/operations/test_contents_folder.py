"""A cluster's directory with local contents is backed up, restored, moved and deleted."""

import errno
import json
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from qunfs import cluster
from qunfs.base.own_code import arguments_of
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import config_updates
from qunfs.host import mounts, processes
from qunfs.maintenance.upkeep import mount_heartbeats
from tests.support.clusters import up
from tests.support.commands import here, told
from tests.support.nfs_command import nfs_server
from tests.support.private_network import GUIDES
from tests.support.programs import QUNFS, TIMEOUT_S, done, eventually, needs_fuse, qunfs
from tests.support.rfc1813 import CLIENT_TIME, FILE_SYNC, GUARDED
from tests.support.syscalls import refused

pytestmark = [pytest.mark.full, needs_fuse]

OLD = "balance 100\n"


def blocks_of(heading):
    section = (GUIDES / "backup.md").read_text().partition(f"## {heading}\n")[2].partition("\n#")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def shell(script, directory):
    """Run a guide's commands, of which fsck may find faults."""
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    script = re.sub(r"(?m)^qunfs fsck .*", r"\g<0> --json >fsck.json || [ $? = 4 ]", script)
    subprocess.run(["bash", "-ec", script], cwd=directory, env=environment, check=True, timeout=TIMEOUT_S)


def faults(directory):
    return {fault["path"]: fault["kind"] for fault in json.loads((directory / "fsck.json").read_text())["faults"]}


def test_the_guide_restores_local_contents_after_further_work(tmp_path):
    back_up, restore, accept = blocks_of("Restore a contents folder")
    (load,) = blocks_of("Load a dump")
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    m = tmp_path / "m"
    m.mkdir()
    with up(made.directory), ExitStack() as stack:
        stack.callback(qunfs, "down", tmp_path / "d")
        stack.callback(qunfs, "umount", "-z", m)
        done("mount", made.directory, m)
        for name in ("unchanged", "account", "shorter", "longer"):
            (m / name).write_text(OLD)
        os.link(m / "unchanged", m / "link")
        os.setxattr(m / "unchanged", "user.colour", b"blue")
        shell(back_up, tmp_path)
        for name, text in {"account": "balance 900\n", "shorter": "0\n", "longer": OLD * 2, "new": OLD}.items():
            (m / name).write_text(text)
        done("umount", m)
        shutil.rmtree(made.contents_directory("client-1"))

        shell(restore, tmp_path)
        expected = {
            "/account": "file-with-outdated-contents",
            "/shorter": "file-with-outdated-contents",
            "/longer": "file-with-short-contents",
            "/new": "file-without-contents",
        }
        assert faults(tmp_path) == expected
        for path in expected:
            with refused(errno.EIO):
                (m / path[1:]).read_text()
        shell(f"{accept}touch -m m/unchanged; echo again >m/longer", tmp_path)
        usable = {"unchanged": OLD, "account": OLD, "longer": "again\n"}
        assert {name: (m / name).read_text() for name in usable} == usable
        done("umount", m)

        dump, _, rest = load.partition("\n")
        shell(f"{dump}\nqunfs mount c m; echo later >m/later; qunfs umount m\n{rest}", tmp_path)
        found = {path: kind for path, kind in faults(tmp_path).items() if kind != "contents-without-file"}
        assert found == {path: expected[path] for path in ("/shorter", "/new")}
        assert {name: (m / name).read_text() for name in usable} == usable


def test_an_nfs_server_refuses_outdated_contents_and_follows_a_move(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    folder = made.contents_directory("client-1")
    with up(made.directory):
        with nfs_server(QUNFS, made.directory, "client-1") as call:
            top = call("mnt", b"/").handle
            same, changed = (call("create", top, name, (GUARDED, {"mode": 0o666})).handle for name in (b"a", b"b"))
            for handle in (same, changed):
                call("write", handle, 0, 3, FILE_SYNC, b"old")
            shutil.copytree(folder, tmp_path / "backup")
            time.sleep(0.05)  # Changes are dated by the kernel's coarse clock.
            call("write", changed, 0, 3, FILE_SYNC, b"new")
        shutil.rmtree(folder)
        shutil.copytree(tmp_path / "backup", folder)
        with nfs_server(QUNFS, made.directory, "client-1") as call:
            folder.rename(tmp_path / "moved")
            call("setattr", same, {"mtime": (CLIENT_TIME, time.time_ns())}, None)
            assert call("read", same, 0, 9).data == b"old"
            with pytest.raises(AssertionError):  # The status is not OK.
                call("read", changed, 0, 9)
            call("setattr", changed, {"size": 3}, None)
            assert call("read", changed, 0, 9).data == b"old"
        assert not folder.exists()


def test_a_mount_follows_a_move_and_leaves_the_next_cluster_alone(tmp_path):
    old = cluster.create(tmp_path / "c", b=0, clients=1).directory
    moved = tmp_path / "moved"
    m = tmp_path / "m"
    m.mkdir()
    with ExitStack() as stack:
        for directory in (old, moved):
            stack.callback(qunfs, "down", directory)
        stack.callback(qunfs, "umount", "-z", m)
        done("up", old)
        done("mount", old, m, "-o", "writeback")
        (m / "old").write_text(OLD)
        old.rename(moved)
        other = cluster.create(old, b=0, clients=1).contents_directory("client-1")
        (other / "data").mkdir(parents=True)

        (m / "new").write_text("new")
        assert [(m / "old").read_text(), (m / "new").read_text()] == [OLD, "new"]
        config_updates.add_client(moved, "ann")
        version = cluster.load(moved).version
        folder = cluster.load(moved).contents_directory("client-1")
        eventually(
            lambda: [(one.file_version, one.contents) for one in mounts.records(cluster.load(moved))],
            [(version, str(folder))].__eq__,
        )
        (folder / "refused.1").touch()
        assert qunfs("umount", m).returncode == 1
        assert [path.name for path in other.rglob("*")] == ["data"]
        assert (told("fsck", moved)["faults"], len(list(folder.glob("data/*/*")))) == ([], 2)


async def published_directories(directory):
    async with open_registers(cluster.load(directory)) as registers:
        return [record.directory for record in await mount_heartbeats.mounts_of(registers, "client-1")]


def test_replicated_contents_stay_writable_after_a_move(tmp_path):
    old = tmp_path / "c"
    moved = tmp_path / "moved"
    m = tmp_path / "m"
    data = os.urandom(300_000)
    done("init", old, "-b", "0", "--contents", "replicated")
    m.mkdir()
    with ExitStack() as stack:
        for directory in (old, moved):
            stack.callback(qunfs, "down", directory)
        stack.callback(qunfs, "umount", "-z", m)
        done("up", old)
        done("mount", old, m)
        old.rename(moved)
        other = cluster.create(old, b=0, clients=1)
        (m / "new").write_bytes(data)
        eventually(lambda: trio.run(published_directories, moved), lambda found: str(moved) in found)
        done("umount", m)
        done("mount", moved, m)
        assert (m / "new").read_bytes() == data
        assert not other.blocks_directory(0).exists()


@pytest.mark.parametrize("is_replaced", [False, True])
def test_down_stops_the_replicas_of_a_deleted_directory(tmp_path, is_replaced):
    made, other = (cluster.create(tmp_path / name, b=0, clients=1) for name in ("c", "other"))
    with ExitStack() as stack:
        for one in (made, other):
            processes.start_and_wait(one, [0])
            pid = processes.replica_pid(one, 0)
            stack.callback(lambda pid=pid: arguments_of(pid) and os.kill(pid, 9))
        pids = [processes.replica_pid(one, 0) for one in (made, other)]
        for one in (made, other):
            shutil.rmtree(one.directory)
        if is_replaced:
            cluster.create(made.directory, b=0, clients=1)
        assert here("down", made.directory, "--yes")[0] == 0
        assert [bool(arguments_of(pid)) for pid in pids] == [False, True]
