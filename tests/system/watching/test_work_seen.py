"""The check, trace, top and the metrics of a mounted cluster with replicated contents."""

import contextlib
import json
import math
import os
import pty
import re
import select
import socket
import subprocess
import termios
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.bench.system import System, mount, temporary_directory
from qunfs.cluster import config_updates, keys
from qunfs.cluster.file import text_of
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import block_pid, require_running
from tests.support.block_liars import lying
from tests.support.clusters import temporary_replicas
from tests.support.commands import ASYNC, TIMEOUT_S, fits, here, restart, restart_with_a_wrong_clock, told
from tests.support.killing import kill_replica
from tests.support.programs import QUNFS, eventually, needs_fuse, stopped
from tests.support.prometheus import MONITORING, PROGRAMS, address_in, get, scraping

pytestmark = [pytest.mark.long, needs_fuse]


@pytest.fixture(scope="module")
def system() -> Iterator[System]:
    with temporary_directory() as top:
        cluster.create(top / "c", b=1, contents="replicated")
        made = config_updates.add_client(top / "c", "guest", squash="root")
        assert here("up", made.directory, *ASYNC, "--metrics", 0)[0] == 0
        running = System(top, made, top / "m", top, "async")
        running.mountpoint.mkdir()
        mount(running, "metrics=0")
        yield running


def page_of(system: System, server: int) -> str:
    return address_in(processes.server_log(system.cluster, server))


def figure(address: str, name: str) -> float:
    (value,) = eventually(lambda: re.findall(rf"^qunfs_{name}{{.*}} (\S+)$", get(address)[1], re.M))
    return float(value)


@contextlib.contextmanager
def busy(system: System) -> Iterator[None]:
    ended = threading.Event()

    def work() -> None:
        while not ended.wait(0.05):
            (system.mountpoint / "busy").write_bytes(os.urandom(20_000))
            (system.mountpoint / "busy").unlink()

    worker = threading.Thread(target=work, daemon=True)
    worker.start()
    try:
        yield
    finally:
        ended.set()
        worker.join(TIMEOUT_S)


def test_checks_write_for_real_and_leave_nothing_that_grows(system: System) -> None:
    directory = system.cluster.directory
    versions = set()
    for client, blocks in [("client-2", 0), ("client-2", 0), ("guest", 1), ("guest", 1)]:
        code, text = here("status", directory, "--check", "--timeout", 60, "--client", client)
        assert (code, text) == (0, "HEALTHY: reads and writes work, with 6 replicas and 6 block servers\n")
        assert figure(page_of(system, 0), "blocks_stored") == blocks
        versions.add(told("inspect", directory, 1023)["established"])
    assert len(versions) == 4
    assert os.listdir(system.mountpoint) == []
    assert here("fsck", directory)[0] == 0


def test_a_block_server_that_keeps_nothing_degrades(system: System) -> None:
    with lying(system.cluster, 1, "none"):
        seen = told("status", system.cluster.directory, "--check", "--timeout", 60)
    require_running(system.cluster, [1])
    assert seen["health"] == "degraded"
    assert seen["problems"] == ["block server 1: did not return the block that it took"]


def test_a_used_up_quota_is_no_verdict_and_full_block_servers_are_down() -> None:
    with temporary_replicas(0, "async", contents="replicated") as one:
        assert here("client", "quota", one.cluster.directory, "client-2", "--size", 0)[0] == 0
        made = cluster.load(one.cluster.directory)
        check = ("status", made.directory, "--check", "--timeout", 60)
        unknown = "UNKNOWN: the quota of client-2 is used up: check with another --client\n"
        eventually(lambda: here(*check, "--client", "client-2"), (3, unknown).__eq__)
        assert here(*check)[0] == 0
        keys.replace(made.directory / "cluster.toml", text_of(replace(made, reserve_bytes=1 << 62)))
        assert "block server 0: disk full" in eventually(lambda: here(*check), lambda done: done[0] == 2)[1]


def test_a_trace_has_the_operations_of_the_command_and_its_exit_code(system: System) -> None:
    script = 'cd "$0"; mkdir a; mv a "b\033"; rmdir b?; until [ -e ../stop ]; do touch ../go; sleep 0.05; done; exit 7'
    command = [*QUNFS, "trace", system.mountpoint, "--", "sh", "-c", script, system.mountpoint]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as tracer:
        try:
            eventually((system.directory / "go").exists)
            (system.mountpoint / "another's").mkdir()
        finally:
            (system.directory / "stop").touch()
        text = tracer.communicate(timeout=TIMEOUT_S)[1]
    updates = re.findall(r'^(\w+) +update (dir\.\w+) +OK +[\d.]+ +(".*)$', text, re.M)
    assert updates == [
        ("mkdir", "dir.mkdir", '"a"'),
        ("mv", "dir.rename", r'"a" "b\x1b"'),
        ("rmdir", "dir.rmdir", r'"b\x1b"'),
    ]
    assert (tracer.returncode, "another's" in text, "of other programs" in text) == (7, False, True)
    assert here("trace", system.mountpoint, "--", system.directory / "no-program")[0] == 127
    with pytest.raises(LocalError, match="not in a mount"):
        here("trace", system.directory, "--", "true")


