"""``qunfs compact`` on replicas that run, and what ``status`` shows of their disk space."""

import json
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs.admin.health.status_queries import ask
from qunfs.cluster import Cluster, Times, config_updates
from qunfs.host import processes
from tests.support.clusters import ASYNC, running, status
from tests.support.commands import fits, run_here
from tests.support.disks import disk
from tests.support.programs import done, eventually, qunfs, said

pytestmark = pytest.mark.full


FILES = 300
KEPT = 20
BALLAST = 60_000
"""Bytes of each file's extended attribute."""


def fill_and_thin(place: Path, files: int = FILES) -> None:
    for number in range(files):
        (place / str(number)).write_text(str(number))
        os.setxattr(place / str(number), "user.ballast", os.urandom(BALLAST))
    for number in range(KEPT, files):
        (place / str(number)).unlink()


def is_whole(place: Path) -> bool:
    files = [place / str(number) for number in range(KEPT)]
    return all(one.read_text() == one.name and len(os.getxattr(one, "user.ballast")) == BALLAST for one in files)


def on_disk(made: Cluster, server: int) -> int:
    return sum(path.stat().st_blocks * 512 for path in made.data_directory(server).iterdir())


@pytest.fixture
def mountpoint(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "m").mkdir()
    yield tmp_path / "m"
    qunfs("umount", tmp_path / "m", "-z")


@pytest.mark.long(cases=["1"])
@pytest.mark.parametrize("b", [0, 1])
def test_space_comes_back_while_a_mount_works_on(tmp_path, mountpoint, b):
    with running(tmp_path / "c", b=b, times=Times(bury_after_s=1)) as made:
        run_here("mount", made.directory, mountpoint)
        fill_and_thin(mountpoint)
        time.sleep(1)
        before = [on_disk(made, s) for s in range(made.n)]
        pids = [one["pid"] for one in ask(made, None)]
        is_over = threading.Event()
        written = []

        def work() -> None:
            while not is_over.wait(0.02):
                (mountpoint / f"new {len(written)}").write_text("new")
                written.append(f"new {len(written)}")

        worker = threading.Thread(target=work)
        worker.start()
        try:
            outcome = json.loads(done("compact", made.directory, "--json"))
            assert worker.is_alive()
        finally:
            is_over.set()
            worker.join()
        assert [one["pid"] for one in ask(made, None)] == pids
        assert [(row["left"], row["dead_objects"]) for row in outcome["replicas"]] == [(None, 0)] * made.n
        quorum = sorted(range(made.n), key=before.__getitem__)[-made.quorums.q :]  # the others may have got nothing
        for server in quorum:
            assert outcome["replicas"][server]["bytes_freed"] > FILES * BALLAST / 3
            assert on_disk(made, server) < before[server] - FILES * BALLAST / 3
        assert sum(row["tombstones"] for row in outcome["replicas"]) >= (FILES - KEPT) * made.quorums.q
        assert outcome["bytes_freed"] == sum(row["bytes_freed"] for row in outcome["replicas"])

        run_here("umount", mountpoint)
        processes.stop(made, range(made.n))
        processes.start_and_wait(made, range(made.n), ASYNC)
        done("fsck", made.directory)
        run_here("mount", made.directory, mountpoint)
        assert is_whole(mountpoint)
        assert written
        assert set(written) < {path.name for path in mountpoint.iterdir()}
        run_here("umount", mountpoint)


@pytest.mark.long
def test_what_was_just_removed_waits_until_the_times_are_shortened(tmp_path, mountpoint):
    """And then it is reaped, and the space given back, without anybody asking."""
    with running(tmp_path / "c", b=0) as made:
        run_here("mount", made.directory, mountpoint)
        fill_and_thin(mountpoint, 2 * FILES)
        text = done("compact", made.directory)
        assert f"not yet tombstones: up to {2 * FILES - KEPT} removed objects" in text
        assert "each waits for 1h" in text
        assert fits(text)

        before = ask(made, None)[0]["bytes_on_disk"]
        path = made.directory / "cluster.toml"
        path.write_text(f'version = 2\n{path.read_text()}[times]\nrest_after = "1s"\nbury_after = "1s"\n')
        done("reload", made.directory)
        (told,) = eventually(lambda: ask(made, None), lambda told: told[0]["rewrites"] > 1)
        assert (told["tombstones"], told["dead_objects"]) == (2 * FILES - KEPT, 0)
        assert told["bytes_on_disk"] < before - (2 * FILES - KEPT) * BALLAST * 3 / 4
        assert is_whole(mountpoint)
        run_here("umount", mountpoint)


@pytest.mark.long
def test_a_replica_that_is_down_is_named_and_the_others_do_it(tmp_path):
    with running(tmp_path / "c", b=1) as made:
        processes.stop(made, [3])
        text = said("compact", made.directory, code=4)
        assert "replica 3 does not answer (refused)" in text
        assert [one and one["rewrites"] for one in ask(made, None)] == [1, 1, 1, None, 1, 1]
        shown = done("status", made.directory, "--verbose")
        assert "replica  live objects  removed  tombstones" in shown
        assert fits(shown)
        processes.stop(made, [4])
        assert "4 of 6 servers answer" in said("compact", made.directory, "--wait", 1, code=1)


def test_without_space_for_a_copy_it_says_so_and_the_replica_serves_on(tmp_path):
    with disk(tmp_path / "disk", "size=24m") as small, running(small / "c", b=0) as made:
        assert "no space for a second copy" in said("compact", made.directory, code=4)
        assert "could not give disk space back" in done("status", made.directory, "--verbose")
        assert status(made)["quorum"]
        done("fsck", made.directory)


def test_only_who_may_write_as_root_may_ask(tmp_path):
    with running(tmp_path / "c", b=0) as made:
        config_updates.add_client(made.directory, "reader", rights="ro")
        assert "may only read" in said("compact", made.directory, "--client", "reader", code=1)
