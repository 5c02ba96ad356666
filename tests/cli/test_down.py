"""``qunfs down`` succeeds only if nothing runs afterwards, and asks before it loses data."""

import os
import shutil
import subprocess

import pytest

import qunfs
from qunfs import cluster
from qunfs.bench.system import QUNFS
from qunfs.cli.confirmation import NotConfirmed
from qunfs.host import deaths, processes
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import ASYNC
from tests.support.commands import here, run_here
from tests.support.programs import eventually, said

pytestmark = pytest.mark.full


@pytest.fixture
def made(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    processes.start_and_wait(made, [0], ASYNC)
    pid = processes.replica_pid(made, 0)
    yield made
    for left in processes.wait_gone([pid], 0):
        os.kill(left, 9)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_container_can_neither_stop_the_server_nor_hide_it(made):
    pid = processes.replica_pid(made, 0)
    for verb, code in (("down", 1), ("up", 0)):
        command = ["unshare", "--pid", "--fork", "--mount-proc", *QUNFS, verb, made.directory]
        assert subprocess.run(command, check=False, timeout=120).returncode == code
    assert processes.replica_pid(made, 0) == int((made.run_directory / "server-0.pid").read_text()) == pid


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_container_notices_a_server_whose_record_is_gone(made):
    shutil.rmtree(made.run_directory)
    command = ["unshare", "--pid", "--fork", "--mount-proc", *QUNFS, "down", made.directory]
    assert subprocess.run(command, check=False, timeout=120).returncode == 1


def test_the_report_names_each_kind_of_daemon_that_ran(tmp_path):
    made = qunfs.create_cluster(tmp_path / "c", b=0, contents="replicated")
    try:
        qunfs.start_cluster(made, durability="async")
    finally:
        reports = [said("down", made.directory) for _ in range(2)]
    kinds = ("upkeep", "block server", "1 replica")
    assert [[kind for kind in kinds if kind in report] for report in reports] == [[*kinds], []]


def test_a_stop_after_a_move_is_no_death(made):
    run_here("down", moved := move_to_another_disk(made), "--yes")
    assert deaths.death_of(processes.replica(cluster.load(moved), 0)) is None


def test_a_server_that_something_restarts_has_not_stopped(made, monkeypatch):
    stop = processes.stop

    def stop_and_start(*arguments):
        stopped = stop(*arguments)
        processes.start(made, 0, ASYNC)
        return stopped

    monkeypatch.setattr(processes, "stop", stop_and_start)
    try:
        with pytest.raises(LocalError):
            run_here("down", made.directory)
    finally:
        stop(made, [0])


def delete_the_data(made):
    shutil.rmtree(made.data_directory(0))


def delete_the_log(made):
    (made.data_directory(0) / "journal").unlink()
    eventually(lambda: processes.replica(made, 0).record.files_gone)


def delete_everything(made):
    shutil.rmtree(made.directory)


def move_to_another_disk(made):
    subprocess.run(["cp", "-a", made.directory, moved := made.directory.with_name("moved")], check=True)
    shutil.rmtree(made.directory)
    return moved


def put_a_copy_in_its_place(made):
    aside = made.data_directory(0).rename(made.directory / "aside")
    shutil.copytree(aside, made.data_directory(0))
    eventually(lambda: processes.replica(made, 0).record.files_gone)


def test_a_server_whose_record_is_gone_is_stopped_without_a_question(made):
    pid = processes.replica_pid(made, 0)
    shutil.rmtree(made.run_directory)
    run_here("down", made.directory)
    assert processes.wait_gone([pid], 0) == []


@pytest.mark.parametrize(
    "mistake", [delete_the_data, delete_the_log, delete_everything, move_to_another_disk, put_a_copy_in_its_place]
)
def test_a_server_whose_files_are_gone_is_stopped_only_with_consent(made, mistake):
    pid = processes.replica_pid(made, 0)
    directory = mistake(made) or made.directory
    with pytest.raises(NotConfirmed):
        here("down", directory)
    with pytest.raises(LocalError):
        qunfs.stop_cluster(made)
    assert processes.wait_gone([pid], 0) == [pid]
    run_here("down", directory, "--yes")
    assert processes.wait_gone([pid], 0) == []
