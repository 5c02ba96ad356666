from contextlib import ExitStack

import msgpack
import pytest

from qunfs.bench.workloads.counters.counter_client import increment_of
from qunfs.bench.workloads.micro.in_process import InProcessClient, measure
from qunfs.objects.ids import FIRST_COUNTER


@pytest.mark.quick
@pytest.mark.parametrize("b", [0, 1])
def test_an_update_is_timed_at_a_replica_and_at_the_client(b, tmp_path):
    with ExitStack() as stack:
        core = InProcessClient(tmp_path, b, stack)
        first = msgpack.unpackb(core.update(increment := increment_of(FIRST_COUNTER)))
        assert min(measure(core, increment, 5)) > 0
        assert msgpack.unpackb(core.update(increment)) == first + 6
