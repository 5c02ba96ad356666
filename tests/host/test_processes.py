import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from qunfs import cluster
from qunfs.base.own_code import arguments_of
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from tests.support import disks
from tests.support.killing import kill_replica
from tests.support.programs import eventually

pytestmark = pytest.mark.full


def test_started_replicas_listen_and_are_found_until_they_are_stopped(
    made: Cluster, running: Callable[..., None]
) -> None:
    running(0, 3)
    pids = {server: processes.replica_pid(made, server) for server in range(made.n)}
    assert {server for server, pid in pids.items() if pid is not None} == {0, 3}
    assert pids[0] is not None
    socket.create_connection(("127.0.0.1", made.servers[0].port)).close()
    assert int((made.run_directory / "server-0.pid").read_text()) == pids[0]
    assert os.getsid(pids[0]) == pids[0]  # a session of its own: Ctrl-C does not reach it
    assert processes.stop(made, range(made.n)) == {0: False, 3: False}
    assert all(processes.replica_pid(made, server) is None for server in range(made.n))
    assert not any(path.read_text().strip() for path in made.run_directory.glob("server-*.pid"))


def test_the_command_line_shows_directory_and_number(made: Cluster, running: Callable[..., None]) -> None:
    running(2)
    pid = processes.replica_pid(made, 2)
    assert pid is not None
    words = arguments_of(pid)
    assert words[words.index("--server") + 1] == "2"
    assert str(made.directory) in words


def test_a_killed_replica_is_gone_and_its_stale_file_names_nobody(made: Cluster, running: Callable[..., None]) -> None:
    running(1)
    kill_replica(made, 1)
    assert processes.replica_pid(made, 1) is None
    assert (made.run_directory / "server-1.pid").exists()
    with pytest.raises(LocalError, match="does not run"):
        kill_replica(made, 1)


def test_a_replica_is_found_without_its_pid_file(made: Cluster, running: Callable[..., None]) -> None:
    running(1)
    (made.run_directory / "server-1.pid").unlink()
    assert processes.stop(made, [1]) == {1: False}


@pytest.mark.parametrize("how", ["-a", "-al"])
def test_nothing_runs_in_a_copy(made: Cluster, running: Callable[..., None], tmp_path: Path, how: str) -> None:
    running(1)
    subprocess.run(["cp", how, made.directory, tmp_path / "copy"], check=True)
    assert processes.stop(cluster.load(tmp_path / "copy"), [1]) == {}
    assert processes.replica_pid(made, 1)


def test_a_replica_is_found_after_a_move_to_another_disk(fake_replica: str, tmp_path: Path) -> None:
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    pid = processes.start(made, 0, ["works"], fake_replica)
    try:
        moved = cluster.load(shutil.copytree(made.directory, tmp_path / "moved"))
        shutil.rmtree(made.directory)
        assert [one.pid for one in processes.without_records(made.directory)] == [pid]
        assert processes.without_records(moved.directory) == []
        assert processes.stop(moved, [0]) == {0: False}
    finally:
        left = processes.wait_gone([pid], 0)
        for pid in left:
            os.kill(pid, 9)
    assert not left


def test_a_process_is_gone_only_when_its_last_thread_is() -> None:
    """Until then it holds its locks, although its first thread is a zombie without memory."""
    code = "import ctypes, os, threading; threading.Thread(target=os.read, args=(0, 1)).start(); "
    with subprocess.Popen(
        [sys.executable, "-c", code + "ctypes.CDLL(None).pthread_exit(0)"], stdin=subprocess.PIPE
    ) as child:
        try:
            eventually(lambda: psutil.Process(child.pid).status() == psutil.STATUS_ZOMBIE)
            assert processes.wait_gone([child.pid], 0) == [child.pid]
        finally:
            child.kill()
        assert processes.wait_gone([child.pid], 60) == []


def test_a_stubborn_replica_gets_sigkill(made: Cluster, running: Callable[..., None]) -> None:
    running(1, kind="stubborn")
    assert processes.stop(made, [1], seconds_max=0.2) == {1: True}
    assert processes.replica_pid(made, 1) is None


def test_another_program_with_the_number_of_a_dead_replica_is_left_alone(made: Cluster) -> None:
    other = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(60)", made.directory, "--server", "4"])
    try:
        (made.run_directory).mkdir(exist_ok=True)
        (made.run_directory / "server-4.pid").write_text(f"{other.pid}\n")
        (made.run_directory / "server-4.json").write_text(f'{{"pid": {other.pid}, "since": 1, "stage": "serving"}}')
        assert processes.replica_pid(made, 4) is None
        assert processes.stop(made, [4]) == {}
        assert other.poll() is None
    finally:
        other.kill()
        other.wait()


@pytest.mark.parametrize("content", ["", "x", "-1", "0", "1", "99999999"])
def test_a_damaged_pid_file_names_nobody(made: Cluster, content: str) -> None:
    made.run_directory.mkdir(exist_ok=True)
    (made.run_directory / "server-5.pid").write_text(content)
    assert processes.replica_pid(made, 5) is None


def test_a_replica_that_dies_at_start_is_named_with_its_last_words(made: Cluster, fake_replica: str) -> None:
    with pytest.raises(LocalError, match=r"^server 2 did not start: the disk is made of cheese \(log: .*/log/server-2"):
        processes.start_and_wait(made, [2], ["dies"], module=fake_replica)
    assert not (made.run_directory / "server-2.pid").exists()


