"""The latencies of the NFS procedures."""

import pytest

from qunfs.bench.jobs.nfs import PROCEDURES
from tests.bench.commands.commands import place, result

__all__ = ["place"]


@pytest.mark.long
def test_each_procedure_is_measured(place):
    made = result("nfs", "--faults", 0, "--count", 10, "--attempts", 1, "--in", place)
    parts = {part["operation"]: part for part in made["parts"]}
    assert [*parts] == [*PROCEDURES]
    assert all(part["operations"] == 10 and part["latency_us"]["p50"] > 0 for part in parts.values())
    assert (parts["rename"]["type"], parts["rename"]["objects"]) == ("update", "2 attr. & 2 dir.")
    assert (made["count"], made["operations"]) == (10, 10 * len(parts))
