"""What a real mount reports about the kernel's requests."""

import json
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs.cli.trace_view import _connect
from qunfs.cluster import Cluster
from qunfs.host import mounts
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
        with _connect(mountpoint, os.getpid()) as mount, mount.makefile() as events:
            subprocess.run(["dd", "if=/dev/zero", f"of={mountpoint}/f", f"bs={size}", "count=20"], check=True)
            mount.shutdown(socket.SHUT_WR)
            times = json.loads(events.readlines()[-1])["times"]
        assert (times["requests"]["write"][0], times["written"], times["writes_back"]) == (20, 20 * size, False)
        assert times["causes"]["replicas"] > 0
        counted = eventually(lambda: mounts.records(made)[0].statistics, lambda seen: seen[mounts.REQUESTS] > 20)
        assert counted[mounts.REQUEST_NS] > 0
