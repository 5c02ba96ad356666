"""What a real mount reports about the kernel's requests."""

import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs.cli.trace_view import _connect, run
from qunfs.cluster import Cluster
from qunfs.host import mount_daemons, mounts
from qunfs.host.mount_daemons import Daemon, Label
from qunfs.host.mount_table import place_of
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import mounted, running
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


def test_a_snapshot_mount_is_not_taken_for_a_dead_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    daemon = Daemon(os.getpid(), Label(is_snapshot=True), True, None, ())
    monkeypatch.setattr(mount_daemons, "serving", lambda _: daemon)
    with pytest.raises(LocalError, match="cannot be traced"):
        _connect(place_of(tmp_path).mount, 0)
