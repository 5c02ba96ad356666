"""The repair mark, options, mount point and missing blocks that 6f848d41 has recorded.  See ``make_clusters.py``."""

import os

import pytest

from qunfs import cluster
from qunfs.cluster.model import LISTEN
from qunfs.host import disks, processes, serve_options
from tests.compat.released.opening import move_ports, unpack, upgrade
from tests.support.clusters import ASYNC, started
from tests.support.commands import told
from tests.support.health_views import OF_NEW_CLUSTERS
from tests.support.programs import eventually

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("patient_clients")]


@pytest.fixture
def made(tmp_path):
    unpack("6f848d41", tmp_path, "interrupted")
    move_ports(tmp_path / "interrupted", "replicated")
    upgrade(tmp_path / "interrupted")
    return cluster.load(tmp_path / "interrupted")


def test_a_stopped_server_keeps_its_options(made, monkeypatch):
    monkeypatch.setattr(os, "environ", {})
    assert serve_options.adopt(made, 1) == ["--durability", "async"]
    assert os.environ[LISTEN] == "127.0.0.1"


def test_a_server_misses_its_disk_although_there_is_data_underneath(made):
    assert [server for server in range(made.n) if disks.why_missing(made, made.data_directory(server))] == [3]


def test_a_repair_goes_on_and_loaded_contents_are_still_missing(made):
    """Without the mark, server 1 would act as if it had lost its disk, and serve nothing until server 3 is back."""

    def problems():
        details = told("status", made.directory)["problem_details"]
        return {(one["code"], one["server"]) for one in details if one["code"] not in OF_NEW_CLUSTERS}

    lasting = {("CONTENTS_NOT_FETCHED", None), ("DATA_REPAIRED", 1)}
    made.data_directory(3).with_suffix(".mounted").unlink()
    with started(made, range(3)):
        eventually(problems, {*lasting, ("DATA_DAMAGED", 1), ("REPLICA_DOWN", 3), ("BLOCK_SERVER_DOWN", 3)}.__eq__)
        processes.start_and_wait(made, [3], ASYNC)
        eventually(problems, lasting.__eq__)
