"""Shells on mounts whose quota runs out, while a block server lies."""

import contextlib
import errno
import mmap
import os
import subprocess
import time

import pytest

from qunfs.cluster.config_updates import set_quota
from qunfs.daemons import upkeep_run
from qunfs.maintenance.upkeep.schedule import JobRecord
from tests.support.block_liars import lying
from tests.support.programs import QUNFS, eventually, skip_without_fuse
from tests.support.replicated_cluster import TIMEOUT_S, opened, run, running
from tests.support.syscalls import refused
from tests.support.upkeep_cluster import record_of

pytestmark = pytest.mark.long


MIB = 1 << 20


@pytest.fixture
def machines():
    skip_without_fuse()
    with running(1, amend=lambda made: set_quota(made.directory, made.clients[0].name, 3 * MIB)) as made:
        yield made


def mount_again(machines, name):
    """As the same client."""
    (path := machines.system.directory / name).mkdir()
    more = ("--client", machines.name(0), "--contents", machines.system.scratch / name)
    run(*QUNFS, "mount", machines.cluster.directory, path, *more)
    return path


def saves(where):
    command = ["bash", "-c", "echo new > tmp && mv tmp conf"]
    return not subprocess.run(command, cwd=where, capture_output=True, check=False, timeout=TIMEOUT_S).returncode


def test_a_quota_fails_writes_everywhere_at_once_and_comes_back_by_itself(machines):
    here = machines.mount(0)
    there = mount_again(machines, "there")
    kept = {}
    with lying(machines.cluster, 2, "full"):
        assert saves(there)
        (there / "conf").write_text("precious")
        for size in (MIB // 2, 30_000, 3000):
            with refused(errno.EDQUOT):
                for number in range(99):
                    with opened(here / (name := f"{size}-{number}"), os.O_WRONLY | os.O_CREAT) as fd:
                        os.write(fd, data := os.urandom(size))
                    kept[name] = data
        assert not saves(there)
        assert not saves(mount_again(machines, "fresh"))
        assert (here / "conf").read_text() == "precious"
        assert sum(map(len, kept.values())) > 2 * MIB
        for name, data in kept.items():
            os.truncate(here / name, len(data) - 1000)
            assert (there / name).read_bytes() == data[:-1000]
            (here / name).unlink()
    assert not saves(there)
    record_of(machines.cluster, put=JobRecord(int(time.time()) - 60))
    upkeep_run.run_if_due(machines.cluster, machines.name(1), "gc")
    eventually(lambda: saves(there))
    assert (here / "conf").read_text() == "new\n"


def test_a_file_whose_commit_fails_gets_no_new_name():
    skip_without_fuse()
    with running(0) as machines:
        here = machines.mount(0)
        (here / "conf").write_text("precious")
        with contextlib.ExitStack() as closing:
            fd = closing.enter_context(opened(here / "tmp", os.O_WRONLY | os.O_CREAT))
            with machines.without_block_servers():  # so that no commit comes before the quota
                os.write(fd, os.urandom(12 * MIB))  # more than may be overdrawn
                set_quota(machines.cluster.directory, machines.name(0), MIB)
            with refused(errno.EDQUOT):
                (here / "tmp").rename(here / "conf")
            with refused(errno.EDQUOT):
                closing.close()
        eventually(lambda: (here / "tmp").stat().st_size == 0)
        for where in (here, there := mount_again(machines, "there")):
            for give_name, name in ((os.rename, "conf"), (os.rename, "new"), (os.link, "new")):
                with refused(errno.EDQUOT):
                    give_name(where / "tmp", where / name)
        assert (here / "conf").read_text() == "precious"
        os.truncate(there / "tmp", 0)
        (here / "tmp").rename(here / "conf")


def test_a_file_whose_mapped_pages_are_refused_gets_no_new_name():
    skip_without_fuse()
    with running(0, amend=lambda made: set_quota(made.directory, made.clients[0].name, MIB)) as machines:
        here = machines.mount(0)
        (here / "conf").write_text("precious")
        (here / "tmp").touch()
        os.truncate(here / "tmp", 3 * MIB)
        with contextlib.suppress(OSError), opened(here / "tmp") as fd, mmap.mmap(fd, 0) as pages:
            pages[:] = os.urandom(3 * MIB)
        with refused(errno.EDQUOT):
            (here / "tmp").rename(here / "conf")
        assert (here / "conf").read_text() == "precious"
