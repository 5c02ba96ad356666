"""A server that is replaced on the machine which still has its data does not go on with that."""

import pytest

from qunfs.admin.health.status_queries import ask
from qunfs.cluster import config_updates
from qunfs.host import processes, reloading
from tests.support.clusters import temporary_replicas
from tests.support.programs import eventually

pytestmark = pytest.mark.full


def test_the_data_is_set_aside_at_a_reload_and_at_a_start() -> None:
    with temporary_replicas(0, "async") as system:
        made = system.cluster
        eventually(lambda: ask(made, None)[0], lambda answer: answer and "stage" not in answer)

        made = config_updates.rotate_server(made.directory, 0, None, anew=True)
        reloading.reload(made, 0)
        eventually((made.server_directory(0) / "data/old1").exists)
        pid = eventually(lambda: ask(made, None)[0])["pid"]
        record = processes.replica(made, 0).record
        assert (record.pid, record.reads, record.version) == (pid, 1, 2), "a slow reload would wait for ever"

        processes.stop(made, [0])
        made = config_updates.rotate_server(made.directory, 0, None, anew=True)
        processes.start_and_wait(made, [0], ["--durability", "async"])
        assert (made.server_directory(0) / "data/old2").exists()
