"""Real servers with late, swapped, old and deleted disks.  Four servers, of which one may fail."""

import shutil
import subprocess

import pytest

from qunfs import cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from tests.support import disks
from tests.support.clusters import ASYNC, running, started
from tests.support.commands import reported
from tests.support.files_as_found import files_in
from tests.support.programs import done, eventually, qunfs

pytestmark = pytest.mark.full


def await_problems(made, *expected):
    """Wait until the problems that ``status`` reports of single servers are these, apart from starting ones."""

    def found():
        problems = reported("status", made.directory)[1]["problem_details"]
        ignored = ("REPLICA_STARTING", "LINK_BROKEN") if expected else ()
        return {
            (one["code"], one["server"]) for one in problems if one["server"] is not None and one["code"] not in ignored
        }

    eventually(found, set(expected).__eq__)


def start(made, *servers):
    processes.start_and_wait(made, servers, ASYNC)  # This runs "qunfs serve", as systemd does.


def test_late_and_swapped_disks_are_awaited_and_left_untouched(tmp_path):
    with running(tmp_path / "c", b=0, t=1) as made:
        await_problems(made)
        processes.stop(made, range(4))
        data = made.data_directory
        right = {server: data(server).rename(tmp_path / str(server)) for server in (2, 3)}
        start(made, 0, 1, 2, 3)
        await_problems(made, ("DATA_MISSING", 2), ("DATA_MISSING", 3))

        for server in (2, 3):  # A waiting server stops when its disk changes.
            shutil.rmtree(data(server))
            right[5 - server].rename(data(server))
        eventually(lambda: not any(processes.replica_pid(made, server) for server in (2, 3)))
        for server in (2, 3):
            before = files_in(data(server))
            with pytest.raises(LocalError, match=f"data of server {5 - server}"):
                start(made, server)
            assert files_in(data(server)) == before

        data(2).rename(tmp_path / "swap"), data(3).rename(data(2)), (tmp_path / "swap").rename(data(3))
        start(made, 2, 3)
        await_problems(made)
        assert not list(made.directory.glob("servers/*/data/old*"))

        shutil.rmtree(data(1))
        (data(2) / "journal").unlink()
        await_problems(made, ("DATA_DELETED", 1), ("DATA_DELETED", 2))
        assert qunfs("rebuild", made.directory, "--server", 1).returncode == 1
        keys = (made.directory / "clients").rename(tmp_path / "keys")
        assert qunfs("rebuild", made.directory, "--server", 1).returncode == 1
        assert qunfs("rebuild", made.directory, "--server", 0).returncode == 0
        keys.rename(made.directory / "clients")
        done("rebuild", made.directory, "--server", 1, "--from-nothing")
        await_problems(made, ("DATA_DELETED", 2))
        done("rebuild", made.directory, "--server", 2, "--from-nothing")
        await_problems(made)


def test_a_server_on_an_old_image_reports_lost_blocks_until_it_is_rebuilt(tmp_path):
    with running(tmp_path / "c", b=0, t=1, contents="replicated") as made:
        await_problems(made)
        processes.stop(made, [3])
        subprocess.run(["cp", "-a", made.server_directory(3), tmp_path / "image"], check=True)
        start(made, 3)
        await_problems(made)
        processes.stop(made, [3])
        shutil.rmtree(made.server_directory(3))
        (tmp_path / "image").rename(made.server_directory(3))
        start(made, 3)
        await_problems(made, ("BLOCKS_LOST", 3))
        done("rebuild", made.directory, "--server", 3)
        await_problems(made)


def test_a_cluster_whose_disks_are_all_unmounted_serves_no_empty_file_system(tmp_path):
    made = cluster.create(tmp_path / "c", b=0)
    with disks.disk(made.data_directory(0), "size=4096m"), started(made, [0]):
        await_problems(made)
    with pytest.raises(LocalError, match=r"data\.mounted"), started(made, [0]):
        pass
    with started(made, [0], [*ASYNC, "--accept-loss"]):
        await_problems(made)
