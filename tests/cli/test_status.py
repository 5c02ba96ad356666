"""Whatever one replica puts into its status, the commands that read it go on."""

import functools
import json

import pytest

from qunfs import cluster
from qunfs.admin.health import direct_queries
from qunfs.admin.health.collect import collect
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.cli import status_view, top_view
from qunfs.maintenance.scan.replica_status import HELD

pytestmark = pytest.mark.full


NESTED = functools.reduce(lambda inner, _: (inner,), range(1000), ())
"""msgpack takes it, and repr does not."""
ODD = [None, True, -1, 2**64 - 1, 1.7e308, -1.7e308, float("nan"), "\x1b[2J", b"\xff", {"a": 1}, ((1, 2), 3), NESTED]
NAMES = """accepted_loss answered cause clients clock_ahead_s cpu_s damaged_objects durability file_hash file_version
learnt_part litter lives method objects_learnt objects_unsettled reason rewrite_failure rewriting room state suspects
synced_bytes unnoted unreached unsettled uptime_s"""
HONEST = {"uptime_s": 9.0, "clock_ahead_s": 0.0, "lives": ((0, 1),) * 6, **dict.fromkeys(HELD, 1)}


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return cluster.create(tmp_path_factory.mktemp("odd") / "c", b=1)


@pytest.mark.parametrize("odd", ODD, ids=range(len(ODD)))
@pytest.mark.parametrize("stage", [{}, {"stage": "learning"}], ids=["ready", "rebuilding"])
def test_odd_values_stop_neither_status_nor_top_nor_a_start(made, monkeypatch, capsys, stage, odd):
    status = ClusterStatus(made, [dict.fromkeys([*NAMES.split(), *HELD], odd) | stage, *[HONEST] * 5])
    monkeypatch.setattr(direct_queries, "status_as", lambda *_: status)
    monkeypatch.setattr(direct_queries, "TIMEOUT_S", 0.01)  # No server runs, so the other queries can only time out.
    status_view.print_all(made.directory, None, as_json=True)
    assert json.loads(capsys.readouterr().out, parse_constant=pytest.fail)["quorum"]

    status_view.print_all(made.directory, None, as_json=False)
    status_view.print_all(made.directory, None, as_json=False, verbose=True)
    looks = [top_view._CounterSample(at, status, {}, {}) for at in (0.0, 1.0)]
    print(*top_view._frame(collect(made), *looks))
    text = capsys.readouterr().out
    assert (text.count("operations run"), "\x1b" in text) == (3, False)
    assert status.has_run(3)


def test_slow_servers_are_told_from_silent_ones(made, monkeypatch, capsys):
    liar = HONEST | {"round_trip_s": 0.0, "slow": False}
    status = ClusterStatus(made, [liar, *[HONEST] * 4, None], None, dict(enumerate([0.8, *[0.02] * 4])))
    monkeypatch.setattr(direct_queries, "status_as", lambda *_: status)
    monkeypatch.setattr(direct_queries, "TIMEOUT_S", 0.01)
    status_view.print_all(made.directory, None, as_json=True)
    rows = [(row["round_trip_s"], row["slow"], row["cause"]) for row in json.loads(capsys.readouterr().out)["replicas"]]
    assert rows == [(0.8, True, None), *[(0.02, False, None)] * 4, (None, False, "time-out")]


@pytest.mark.parametrize(("evidence", "state"), [("missing-blocks", "running"), ("malformed", "suspected")])
def test_a_server_that_writers_pass_over_is_not_suspected(made, monkeypatch, capsys, evidence, state):
    monkeypatch.setattr(direct_queries, "status_as", lambda *_: ClusterStatus(made, [HONEST] * 6))
    monkeypatch.setattr(direct_queries, "TIMEOUT_S", 0.01)
    monkeypatch.setattr(status_view, "suspects", lambda *_: [{"server": 5, "evidence": evidence, "proof": False}])
    status_view.print_all(made.directory, None, as_json=False, verbose=False)
    assert [line.split()[2] for line in capsys.readouterr().out.splitlines() if line.startswith("5 ")] == [state]
