from contextlib import ExitStack

import pytest

from qunfs.bench.workloads.counters.counter_client import increment_of
from qunfs.bench.workloads.micro.in_process import InProcessClient, measure
from qunfs.objects.ids import FIRST_COUNTER

pytestmark = pytest.mark.full


@pytest.mark.parametrize("b", [0, 1])
async def test_an_update_is_timed_at_a_replica_and_at_the_client(b, tmp_path):
    answers = []
    with ExitStack() as stack:
        core = InProcessClient(tmp_path, b, stack)
        at_replica, at_client = await measure(
            core, lambda _: core.update(increment_of(FIRST_COUNTER)), 5, answers.append
        )
    assert len(set(answers)) == len(answers) >= 5
    assert min(at_replica, at_client) > 0
