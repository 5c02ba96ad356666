"""What programs written against the first release import is still where they look for it."""

import pickle
import subprocess
import sys
from importlib import import_module
from unittest.mock import patch

import pytest

from qunfs.bench.system import temporary_directory
from qunfs.driver import client
from qunfs.net.driver import QuClient, open_client


def test_the_driver_is_found_in_its_old_place_too() -> None:
    assert open_client is client.open_client
    assert QuClient is client.QuClient


@pytest.mark.full
@pytest.mark.parametrize(
    "program",
    [
        "from qunfs.protocol.client import Client",
        "from qunfs.protocol.client import update; update.CLOCK_TRIES",
        "from qunfs.protocol import wire; wire.parse_reply_untrusted",
        "from qunfs.protocol.steps import *; Means, Pause",
        "import qunfs.protocol.errors; qunfs.protocol.errors.LocalError",
        "from fuse_client.turns import Turns",
        "import bench.mail",
        "import qunfs.server.service; from qunfs.protocol.model.messages import AskNews",
        "import qunfs.delegation.holder; from qunfs.delegation.conflicts import removed_by",
        "import qunfs.server.service; from qunfs.protocol.replica import Replica",
        "from bench import mail, lies",
        "import server.service, qunfs.server.service as new; assert server.service is new",
        "import qunfs.server.service; import server.store as old; assert old is qunfs.server.store",
        "import qunfs.nfs.service; qunfs.protocol.errors.LocalError",
        "from qunfs.cli.status import *; ask, status",
        "from qunfs.net import driver; assert driver.__file__ and 'open_client' in dir(driver)",
    ],
)
def test_an_old_name_may_be_the_first_thing_that_a_program_imports(program: str) -> None:
    subprocess.run([sys.executable, "-c", program], check=True)


def test_what_is_patched_under_an_old_name_is_patched_where_it_is_used() -> None:
    real = client.no_quorum
    with patch("qunfs.net.driver.no_quorum") as patched:
        assert client.no_quorum is patched
    assert client.no_quorum is real


def test_a_patch_follows_a_name_that_was_also_renamed() -> None:
    servers, old = import_module("qunfs.admin.servers"), "qunfs.admin.upkeep_beside.start"
    real, namesake = servers.start_upkeep, servers.start
    with patch(old, None):
        assert (servers.start_upkeep, servers.start) == (None, namesake)
    with pytest.MonkeyPatch.context() as patching:
        patching.setattr(old, None)
        assert (servers.start_upkeep, servers.start) == (None, namesake)
    assert (servers.start_upkeep, servers.start) == (real, namesake)


def test_undoing_a_monkeypatch_under_an_old_name_restores_the_value() -> None:
    real = client.no_quorum
    with pytest.MonkeyPatch.context() as patching:
        patching.setattr("qunfs.net.driver.no_quorum", None)
        assert client.no_quorum is None
    assert client.no_quorum is real


@pytest.mark.parametrize("name", ["server", "server.store", "fuse_client.errors", "bench.baselines.pbft.runner"])
def test_a_module_that_moved_below_qunfs_is_loaded_once(name: str) -> None:
    assert import_module(name) is import_module(f"qunfs.{name}")
    assert import_module(name).__spec__.name == f"qunfs.{name}"


def test_a_module_that_never_was_is_missing_under_the_name_asked_for() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"'server\.nothing'"):
        import_module("server.nothing")


@pytest.mark.full
@pytest.mark.parametrize("name", ["bench.malevolent", "bench.baselines.pbft", "qunfs.bench.dumping"])
def test_programs_run_by_their_old_names(name: str) -> None:
    assert "usage:" in subprocess.check_output([sys.executable, "-m", name, "--help"], text=True).lower()


def test_pickles_and_patches_find_what_moved_below_qunfs() -> None:
    system = import_module("qunfs.bench.system")
    assert pickle.loads(b"cbench.system\nSystem\n.") is system.System  # noqa: S301
    with patch("bench.system.mount") as patched:
        assert system.mount is patched


PROGRAM = """
import os, random, subprocess, sys, trio
from qunfs import cluster
from qunfs.net.driver import open_client
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.objects import REGISTRY
from qunfs.protocol.operation import Credentials

def qunfs(*words):
    subprocess.run([sys.executable, "-m", "qunfs.cli.main", *words, sys.argv[1]], check=True, capture_output=True)

async def main():
    loaded, user = cluster.load(sys.argv[1]), Credentials(os.getuid(), os.getgid())
    async with open_client(loaded, None, REGISTRY) as core:
        service = MetadataService(core, loaded.n, random.getrandbits)
        for _ in range(2):
            print((await service.mkdir(user, 1, b"d", sattr3(mode=0o755))).status.name)

qunfs("init", "-b", "1")
qunfs("up")
trio.run(main)
qunfs("down")
"""


@pytest.mark.full
def test_a_program_of_the_first_release_runs() -> None:
    with temporary_directory() as directory:
        said = subprocess.check_output([sys.executable, "-c", PROGRAM, directory / "c"], text=True)
    assert said.split() == ["NFS3_OK", "NFS3ERR_EXIST"]


MOVING = """
import runpy
from qunfs import metrics
from qunfs.compat.old_names import MOVED

MOVED |= {"qunfs.then": "qunfs.metrics", "qunfs.then.where": "qunfs.metrics.address"}
MOVED |= {"qunfs.run": "qunfs.bench.workloads.attack.flood"}
MOVED |= {"qunfs.then.page": "qunfs.metrics.endpoint", "qunfs.earlier": "qunfs.then.where"}
import qunfs.metrics.endpoint, qunfs.then.page
from qunfs.then import where
from qunfs.earlier import *

assert parse is where.parse is metrics.address.parse
assert qunfs.then.page.serve is metrics.endpoint.serve and metrics.endpoint.__name__ == "qunfs.metrics.endpoint"
runpy.run_module("qunfs.run", run_name="__main__")
"""


@pytest.mark.full
def test_an_entry_is_enough_to_move_a_package_a_program_or_what_has_moved_before() -> None:
    assert "usage:" in subprocess.check_output([sys.executable, "-c", MOVING, "--help"], text=True)
