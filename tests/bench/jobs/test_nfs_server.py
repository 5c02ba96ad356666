"""Our own NFS clients against ``qunfs nfs``."""

import pytest

from qunfs.bench.jobs.nfs_server import NfsServer
from qunfs.bench.rows import Cell
from tests.bench.commands.commands import place
from tests.bench.fakes import measured
from tests.support.programs import needs_fuse

__all__ = ["place"]


@pytest.mark.long
@needs_fuse
def test_both_operations_are_measured_and_checked(place):
    jobs = [NfsServer(operation, clients=2, seconds=0.1, warm_up=0) for operation in ("create", "getattr")]
    creates, getattrs = measured(jobs, [Cell(b=0, t=0, durability="async")], place).rows
    assert (creates.case.operation, getattrs.case.operation) == ("create", "getattr")
    assert min(creates.figures.operations, getattrs.figures.operations) >= 2
    assert creates.figures.round_trips_per_op > 0
