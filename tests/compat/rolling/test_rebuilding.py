"""Servers that are rebuilt during an unfinished upgrade get the registers from servers of either release."""

import pytest

from qunfs import cluster
from qunfs.admin.salvaged_registers import rows_on
from qunfs.host import processes
from tests.compat.rolling.releases import THIS
from tests.support.commands import ASYNC
from tests.support.one_register import read

pytestmark = pytest.mark.long


def test_each_release_copies_the_registers_of_the_other(previous, tmp_path):
    def rebuild(release, server):
        release.said("rebuild", c, "--server", server, "--from-nothing", "--yes", *ASYNC)

    previous.said("init", c := tmp_path / "c", "-b", 0, "-t", 1)
    made = cluster.load(c)
    try:
        previous.said("up", c, *ASYNC)
        read(made, b"kept")
        for server in range(made.n):
            rebuild(THIS, server)
        processes.stop(made, [0])
        rebuild(previous, 0)
        assert (cluster.load(c).protocol, read(made)) == (previous.protocol, b"kept")
    finally:
        THIS.said("down", c)
    for server in range(made.n):
        assert any(record.endswith(b"kept") for page in rows_on(made.data_directory(server)) for _, record in page.rows)