def test_a_replica_that_ends_as_soon_as_it_listens_has_not_started(
    made: Cluster, running: Callable[..., None], fake_replica: str
) -> None:
    def listening(server: int) -> None:
        if server == 2:
            kill_replica(made, server)

    with pytest.raises(LocalError, match=r"^server 2 has stopped again: "):
        processes.start_and_wait(made, [2, 3], ["works"], module=fake_replica, on_listening=listening)
    running()


def test_a_start_does_not_time_out_while_the_replica_converts_its_data(
    made: Cluster, running: Callable[..., None], fake_replica: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    reports: list[str] = []

    def take_an_hour(report: str) -> None:
        reports.append(report)
        processes.signal_daemon(processes.replica(made, 2), signal.SIGUSR1)

    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + 3600 * len(reports), sleep=time.sleep)
    monkeypatch.setattr(processes, "time", clock)
    processes.start_and_wait(made, [2], ["converts"], module=fake_replica, on_progress=take_an_hour)
    assert reports == ["half done"]
    running()


def test_last_words_of_an_earlier_start_are_not_repeated(made: Cluster, fake_replica: str, tmp_path: Path) -> None:
    processes.log_directory(made).mkdir(exist_ok=True)
    processes.server_log(made, 3).write_text("old words\n")
    (tmp_path / "fake_replica.py").write_text("raise SystemExit(1)")
    with pytest.raises(LocalError, match="it left no message"):
        processes.start_and_wait(made, [3], module=fake_replica)


def test_a_second_process_for_the_same_replica_is_refused(made: Cluster, running: Callable[..., None]) -> None:
    running(0)
    with pytest.raises(LocalError, match="server 0 runs already as process"), processes.registered(made, 0):
        pytest.fail("registered twice")
    assert processes.replica_pid(made, 0) is not None


def test_a_replica_that_another_has_started_meanwhile_is_left_alone_and_still_found(
    made: Cluster, running: Callable[..., None]
) -> None:
    running(0)
    first = processes.replica_pid(made, 0)
    running(0)  # whoever calls this has looked before the first was there
    assert first is not None
    assert processes.replica_pid(made, 0) == first


def test_another_kind_of_replica_is_refused_and_the_running_one_still_found(
    made: Cluster, running: Callable[..., None]
) -> None:
    running(0)
    first = processes.replica_pid(made, 0)
    with pytest.raises(LocalError, match=f"server 0 did not start: .*runs already as process {first}"):
        running(0, kind="stubborn")
    assert first is not None
    assert processes.replica_pid(made, 0) == first


def test_two_that_start_a_replica_at_once_find_the_same_one(
    made: Cluster, running: Callable[..., None], fake_replica: str
) -> None:
    starts = [
        threading.Thread(
            target=processes.start_and_wait, args=(made, [2, 4], ["works"]), kwargs={"module": fake_replica}
        )
        for _ in range(3)
    ]
    for start in starts:
        start.start()
    for start in starts:
        start.join()
    for server in (2, 4):
        assert processes.replica(made, server).state.is_listening
    running()


@pytest.mark.parametrize("what", ["log", "run"])
def test_what_cannot_be_written_is_said_in_one_line(tmp_path: Path, what: str, fake_replica: str) -> None:
    broken = cluster.create(tmp_path / "c", b=0)
    (broken.directory / what).write_text("a file where a directory has to be")
    with pytest.raises(LocalError, match=f"cannot write .*/{what}"):
        processes.start_and_wait(broken, [0], ["dies"], module=fake_replica)


def test_canonical_resolves_the_way_but_not_the_last_part(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real")
    (tmp_path / "real" / "m").symlink_to("/nowhere")
    assert processes.canonical(tmp_path / "link" / "x" / ".." / "m") == tmp_path / "real" / "m"


@pytest.mark.full
@pytest.mark.parametrize("kind", ["xfs", "btrfs"])
def test_a_record_and_a_pid_file_are_written_on_a_full_disk(tmp_path, kind, monkeypatch):
    disks.format_image(tmp_path / "image", kind)
    with disks.disk(tmp_path / "disk", "loop", tmp_path / "image") as disk:
        full = cluster.create(disk / "c", b=0, clients=1)
        with processes.registered(full, 0):
            pass
        disks.fill_for_good(disk)
        for pid in (4_194_302, 7):
            with monkeypatch.context() as patch:
                patch.setattr(os, "getpid", lambda pid=pid: pid)
                with processes.registered(full, 0):
                    assert int((full.run_directory / "server-0.pid").read_text()) == pid
                    assert processes.replica(full, 0).record.pid == pid
            assert not (full.run_directory / "server-0.pid").read_text().strip()


def test_a_process_is_read_as_it_was_started_and_without_its_stat(monkeypatch):
    """Reading stat blocks while the process's exec waits for a hung mount."""
    words = [sys.executable, "-c", "print(flush=True); input()", "a\rb"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(words, **pipes) as child:
        child.stdout.readline()
        monkeypatch.setattr("psutil.Process", None)  # Its constructor reads stat.
        found = arguments_of(child.pid)
        child.communicate(b"\n")
    assert found == words
