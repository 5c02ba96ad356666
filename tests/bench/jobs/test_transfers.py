"""The job that measures transactions of a user-defined type."""

import pytest

from qunfs.bench.jobs.transfers import Transfers
from qunfs.bench.rows import Cell, Fault
from tests.bench.fakes import measured

pytestmark = pytest.mark.long


def test_transfers_are_measured_on_healthy_and_lying_servers(tmp_path):
    cells = [Cell(b=1, t=1, durability="async", fault=fault) for fault in (Fault.HEALTHY, Fault.LYING)]
    rows = measured([Transfers(2, seconds=0.5, warm_up=0.02)], cells, tmp_path).rows
    assert [row.figures.ops_per_s > 0 for row in rows] == [True, True]
