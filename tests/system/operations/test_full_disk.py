"""Replicas and contents on one disk, which contents fill: everybody can make room, also after a restart."""

import errno
import itertools
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.admin.health.codes import Code
from qunfs.admin.health.problems import problems
from qunfs.cluster import Cluster
from qunfs.host import mounts
from tests.support import disks
from tests.support.commands import here
from tests.support.health_views import view_of
from tests.support.killing import kill_replica
from tests.support.programs import done

pytestmark = pytest.mark.long


TIMEOUT_S = 60.0


def in_time(does: Callable[[], object]) -> None:
    """Do what fails for lack of room until it does not."""
    end = time.monotonic() + TIMEOUT_S
    while True:
        try:
            does()
            return
        except OSError:
            if time.monotonic() > end:
                raise
            time.sleep(0.05)


@pytest.fixture
def disk(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Path]:
    with disks.disk(tmp_path / "disk", getattr(request, "param", "size=200m")) as disk:
        yield disk
        subprocess.run(["mount", "-o", "remount,size=400m,nr_inodes=10000", disk], check=True)
        for words in (("umount", disk / "m"), ("down", disk / "c")):
            with suppress(AssertionError):
                done(*words)


def until_full(does: Callable[[int], object]) -> int:
    """Do something with one number after the other until there is no space; the number that it failed with."""
    for number in itertools.count():
        try:
            does(number)
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            return number
    raise AssertionError


def fill(path: Path) -> None:
    with path.open("ab", buffering=0) as file:
        for size in (1 << 20, 4096):
            until_full(lambda _, size=size: file.write(bytes(size)))


def test_status_says_what_full_disks_mean(made: Cluster) -> None:
    rows = {server: {"room": "enough"} for server in range(6)}

    def reported() -> list[tuple[Code, str, str]]:
        return [(one.code, one.summary, one.remedy) for one in problems(view_of(made, rows))]

    def full(server: int) -> tuple[Code, str, str]:
        return Code.DISK_FULL, f"replica {server}: disk full", "free space on its disk"

    assert reported() == []
    rows[2]["room"] = "short"
    assert reported() == [full(2)]
    rows[4]["room"] = "low"
    assert reported() == [
        (
            Code.NO_SPACE,
            "nothing can be created: too few replicas have free space",
            "nothing can be created until there is free space; removing still works",
        ),
        full(2),
        full(4),
    ]


@pytest.mark.parametrize("durability", ["sync", "async"])
def test_everybody_can_make_room(disk: Path, durability: str) -> None:
    m = disk / "m"
    m.mkdir()
    done("init", disk / "c", "-b", "1")
    done("up", disk / "c", "--durability", durability)
    done("mount", disk / "c", m)
    (m / "kept").write_bytes(b"kept")
    fill(m / "big")

    def make(number: int) -> None:
        (m / f"{number}").mkdir()
        os.setxattr(m / f"{number}", "user.large", os.urandom(30_000))

    made = until_full(make)
    assert made > 10
    rooms = [replica["room"] for replica in json.loads(done("status", disk / "c", "--json"))["replicas"]]
    assert sum(free_space != "enough" for free_space in rooms) > 1
    assert "nothing can be created until there is free space" in done("status", disk / "c")
    code, verdict = here("status", disk / "c", "--check", "--timeout", TIMEOUT_S)
    assert (code, verdict.count(": disk full") > 1) == (2, True), verdict
    for made_one in m.glob("[0-9]*"):
        made_one.rmdir()
    (m / "kept").chmod(0o600)
    done("umount", m)
    done("down", disk / "c")
    done("up", disk / "c", "--durability", durability)
    done("mount", disk / "c", m)
    assert (m / "kept").read_bytes() == b"kept"
    os.truncate(m / "big", 1000)
    (m / "big").unlink()
    in_time(lambda: (m / "new").mkdir())
    (m / "new" / "file").write_bytes(bytes(1 << 20))


@pytest.mark.parametrize("disk", ["size=200m", "size=200m,nr_inodes=300"], ids=["blocks", "inodes"], indirect=True)
def test_everything_starts_again_after_a_crash_on_a_full_disk(disk: Path) -> None:
    m = disk / "m"
    m.mkdir()
    done("init", disk / "c", "-b", "1")
    done("up", disk / "c")
    done("mount", disk / "c", m)
    (m / "big").write_bytes(bytes(1 << 20))
    made = cluster.load(disk / "c")
    for record in mounts.records(made):
        os.kill(record.pid, signal.SIGKILL)
    for server in range(made.n):
        kill_replica(made, server)
    subprocess.run(["umount", "-l", m], check=True)
    until_full(lambda number: (disk / f"other {number}").write_bytes(bytes(1 << 20)))
    fill(disk / "other 0")
    done("up", disk / "c")
    done("mount", disk / "c", m)
    (m / "big").unlink()
    in_time(lambda: (m / "new").mkdir())
