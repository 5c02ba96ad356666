"""Running servers repair a row that goes bad under them."""

import pytest

from qunfs import cluster
from qunfs.host import processes
from qunfs.protocol.store.layout import STATE, key_of
from tests.support.clusters import up
from tests.support.commands import here, run_here, told
from tests.support.flipped_bits import flip, stored_rows
from tests.support.programs import eventually

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("patient_clients")]


@pytest.mark.parametrize("t", [0, 1])
def test_a_bit_that_flips_under_an_idle_server_is_repaired(tmp_path, t):
    """With t = 0 there is no peer to ask, so the checksum corrects it."""
    run_here("init", tmp_path / "c", "-b", 0, "-t", t, "--times", "bury_after=1s")
    made = cluster.load(tmp_path / "c")
    with up(made.directory):
        pass
    row = next(row for row in stored_rows(made.data_directory(0)) if row[0].startswith(key_of(STATE, 1)))
    with up(made.directory):
        pid = processes.replica_pid(made, 0)
        flip(made.data_directory(0), row, 8 * len(row[0]) - 1)
        eventually(lambda: "1 bad row" in (made.directory / "log/server-0.log").read_text())
        eventually(lambda: here("status", made.directory, "--check")[0] == 0)
        assert told("status", made.directory)["replicas"][0].get("damage_repairs", 0) == t
        assert processes.replica_pid(made, 0) == pid
        run_here("fsck", made.directory)
    assert row in stored_rows(made.data_directory(0))
    with up(made.directory):
        replicas = told("status", made.directory)["replicas"]
        assert [one["repairs_since_empty"] for one in replicas] == [1] + [0] * (made.n - 1)
