"""What a real mount reports about the kernel's requests."""

import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import pytest

from qunfs.cli.trace_view import _connect, _lines, run
from qunfs.cluster import Cluster
from qunfs.host import mount_daemons, mounts, processes
from qunfs.host.mount_daemons import Daemon, Label
from qunfs.host.mount_table import place_of
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import ASYNC, mounted, running
from tests.support.commands import here
from tests.support.programs import eventually, needs_fuse

pytestmark = [pytest.mark.full, needs_fuse]


@pytest.fixture
def made(tmp_path: Path) -> Iterator[Cluster]:
    with running(tmp_path / "c", b=0) as made:
        yield made


@pytest.mark.parametrize("size", [64, 65536])
def test_every_write_is_counted(made: Cluster, tmp_path: Path, size: int) -> None:
    with mounted(made.directory, tmp_path / "m") as mountpoint:
        with _connect(place_of(mountpoint).mount, os.getpid()) as mount, mount.makefile() as events:
            subprocess.run(["dd", "if=/dev/zero", f"of={mountpoint}/f", f"bs={size}", "count=20"], check=True)
            mount.shutdown(socket.SHUT_WR)
            times = json.loads(events.readlines()[-1])["times"]
        assert (times["requests"]["write"][0], times["written"], times["writes_back"]) == (20, 20 * size, False)
        assert times["causes"]["replicas"] > 0
        counted = eventually(lambda: mounts.records(made)[0].statistics, lambda seen: seen[mounts.REQUESTS] > 20)
        assert counted[mounts.REQUEST_NS] > 0


def test_creating_the_output_is_not_traced(made: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    with mounted(made.directory, tmp_path / "m") as mountpoint:
        assert run(place_of(mountpoint).mount, ["true"], mountpoint / "out", everyone=False, only_totals=True) == 0
        assert "dir.create" not in (mountpoint / "out").read_text()


def test_a_lie_shows_in_traces_in_top_and_in_the_proof(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    with running(tmp_path / "c", b=1) as made, mounted(made.directory, tmp_path / "m") as mountpoint:

        def work() -> list[Path]:
            (mountpoint / uuid4().hex).mkdir()
            return list(made.run_directory.glob("proof-*.json"))

        place = place_of(mountpoint).mount
        with _connect(place, 0) as brief, _connect(place, 0, protocol=True) as detailed:
            # The root's quorum leaves out one server, so the liar is taken from those that are asked.
            out = tmp_path / "out"
            assert here("trace", mountpoint, "--protocol", "--json", "-o", out, "--", "mkdir", mountpoint / "a")[0] == 0
            *operations, end = map(json.loads, out.read_text().splitlines())
            (mkdir,) = [one for one in operations if one["method"] == "dir.mkdir" and one["kind"] == "update"]
            assert (mkdir["outvoted"], end["totals"]["outvoted"], end["proofs"]) == ([], 0, [])
            liar = mkdir["rounds"][-1]["asked"][0]
            processes.stop(made, [liar])
            arguments = ["--kind", "wrong-answers", *ASYNC]
            processes.start_and_wait(made, [liar], arguments, module="qunfs.bench.adversary.malevolent")
            (proof,) = eventually(work)
            seen = []
            for tracer in (brief, detailed):
                tracer.shutdown(socket.SHUT_WR)
                with tracer.makefile() as lines:
                    seen.append([json.loads(line) for line in lines][1:])
        for *operations, end in seen:
            assert {server for one in operations for server in one["outvoted"]} == {liar}
            assert end["totals"]["outvoted"] > 0
            assert [one["server"] for one in end["proofs"]] == [liar]
        assert not any("rounds" in one for one in seen[0])
        assert f"(server {liar} outvoted)" in "".join(_lines(seen[0], False, lambda: 10**9))
        wrong = [wrong for one in seen[1][:-1] for report in one["rounds"] for wrong in report["outvoted"]]
        assert any(one["text"] in json.loads(proof.read_text())["text"] for one in wrong)
        monkeypatch.undo()  # Trio uses signal.signal to tell the main thread from others.
        assert f"from replica {liar}" in here("top", made.directory, "-n", 1, "-d", 0.1)[1]


def test_a_snapshot_mount_is_not_taken_for_a_dead_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    daemon = Daemon(os.getpid(), Label(is_snapshot=True), True, None, ())
    monkeypatch.setattr(mount_daemons, "serving", lambda _: daemon)
    with pytest.raises(LocalError, match="cannot be traced"):
        _connect(place_of(tmp_path).mount, 0)
