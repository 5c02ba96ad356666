"""Commands refuse to start a server that could not be rebuilt, also where no client's keys are."""

import shutil

import pytest

import qunfs
from qunfs import cluster
from qunfs.admin.empty_start import rebuilding, require_may_start_empty
from qunfs.admin.health.direct_queries import status_of_others
from qunfs.admin.health.replicas import ClusterStatus, has_data
from qunfs.cli.rebuild import rebuild
from qunfs.cli.up import up
from qunfs.cluster import config_updates
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import eventually

pytestmark = pytest.mark.full


ASYNC = ["--durability", "async"]
REFUSAL = "server 1 cannot start empty now: server 0 is down, starting or rebuilding"


def await_all_ready(made):
    for server in (0, 1):
        eventually(lambda s=server: len(status_of_others(made, s).those(lambda one: one.is_ready)) == made.n - 1)


def test_a_second_server_does_not_start_empty_so_its_disk_can_come_back(tmp_path, monkeypatch):
    monkeypatch.setattr("qunfs.admin.empty_start.STARTUP_SECONDS_MAX", 0.0)
    made = cluster.create(tmp_path / "c", b=0, t=1)
    shutil.rmtree(made.directory / "clients")
    try:
        for server in range(made.n):  # a new cluster, machine by machine, as under systemd
            processes.start_and_wait(made, [server], ASYNC)
        await_all_ready(made)
        processes.stop(made, [0, 1])
        shutil.rmtree(made.data_directory(0))
        unmounted = made.data_directory(1).rename(tmp_path / "unmounted")
        processes.start_and_wait(made, [0], ASYNC)
        eventually(lambda: rebuilding(status_of_others(made, 2)) == [0])

        with pytest.raises(LocalError, match=f"^{REFUSAL}"):
            qunfs.start_cluster(made, durability="async")
        with pytest.raises(LocalError, match=f"^{REFUSAL}"):
            rebuild(made.directory, 1)
        with pytest.raises(LocalError, match=f"^{REFUSAL}"):
            up(made.directory)
        assert not has_data(made, 1)
        with pytest.raises(LocalError, match="server 2 cannot start empty now"):
            rebuild(made.directory, 2, from_nothing=True, force=True, yes=True)
        assert has_data(made, 2)

        processes.start_and_wait(made, [1], ASYNC)  # which runs "qunfs serve"
        eventually(lambda: status_of_others(made, 2).those(lambda one: one.lacks_data) == [0, 1])
        processes.stop(made, [1])
        shutil.rmtree(made.data_directory(1))
        unmounted.rename(made.data_directory(1))
        processes.start_and_wait(made, [1], ASYNC)
        await_all_ready(made)
    finally:
        processes.stop(made, range(made.n))


def test_data_is_not_set_aside_under_a_file_with_which_the_server_would_not_start(tmp_path):
    made = cluster.create(tmp_path / "c")
    made.data_directory(3).mkdir()
    older = (made.directory / cluster.FILE_NAME).read_bytes()
    config_updates.add_client(made.directory, "new")
    (made.directory / cluster.FILE_NAME).write_bytes(older)
    with pytest.raises(LocalError, match="version 1 is older than version 2"):
        rebuild(made.directory, 3, from_nothing=True, force=True, yes=True)
    assert made.data_directory(3).exists()


@pytest.mark.parametrize(
    ("answers", "empty"),
    [([{}, *[None] * 5], [1, 2, 3, 4, 5]), ([{}, {}, {}, {}, {"stage": "learning"}, None], [5])],
    ids=["only one remembers", "beside a rebuilding one"],
)
def test_empty_servers_that_could_not_be_rebuilt_are_refused(tmp_path, monkeypatch, answers, empty):
    made = cluster.create(tmp_path / "c")
    status = ClusterStatus(made, [None if one is None else one | {"lives": [(0, 1)] * 6} for one in answers])
    monkeypatch.setattr("qunfs.admin.empty_start.status_of_others", lambda *_: status)
    with pytest.raises(LocalError):
        require_may_start_empty(made, empty)
