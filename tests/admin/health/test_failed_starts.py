"""What ``status`` knows of a replica that has failed to start."""

import os
import subprocess
import sys
from contextlib import closing

import pytest

from qunfs import cluster
from qunfs.admin.health import direct_queries
from qunfs.admin.health.advice import advised
from qunfs.admin.health.codes import Code
from qunfs.admin.health.collect import collect_servers
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.daemons import serve_process
from qunfs.host import deaths, processes
from qunfs.objects.genesis import genesis_rows
from qunfs.protocol.model.errors import NewestLost
from qunfs.server.store import open_store

MISLEADING = "no disk is mounted; use --accept-loss; to rebuild, run: qunfs rebuild\n"


@pytest.fixture
def made(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1)
    genesis = made.genesis
    with closing(
        open_store(made.data_directory(0), genesis_rows(genesis.uid, genesis.gid, genesis.mode, genesis.time_ns))
    ):
        pass
    made.run_directory.mkdir(exist_ok=True)
    processes.server_log(made, 0).parent.mkdir(exist_ok=True)
    return made


def diagnosis(made):
    view = collect_servers(made)
    (remedy,) = [one.remedy for one in advised(view) if one.code is Code.REPLICA_DOWN]
    return list(view.unreadable), list(view.missing_disks), remedy.endswith("--accept-loss")


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "content", "expected"),
    [
        ("data/unclean", "async another-boot", ([0], [], True)),
        ("data/journal", "x", ([0], [], True)),
        ("data/data.mdb", "x" * 9000, ([0], [], False)),
        ("data.mounted", "", ([], [0], False)),
    ],
    ids=["power cut", "log", "damage", "bare mount point"],
)
def test_the_cause_of_a_failed_start_does_not_come_from_the_log(made, name, content, expected):
    (made.server_directory(0) / name).write_text(content)
    command = [sys.executable, "-m", *processes.SERVE.split(), made.directory, "--server", "0"]
    assert subprocess.run(command, check=False, timeout=60).returncode == 1
    for line in ("", MISLEADING):
        processes.server_log(made, 0).write_text(line)
        assert diagnosis(made) == expected


@pytest.mark.full
def test_systemd_is_told_not_to_restart_a_replica_that_cannot_use_its_data(made, tmp_path):
    (made.data_directory(0) / "journal").unlink()
    command = [sys.executable, "-m", *processes.SERVE.split(), made.directory, "--server", "0"]
    environment = os.environ | {"NOTIFY_SOCKET": str(tmp_path / "notify")}
    assert subprocess.run(command, check=False, timeout=60, env=environment).returncode == deaths.GIVEN_UP
    assert diagnosis(made) == ([0], [], True)


def test_only_the_record_says_why_a_replica_has_stopped(made):
    processes.server_log(made, 0).write_text(MISLEADING)
    assert diagnosis(made) == ([], [], False)
    with processes.registered(made, 0):
        serve_process._record_failure(NewestLost("power cut"))
    assert diagnosis(made) == ([0], [], True)


@pytest.mark.parametrize(("uptime_s", "is_ready"), [(0.3, True), (60, False)])
def test_a_replica_that_has_only_just_started_is_asked_again(made, monkeypatch, uptime_s, is_ready):
    answers = iter([{"stage": "asking", "uptime_s": uptime_s}, {"uptime_s": uptime_s}])
    monkeypatch.setattr(direct_queries, "status_as", lambda *_: ClusterStatus(made, [next(answers)]))
    assert collect_servers(made).status.replicas[0].is_ready == is_ready
