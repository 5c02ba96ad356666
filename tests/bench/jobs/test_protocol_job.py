"""The fields of the jobs with Python clients, and the cells that suit them."""

import pytest
import typer

from qunfs.bench.commands.job_option import job_of
from qunfs.bench.rows import Cell
from qunfs.protocol.model.errors import LocalError

BAD = {
    "counter": [
        "clients=0",
        "clients=1025",
        "operation=x",
        "seconds=nan",
        "warm_up=inf",
        "processes=-1",
        "counters=-1",
    ],
    "counter-variant": ["variant=x", "clients=0"],
    "contention": ["seconds=0", "operation=x"],
    "registers": ["variant=x", "clients=0"],
    "transfers": ["clients=0", "seconds=0"],
    "sync": ["count=0"],
    "nfs": ["count=0"],
    "nfs-server": ["operation=transaction", "clients=0", "seconds=0"],
    "creates": ["clients=0", "seconds=0"],
    "mounts": ["clients=1 0", "warm_up=-1"],
    "attack": ["attacks=nice", "attackers=0", "attackers=", "clients=0", "seconds=61"],
}


@pytest.mark.parametrize("name", BAD)
def test_bad_fields_are_refused(name):
    job_of(name).check()
    for field in BAD[name]:
        with pytest.raises((typer.BadParameter, LocalError)):
            job_of(f"{name}:{field}").check()


@pytest.mark.parametrize("name", ["counter", "creates:direct=true", "nfs", "postmark-direct", "scale"])
def test_direct_calls_are_not_labelled_with_what_only_mounts_have(name):
    cells = [Cell(b=1), Cell(b=1, also="nocto"), Cell(b=1, delay_ms=1, delay_line=True)]
    assert [*map(job_of(name).suits, cells)] == [True, False, False]
