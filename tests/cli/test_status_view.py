"""The text of ``qunfs status`` for made-up views: the verdict, then only causes, each with a command."""

import contextlib
import os
import re
import subprocess

import pytest

from qunfs import cluster
from qunfs.admin.health.codes import Code
from qunfs.admin.health.view import ProbeResult, PublishedRecords
from qunfs.cli import status_view
from qunfs.cluster import resizing
from qunfs.host.mounts import MountRecord
from qunfs.protocol.model.quorum import threshold
from tests.support.commands import here
from tests.support.health_views import CASES, view_of
from tests.support.programs import stopped

SIZES = {"bytes_used": 10**6, "bytes_free": 10**11, "bytes_total": 10**12}
ALL = range(6)
SILENT = (("replica", "refused"), ("block server", "time-out"))


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    directory = cluster.create(tmp_path_factory.mktemp("view") / "my c", clients=1, contents="replicated").directory
    assert here("client", "add", directory, "ann")[0] == 0  # Now a replica can have an older version.
    return cluster.load(directory)


@pytest.fixture
def show(made, monkeypatch):
    monkeypatch.setattr(status_view, "_RESIZE_PAUSE_S", 0.0)

    def lines_of(*options, down=(), rows=None, **fields):
        if down:
            fields |= {"replicas": dict.fromkeys(down), "blocks": {server: {"is_up": False} for server in down}}
        view = view_of(made, **fields)
        view.status.why = dict.fromkeys(down, "Connection refused")
        view.rows = [row | (rows or {}).get(row["server"], {}) for row in view.status.rows()]
        monkeypatch.setattr(status_view, "collect", lambda *_, **__: view)
        with contextlib.chdir(made.directory.parent):
            return here("status", "my c", *options)[1].splitlines()

    return lines_of


def codes(lines):
    return re.findall(r"^([A-Z_]+): ", "\n".join(lines), re.MULTILINE)


def commands(lines):
    return re.findall(r"(?:^  |: )((?:qunfs|kill|du) .*)", "\n".join(lines), re.MULTILINE)


@pytest.mark.parametrize("mounts", [0, 4, 40])
def test_a_healthy_cluster_fits_a_terminal_with_one_row_for_each_server(show, mounts):
    records = [
        MountRecord(pid, f"nfs://a/{pid}", "ann", "", "", 0, file_version=9, nfs_clients=[]) for pid in range(mounts)
    ]
    lines = show(replicas=dict.fromkeys(ALL, SIZES), mounts=records)
    assert (codes(lines[:1]), codes(lines[1:]), commands(lines)) == (["HEALTHY"], [], [])
    assert len(lines) < 24
    assert max(map(len, lines)) <= 80
    assert [line.split()[0] for line in lines if "127.0.0.1:" in line] == list(map(str, ALL))


def test_a_short_pause_for_a_resize_is_no_outage(made, monkeypatch, tmp_path):
    resized = resizing.begin(cluster.create(tmp_path / "c", contents="replicated").directory, threshold(0, 0), None)
    views = [view_of(made), view_of(resized, **CASES["RESIZE_PAUSED"])]
    monkeypatch.setattr(status_view, "collect", lambda *_, **__: views.pop())
    assert here("status", made.directory, "--check")[0] == 0


def test_the_file_is_read_again_after_the_pause(made, monkeypatch, tmp_path):
    def collect(loaded, *_, **__):
        if loaded.resize is not None:
            return view_of(made)
        return view_of(resizing.begin(loaded.directory, threshold(0, 0), None), **CASES["RESIZE_PAUSED"])

    monkeypatch.setattr(status_view, "collect", collect)
    assert here("status", cluster.create(tmp_path / "c", contents="replicated").directory, "--check")[0] == 0


def test_a_stopped_cluster_is_one_line(show):
    lines = show(down=ALL, records=PublishedRecords())
    assert (len(lines), codes(lines), commands(lines)) == (1, ["DOWN"], ["qunfs up 'my c'"])
    assert {"UNAVAILABLE", "BLOCK_SERVER_DOWN"} < set(codes(show("--verbose", down=ALL)))


