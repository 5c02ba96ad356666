"""The jobs on counters and registers."""

import collections
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from qunfs.bench.cells.target import Needs
from qunfs.bench.jobs import borrowed_counters, counter
from qunfs.bench.jobs.borrowed_counters import scratch_counters, value_of
from qunfs.bench.jobs.contention import Contention
from qunfs.bench.jobs.counter import Counter, CounterSlices
from qunfs.bench.jobs.counter_calls import increment_of
from qunfs.bench.jobs.counter_variants import CounterVariant
from qunfs.bench.jobs.registers import Registers
from qunfs.bench.jobs.sync import Sync
from qunfs.bench.measure.clients import Clients
from qunfs.bench.rows import Cell, Fault, Kind
from qunfs.bench.system import temporary_replicas
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import measured, pool_in, run_once

ALONE = Cell(b=0, t=0, durability="async")
TOLERANT = Cell(b=1, t=1, durability="async")
BRIEF = {"seconds": 0.1, "warm_up": 0.02}


@pytest.mark.parametrize(("n", "clients"), [(1, 4), (6, 1), (6, 16), (26, 16), (26, 64), (21, 3)])
def test_load_is_spread_evenly_over_the_servers(n, clients):
    ids = Counter(clients).ids(n)
    assert len(set(ids)) == clients
    load = collections.Counter(one % n for one in ids)
    counts = [load[server] for server in range(n)]
    assert max(counts) - min(counts) <= 1
    gaps = [b - a for a, b in zip(sorted(load), [*sorted(load)[1:], min(load) + n], strict=True)]
    assert max(gaps) - min(gaps) <= 1


def test_clients_run_in_as_few_processes_as_keep_up():
    assert [Counter(clients).process_count for clients in (1, 32, 33, 64)] == [1, 1, 2, 2]
    assert Counter(3, processes=8).process_count == 3


def test_shared_counters_have_equally_many_clients_from_every_process():
    ids = Counter(64, counters=8).ids(6)
    assert list(collections.Counter(ids).values()) == [8] * 8
    assert set(ids[::2]) == set(ids[1::2])


def test_separate_clients_have_a_name_each_and_not_the_monitors():
    job = Counter(5, processes=2, separate=True)
    target = Mock(system=Mock(clients=[*"mabcdef"]))
    assert [opener.args[-2] for opener in job.openers(target, range(5))] == [[*"ace"], [*"bd"]]
    with pytest.raises(LocalError):
        job.openers(Mock(system=Mock(clients=["only"])), range(5))


def test_a_lost_increment_is_noticed(monkeypatch):
    clients = Mock(done=3, run=Mock(return_value=(Mock(), [])))
    monkeypatch.setattr(Counter, "started", lambda *_: nullcontext((clients, [9, 9])))
    monkeypatch.setattr(counter, "value_of", Mock(side_effect=[5, 7]))
    with pytest.raises(LocalError, match="grew by 2 after 3"):
        Counter(2).run(Mock(), Mock())


def test_cells_that_would_be_mislabelled_are_left_out():
    assert not Counter().suits(Cell(b=1, t=1, delay_ms=5, delay_line=True))
    assert not Sync().suits(ALONE)
    assert not CounterVariant().suits(Cell(b=1, t=1, fault=Fault.LYING))


@pytest.mark.long
def test_slices_have_the_case_of_the_longer_runs(tmp_path):
    rows = measured([CounterSlices(2)], [ALONE, Cell(b=0, t=0, durability="sync")], tmp_path).rows
    assert {(row.case, row.is_slice) for row in rows} == {(Counter(2).case, True)}
    assert all(row.figures.operations >= 2 for row in rows)


@pytest.mark.long
def test_separate_clients_share_a_counter_on_pbft(tmp_path):
    job = Counter(3, separate=True, counters=1, **BRIEF)
    (row,) = measured([job], [Cell(kind=Kind.PBFT, b=1, t=1, durability="async")], tmp_path).rows
    assert row.figures.extra["requests_per_batch"] >= 1


@pytest.mark.long
def test_a_variant_patches_replicas_and_clients(tmp_path):
    jobs = [CounterVariant(variant=variant, **BRIEF) for variant in ("Q/U", "no authenticators")]
    plain, patched = measured(jobs, [ALONE], tmp_path).rows
    assert patched.figures.wire_bytes_per_op < plain.figures.wire_bytes_per_op


@pytest.mark.long
def test_contenders_retry_without_the_queue_and_registers_have_no_projection(tmp_path, monkeypatch):
    counted = collections.Counter()
    ordinary = Clients.run

    def run(*arguments, **named):
        timed, reports = ordinary(*arguments, **named)
        counted.update(timed.counters)
        return timed, reports

    monkeypatch.setattr(Clients, "run", run)
    with pool_in(tmp_path) as pool:
        target = pool.target(TOLERANT, Needs())
        while not counted["retries"]:
            parts = run_once(Contention(**BRIEF), target)
        assert not counted["waits in queue"]
        assert parts["2 contending"].extra.keys() >= {"shared.mean", "contending.p99", "isolated.mean"}
        assert "isolated.mean" not in parts["4 contending"].extra
        assert run_once(Registers("a-masking", **BRIEF), target)[""].projected_ops_per_s is None


@pytest.mark.long
@pytest.mark.parametrize("repair", [False, True])
def test_the_first_increments_recover(tmp_path, repair):
    _, first, again = measured([Sync(10, repair)], [TOLERANT], tmp_path).rows
    assert (first.figures.operations, again.figures.operations) == (10, 10)
    assert first.figures.repairs_per_op >= 1 if repair else first.figures.peer_bytes_per_op > 0


@pytest.mark.long
def test_counters_of_a_users_cluster_are_borrowed_and_reset(tmp_path, monkeypatch):
    with temporary_replicas(0, "async", tmp_path) as theirs, pool_in(tmp_path) as pool:
        target = pool.target(Cell(cluster=str(theirs.cluster.directory)), Needs())
        servers = target.servers
        assert run_once(Counter(2, **BRIEF), target)[""].operations >= 2

        def borrowed(clients):
            return scratch_counters(servers, lambda above: Counter(clients).ids(1, above))

        def count(first):
            (one,) = Counter().ids(1, first)
            servers.run(lambda core: core.update(increment_of(one, 7)))
            return one

        with borrowed(1) as first:
            used = count(first)
            with pytest.raises(KeyboardInterrupt), borrowed(1) as second:  # noqa: PT012
                ours = count(second)
                raise KeyboardInterrupt
            assert [value_of(servers, one) for one in (used, ours)] == [7, 0]

        monkeypatch.setattr(borrowed_counters, "value_of", lambda *_: 0)  # As if both looked at the same time.
        with borrowed(4) as first, borrowed(7) as second:
            assert set(Counter(4).ids(1, first)).isdisjoint(Counter(7).ids(1, second))
        with borrowed(4) as again:
            assert again == first
