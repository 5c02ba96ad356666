"""Every path into a mount leads to the same process, cluster and object."""

import json
import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path

import pytest
from typer.testing import CliRunner

from qunfs.cli.program import program
from qunfs.client.driver.client import open_client
from qunfs.client.vfs.folder_record import recording
from qunfs.client.vfs.journal import JournalFile
from qunfs.client.vfs.store_ownership import open_folder
from qunfs.cluster import Cluster
from qunfs.daemons.mount_request import prepare
from qunfs.host import mounts, processes
from qunfs.maintenance.snapshots.user_paths import mounted_directories
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import mounted, running
from tests.support.programs import TIMEOUT_S, done, eventually, needs_fuse, stopped
from tests.support.write_back_cluster import WriteBackMount

pytestmark = [pytest.mark.full, needs_fuse, pytest.mark.skipif(os.geteuid() != 0, reason="needs root")]


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running(tmp_path_factory.mktemp("small") / "c", b=0) as made:
        yield made


@pytest.fixture(autouse=True)
def leaves_no_mount(tmp_path: Path) -> Iterator[None]:
    yield
    for point in mounts.mounted_below(tmp_path):
        mounts.detach(point, lazy=True)


def test_a_mount_does_not_reach_its_own_directories_through_its_mount_point(small: Cluster, tmp_path: Path) -> None:
    (point := tmp_path / "m").mkdir()
    (tmp_path / "link").symlink_to(small.directory)
    request = prepare(point / "../link", point, None, point / "../folder", [], 1)
    assert (request.cluster.directory, request.contents) == (small.directory, tmp_path / "folder")


