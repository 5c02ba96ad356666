"""What programs written against the first release import is still where they look for it."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.driver import client
from qunfs.net.driver import QuClient, open_client
from qunfs.nfs.service import MetadataService
from qunfs.objects import REGISTRY


def test_the_driver_is_found_in_its_old_place_too() -> None:
    assert open_client is client.open_client
    assert QuClient is client.QuClient


def test_the_rest_of_the_public_interface_is_where_it_was() -> None:
    assert callable(cluster.load)
    assert callable(MetadataService.create)
    assert REGISTRY.find("counter.increment", 1) is not None


def test_every_name_of_the_release_is_found() -> None:
    """But for the result of a rule for joint queries that was wrong."""
    missing = []
    for line in (Path(__file__).parent / "names-4934f9b.txt").read_text().splitlines()[1:]:
        module, *names = line.split()
        found = import_module(module)
        missing += [f"{module}.{name}" for name in names if not hasattr(found, name)]
    assert missing == ["qunfs.protocol.answering.Snapshot"]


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
    ],
)
def test_an_old_name_may_be_the_first_thing_that_a_program_imports(program: str) -> None:
    subprocess.run([sys.executable, "-c", program], check=True)