def test_a_path_in_a_mount_is_inspected(system: System) -> None:
    (system.mountpoint / "seen").touch()
    (system.directory / "link").symlink_to("m")
    assert int(told("inspect", system.directory / "link/seen")["id"], 16) == (system.mountpoint / "seen").stat().st_ino


def test_top_shows_work_and_gives_the_terminal_back(system: System) -> None:
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    shown = bytearray()
    command = [*QUNFS, "top", system.cluster.directory, "-d", "0.3"]

    def screen() -> bytearray:
        while select.select([ours], [], [], 0)[0]:
            shown.extend(os.read(ours, 65536))
        return shown

    with (
        busy(system),
        subprocess.Popen(command, stdin=theirs, stdout=theirs, env=os.environ | {"TERM": "xterm"}) as top,
    ):
        try:
            eventually(screen, re.compile(rb"running +[1-9].*/m +[1-9]", re.S).search)
            os.write(ours, b"q")
            eventually(lambda: screen() and top.poll() is not None)
        finally:
            top.kill()
    assert (top.returncode, termios.tcgetattr(theirs)) == (0, before)
    os.close(ours)
    os.close(theirs)
    _, text = here("top", system.cluster.directory, "-n", 2, "-d", 0.1)
    assert (text.count("replicas answer"), fits(text)) == (2, True)


def test_metrics_are_off_by_default_and_a_port_clash_only_warns(monkeypatch: pytest.MonkeyPatch) -> None:
    with temporary_directory() as top, socket.create_server(("127.0.0.1", 0)) as taken:
        made = cluster.create(top / "c", b=0)
        log = processes.server_log(made, 0)
        monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
        restart(made, 0)
        assert "qunfs.cluster" in log.read_text()
        assert not re.search(r"prometheus|qunfs\.metrics", log.read_text())
        restart(made, 0, "--metrics", str(taken.getsockname()[1]))
        assert "WARNING no metrics: cannot listen" in log.read_text()
        assert here("status", made.directory, "--check", "--timeout", 60)[0] == 0


@pytest.fixture
def nfs_log(system: System) -> Iterator[Path]:
    command = [*QUNFS, "nfs", system.cluster.directory, "--client=client-3", "--listen=127.0.0.1:0", "--metrics=0"]
    path = system.directory / "nfs.log"
    with path.open("w") as log, subprocess.Popen(command, stdout=log, stderr=log) as server:
        yield path
        server.kill()


@pytest.mark.skipif(not (PROGRAMS / "promtool").exists(), reason="needs Prometheus: scripts/setup --for-tests")
def test_dashboard_and_alerts_follow_a_run_with_failures(system: System, nfs_log: Path, tmp_path: Path) -> None:
    """Last in this file: it ruins the cluster."""
    made = system.cluster
    restart_with_a_wrong_clock(made, 5, 100, "--metrics", "0")
    replicas = [page_of(system, server) for server in range(6)]
    clients = [address_in(next(made.directory.glob("log/mount-*.log"))), address_in(nfs_log)]

    def firing() -> set[str]:
        names = {one["metric"]["alertname"].removeprefix("Qunfs") for one in query('ALERTS{alertstate="firing"}')}
        return names - {"BlocksNearlyFull"}  # which depends on this machine

    upkeep = address_in(made.directory / "log/upkeep.log")
    of_own_types = "qunfs_replica_has_type"
    with scraping({"qunfs-replicas": replicas, "qunfs-mounts": clients, "qunfs-upkeep": [upkeep]}, tmp_path) as query:
        subprocess.run([PROGRAMS / "promtool", "check", "rules", MONITORING / "alerts.yml"], check=True)
        for address in (replicas[0], upkeep, *clients):
            subprocess.run([PROGRAMS / "promtool", "check", "metrics"], input=get(address)[1], text=True, check=True)
        assert figure(clients[1], "client_nfs_connections") == 0
        with stopped(block_pid(made, 2)):
            assert figure(replicas[2], "blocks_up") == 0

        def panels() -> dict[str, float]:
            """The highest value in each panel; -1000 in one that is empty."""
            text = (MONITORING / "dashboard.json").read_text().replace("$filesystem", made.identity[:4].hex())
            shown = {}
            for panel in json.loads(text.replace("$__rate_interval", "1m"))["panels"]:
                values = [float(one["value"][1]) for target in panel["targets"] for one in query(target["expr"])]
                shown[panel["title"]] = max(filter(math.isfinite, values), default=-1000)
            return shown

        with busy(system):
            eventually(firing, {"ClockOff"}.__eq__)
            working = ("Updates", "Block requests", "Operations of mounts", "Further faults tolerated")
            eventually(panels, lambda shown: min(shown.values()) >= 0 and all(shown[title] for title in working))
            for name in set(re.findall(r"qunfs_\w+", (MONITORING / "alerts.yml").read_text())) - {of_own_types}:
                assert query(f"last_over_time({name}[10m])"), name
            kill_replica(made, 0)
            eventually(firing, {"ClockOff", "ReplicaDown"}.__eq__)
            with stopped(processes.replica_pid(made, 1)):
                eventually(firing, {"ClockOff", "ReplicaDown", "TooManyFaults", "MountWaiting"}.__eq__)
                eventually(panels, lambda shown: shown["Replicas ready"] == 4 and shown["Mounts waiting"] > 0)
            eventually(firing, {"ClockOff", "ReplicaDown"}.__eq__)