async def test_the_folders_record_needs_one_client_and_looks_at_paths_outside_the_loop(
    small: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    looking = set()
    stat = os.stat

    def watched_stat(path, **keywords):
        if not str(path).startswith("/proc/self/fd/"):  # Such a path leads to the open folder.
            looking.add(threading.current_thread())
        return stat(path, **keywords)

    async with open_client(small, None, REGISTRY) as core:
        store = open_folder(small, tmp_path / "folder")
        async with recording(core, store), store.serving():
            registers = core.registers()
            before = registers.statistics()["wire_bytes"]
            with monkeypatch.context() as patch:
                patch.setattr(os, "stat", watched_stat)
                patch.setattr("qunfs.cluster.watcher.has_changed", lambda _: False)
                await store.syncing.publish()
            assert core.registers() is registers
            assert registers.statistics()["wire_bytes"] > before
    assert looking
    assert threading.current_thread() not in looking


def invoke(*words: object):
    typed = list(map(str, words))
    return CliRunner().invoke(program(typed), typed)


def inspected(path: Path | str) -> int:
    return int(json.loads(invoke("inspect", path, "--json").stdout)["id"], 16)


def bind(source: Path, at: Path) -> Path:
    at.mkdir()
    subprocess.run(["mount", "--bind", source, at], check=True)
    return at


def mount_and_move(made: Cluster, top: Path, options: str) -> tuple[Path, int]:
    """Mount, rename the directory that has the mount point and the contents folder, and return the point and pid."""
    (top / "a/m").mkdir(parents=True)
    done("mount", made.directory, top / "a/m", "--contents", top / "a/contents", "-o", options)
    (pid,) = mounts.daemons_of(top / "a/m")
    (top / "a").rename(top / "b")
    return top / "b/m", pid


def kill(pid: int) -> None:
    os.kill(pid, signal.SIGKILL)
    assert not processes.wait_gone([pid], TIMEOUT_S)


def test_commands_find_the_file_and_the_cluster(small: Cluster, tmp_path: Path) -> None:
    m, pid = mount_and_move(small, tmp_path, "nodeleg")
    (m / "home/sub").mkdir(parents=True)
    for name in ("f", "home/f", "home/sub/f"):
        (m / name).touch()
    wanted = (m / "home/f").stat().st_ino
    bound = bind(m / "home", tmp_path / "bind")
    with mounted(small.directory, m / "inner", "--client", "client-2", "-o", "subdir=/home") as inner:
        assert {inspected(top / "f") for top in (m / "home", bound, inner)} == {wanted}
        assert set(mounted_directories(small)) == {bound.stat().st_ino}
        with chdir(m / "home/sub"):
            below = os.stat("f").st_ino
            (inner / "sub").rename(inner / "renamed")  # The first mount's kernel keeps the old name.
            assert inspected("f") == below
    for top in (m, bound):
        assert mounts.daemons_of(top) == [pid]
        status = json.loads(invoke("status", top, "--json").stdout)
        assert [(one["mountpoint"], one["detached"]) for one in status["mounts"]] == [(str(m), False)]
        done("trace", top, "--", "true")
    assert invoke("locks", small.directory, bound / "f").exit_code == 0
    with stopped(pid):
        assert inspected(bound / "f") == wanted
    done("umount", bound)
    assert mounts.daemons_of(m) == [pid]
    os.kill(pid, signal.SIGTERM)
    assert not processes.wait_gone([pid], TIMEOUT_S)
    assert not mounts.mounted_below(tmp_path)


def test_umount_reports_unsent_updates_by_any_path(small: Cluster, tmp_path: Path) -> None:
    contents = tmp_path / "store"  # A file in the folder has this name too.
    holder = WriteBackMount(small, "client-1", "writeback", lingers=True, contents=contents)
    try:
        folder = holder.delegated()
        (tmp_path / "a").mkdir()
        for name in ("first", "a/last"):
            bind(holder.path, tmp_path / name)
        assert invoke("umount", holder.path).exit_code == 0
        (tmp_path / "first" / folder.relative_to(holder.path) / "unsent").mkdir()
        (tmp_path / "a").rename(tmp_path / "b")
        with stopped(processes.replica_pid(small, 0)):
            for name in ("first", "b/last"):
                assert invoke("umount", tmp_path / name, "--wait", 0).exit_code == 1
            assert not mounts.mounted_below(tmp_path)
        holder.process.wait(TIMEOUT_S)
    finally:
        holder.kill()


def test_umount_of_a_killed_mount_syncs_its_journal_beside_a_bind_mount(small: Cluster, tmp_path: Path) -> None:
    holder = WriteBackMount(small, "client-3", "writeback", lingers=True, contents=tmp_path / "contents")
    try:
        (holder.delegated() / "unsent").mkdir()
        bind(holder.path, tmp_path / "bind")
        holder.kill(detach=False)
        assert invoke("umount", holder.path, "--wait", 0).exit_code == 1
        journal = JournalFile(holder.contents)
        assert journal.backlog().entries
        assert journal.is_sealed()
    finally:
        holder.kill()


def test_umount_reports_a_folder_that_has_moved_to_another_disk(small: Cluster, tmp_path: Path) -> None:
    m, _ = mount_and_move(small, tmp_path, "writeback")
    shutil.copytree(tmp_path / "b/contents", tmp_path / "moved")
    shutil.rmtree(tmp_path / "b/contents")
    assert invoke("umount", m).exit_code == 1  # Nothing tells whether its journal is empty.
    assert not mounts.mounted_below(tmp_path)


def test_a_killed_mount_is_found_after_a_move(small: Cluster, tmp_path: Path) -> None:
    # Earlier tests leave records of killed mounts.  A parallel test's unlabelled mount may reuse their device.
    for leftover in small.run_directory.glob("mount-*.json"):
        leftover.unlink()
    m, pid = mount_and_move(small, tmp_path, "writeback")
    eventually(lambda: json.loads((small.run_directory / f"mount-{pid}.json").read_text())["device"])
    kill(pid)
    m.parent.rename(tmp_path / "c")
    assert [one.mountpoint for one in mounts.running_and_abandoned(small)[1]] == [str(tmp_path / "c/m")]
    assert invoke("umount", tmp_path / "c/m").exit_code == 1  # Nothing tells where its journal is now.
    assert mounts.running_and_abandoned(small) == ([], [])


def test_umount_needs_neither_the_mount_nor_an_earlier_one_of_its_device(small: Cluster, tmp_path: Path) -> None:
    m, first = mount_and_move(small, tmp_path, "nodeleg")
    (m / "x/m").mkdir(parents=True)
    done("mount", small.directory, m / "x/m", "--client", "client-2")
    (inner,) = mounts.daemons_of(m / "x/m")
    with stopped(first):
        assert invoke("umount", "-z", m, "--wait", 0).exit_code == 1
        assert not mounts.mounted_below(tmp_path)
        assert not processes.wait_gone([inner], TIMEOUT_S)
        with mounted(small.directory, m, "--client", "client-2"):  # The kernel gives out the lowest free number.
            assert mounts.daemons_of(m) not in ([], [first])
    assert not processes.wait_gone([first], TIMEOUT_S)


def test_inspect_does_not_guess_where_a_name_and_two_dots_lead(tmp_path):
    error = invoke("inspect", tmp_path / "m/link/../f").exception
    assert isinstance(error, LocalError)
    assert '".."' in str(error)