@pytest.mark.parametrize(("blocks", "servers"), [({}, ["1"]), ({3: {"losses": 1}}, [])])
def test_deleted_files_get_only_a_rebuild_that_is_allowed(show, blocks, servers):
    lines = show(replicas={server: {"files_deleted": True} for server in (1, 3)}, blocks=blocks)
    assert re.findall(r"--server (\d)", " ".join(commands(lines))) == servers


def test_a_disk_error_is_not_blamed_on_the_network(show):
    reason = "malformed message: the reply to a status query is DISK_FAILED"
    lines = show(blocks={1: {"is_up": False, "reason": reason}})
    assert codes(lines) == ["DEGRADED", "BLOCK_SERVER_DOWN"]
    assert Code.BLOCK_SERVER_FAILING.remedy in " ".join(map(str.strip, lines))


def test_the_check_of_a_stopped_cluster_names_up_and_keeps_its_lines(show):
    lines = show("--check", down=ALL, probe=ProbeResult("a read did not finish in 5 s"))
    assert (lines[0], commands(lines[1:2])) == ("DOWN: a read did not finish in 5 s", ["qunfs up 'my c'"])
    assert lines[2:] == [f"{noun} {server}: {cause}" for noun, cause in SILENT for server in ALL]


@pytest.mark.parametrize(
    ("case", "expected", "command"),
    [
        ({"down": [3]}, "DEGRADED REPLICA_DOWN", "qunfs up 'my c'"),
        ({"down": [1, 2, 3, 4], "records": PublishedRecords()}, "DOWN REPLICA_DOWN", "qunfs up 'my c'"),
        (
            {"down": [3], "rows": {3: {"lacks_data": "empty"}}},
            "DEGRADED REPLICA_DOWN",
            "qunfs rebuild 'my c' --server 3",
        ),
        (CASES["DATA_DELETED"], "DEGRADED DATA_DELETED", r"qunfs dump 'my c' \S+dump && qunfs rebuild .*"),
        (
            {"proofs": [{"server": 0, "proof": True}]},
            "DEGRADED SERVER_LIES",
            "qunfs rebuild 'my c' --server 0 --from-nothing",
        ),
        (CASES["BLOCKS_LOST"], "DEGRADED BLOCKS_LOST", "qunfs contents scrub 'my c' --quick"),
        (CASES["BLOCKS_UNWRITABLE"], "DOWN BLOCK_DISK_FULL", "qunfs contents gc 'my c'"),
        (CASES["CONFIG_FORKED"], "DEGRADED CONFIG_FORKED", "qunfs reload 'my c'"),
        (CASES["DISK_FULL"], "DEGRADED DISK_FULL", "du .*"),
        (
            {"replicas": {0: {"file_version": 1}, 1: {"file_version": 1}}},
            "DEGRADED CONFIG_OUTDATED",
            "qunfs reload 'my c'",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) and value.isupper() else "",
)
def test_a_problem_is_one_cause_and_one_command(show, made, case, expected, command):
    lines = show(**case)
    assert codes(lines) == expected.split()
    (shown,) = commands(lines)
    assert re.fullmatch(command, shown)
    assert not re.search(rf"\b(DIR|FILE)\b|{re.escape(str(made.directory))}", "\n".join(lines))
    assert all(len(line) <= 80 or commands([line]) for line in lines)


def test_a_suspended_server_is_resumed(show):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process, stopped(process.pid):
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        lines = show(replicas={3: None}, rows={3: {"state": "silent", "pid": process.pid}})
    assert commands(lines) == [f"kill -CONT {process.pid}"]


def test_a_killed_mount_is_mounted_again(show, made):
    record = MountRecord(7, "/m", "ann", str(made.contents_directory("ann")), "", 0)
    lines = show(killed_mounts=[(record, "qunfs umount /m")])
    assert commands(lines) == ["qunfs umount /m; qunfs mount 'my c' /m --client ann"]


def test_upkeep_is_missed_only_where_up_has_started_it(show, made):
    running = {0: {"pid": 1}}
    assert not commands(show(rows=running))
    made.run_directory.mkdir(exist_ok=True)
    (pid_file := made.run_directory / "upkeep.pid").write_text("0")
    try:
        assert commands(show(rows=running)) == ["qunfs up 'my c'"]
    finally:
        pid_file.unlink()
