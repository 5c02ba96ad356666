from collections import Counter
from unittest.mock import Mock

import pytest

from qunfs.bench.harness.replicas import ReplicaMonitor
from qunfs.bench.workloads.counters.counter import Load, checked, counters_of, peak
from qunfs.protocol.model.call import Answer
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.packing import pack


@pytest.mark.parametrize(("n", "clients"), [(1, 4), (6, 1), (6, 16), (26, 16), (26, 64), (21, 3)])
def test_load_is_spread_evenly_over_the_servers(n: int, clients: int) -> None:
    counters = counters_of(Load(clients), n)
    assert len(set(counters)) == clients
    load = Counter(counter % n for counter in counters)
    counts = [load[server] for server in range(n)]
    assert max(counts) - min(counts) <= 1
    gaps = [b - a for a, b in zip(sorted(load), [*sorted(load)[1:], min(load) + n], strict=True)]
    assert max(gaps) - min(gaps) <= 1


def test_loops_that_go_round_many_counters_do_not_meet() -> None:
    starts = counters_of(Load(5, spread=100), 6)
    used = [start + i for start in starts for i in range(100)]
    assert len(set(used)) == 500


def test_loops_run_in_as_few_processes_as_keep_up() -> None:
    assert [Load(k).process_count for k in (1, 32, 33, 64)] == [1, 1, 2, 2]
    assert Load(3, processes=8).process_count == 3


def test_the_peak_is_whatever_got_most_done() -> None:
    assert peak([{"ops_per_s": 1, "clients": 1}, {"ops_per_s": 3, "clients": 4}, {"ops_per_s": 2}])["clients"] == 4


def test_shared_counters_have_equally_many_loops_from_every_process() -> None:
    counters = counters_of(Load(64, shared=8), 6)
    assert list(Counter(counters).values()) == [8] * 8
    assert set(counters[::2]) == set(counters[1::2])


def test_a_lost_increment_is_noticed() -> None:
    replicas = Mock(ReplicaMonitor, query=Mock(side_effect=[Answer(pack(5)), Answer(pack(7))]))
    with pytest.raises(LocalError, match="grew by 2 after 3 increments"):
        checked(replicas, Load(2, shared=1), [9, 9], lambda: ({}, Mock(done=3)))


def test_separate_clients_have_a_name_each() -> None:
    load = Load(5, processes=2, separate=True)
    names = "abcdefg"
    assert [load.own_names(names, process) for process in range(2)] == [("a", "c", "e"), ("b", "d")]
    assert Load(5).own_names("a", 0) == ()
    with pytest.raises(LocalError):
        load.own_names(names[:4], 0)
