import os
import sys
from array import array
from pathlib import Path

import pytest

from qunfs.bench.harness import clients, closed_loop, cpu_usage, latencies, runs, servers
from qunfs.bench.harness.closed_loop import LatencyRecorder, Schedule
from qunfs.bench.harness.cpu_usage import CpuSample
from qunfs.bench.harness.runs import MeasurementInterval, ResourceSample
from qunfs.bench.harness.servers import ServerSample
from qunfs.protocol.model.errors import LocalError


def test_percentiles_are_latencies_that_occurred() -> None:
    told = latencies.summary([1000 * i for i in range(1000, 0, -1)])
    assert (told["p50"], told["p90"], told["p99"], told["p99.9"], told["max"]) == (500, 900, 990, 999, 1000)
    assert told["mean"] == 500.5
    assert latencies.summary([7000])["p99.9"] == 7.0
    assert latencies.summary([])["p50"] == 0


def test_latencies_survive_the_pipe() -> None:
    some = array("Q", [1, 2**40, 3])
    assert latencies.unpacked(latencies.packed(some)) == some


def test_processor_time_and_memory_of_processes() -> None:
    before = cpu_usage.cpu_s(os.getpid())
    sum(range(5 * 10**6))  # several ticks: threads that have ended are accounted in these
    assert cpu_usage.cpu_s(os.getpid()) > before > 0
    assert cpu_usage.rss_bytes(os.getpid()) > 10**6
    assert cpu_usage.cpu_s(2**22 + 1) == cpu_usage.rss_bytes(2**22 + 1) == 0


def test_foreign_is_what_was_busy_or_stolen_without_us(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cpu_usage, "PROCESSORS", 2)
    found = cpu_usage.foreign(CpuSample(0, 100, 10, 50), CpuSample(10, 112, 11, 56), ours_s=1.0)
    assert found.share == pytest.approx((12 - 6 - 1 + 1) / 20)
    assert found.stolen == pytest.approx(1 / 20)
    assert cpu_usage.foreign(CpuSample(0, 0, 0, 0), CpuSample(1, 1, 0, 5)).share == 0


def look(at: float, *told: tuple[float, int, int]) -> ResourceSample:
    moments = [ServerSample(cpu, 10**6, {"frames": f, "wire_bytes": w, "fsyncs": f}) for cpu, f, w in told]
    return ResourceSample(CpuSample(at, 0, 0, 0), moments)


def test_the_figures_of_a_window() -> None:
    window = MeasurementInterval(6, 5, look(0, (0, 0, 0), (1, 0, 0), (0, 0, 0)))
    after = look(2, (0.1, 1001, 5000), (1.2, 1001, 5000), (0.0, 2, 0))  # each with the question how it is
    made = window.figures(after, [1000] * 1000, 2.0, 0.3, 20.0, {"round_trips": 1000, "requests": 2000, "copy": 10})
    assert made["ops_per_s"] == 500
    assert made["server_cpu_us_per_request"] == {"median": 150, "max": 200}  # the third had nothing to do
    assert made["client_cpu_us_per_op"] == 300
    assert made["projected_ops_per_s"] == 6000  # (6/5) / 200 us
    assert made["repairs_per_op"] == 0.01
    assert made["peer_bytes_per_op"] == 5
    assert made["fsyncs_per_op"] == pytest.approx(2.004)


def test_counters_of_a_longer_window_are_scaled_to_the_time_that_was_measured() -> None:
    window = MeasurementInterval(1, 1, look(0, (0, 0, 0)))
    made = window.figures(look(4, (4, 4001, 0)), [1] * 2000, 2.0, 0, 0, {})
    assert made["server_cpu_us_per_op"] == 1000


def test_processor_time_that_is_read_late_does_not_make_requests_look_cheaper() -> None:
    before = ServerSample(1.25, 1, {"frames": 0, "cpu_s": 1.0})
    after = ServerSample(2.0, 1, {"frames": 1001, "cpu_s": 2.0})
    assert servers.ServerUsage([before], [after]).cpu_us_per_request()["max"] == 1000


def test_a_run_in_parts_is_weighted_by_operations() -> None:
    window = MeasurementInterval(1, 1, look(0, (0, 0, 0)))
    small = window.figures(look(1, (1, 101, 0)), [1] * 100, None, 1, 1, {"round_trips": 100})
    large = window.figures(look(1, (1, 301, 0)), [1] * 300, None, 1, 1, {"round_trips": 900})
    both = runs.combined([small, large], [1] * 400, 1, 1)
    assert both["operations"] == 400
    assert both["ops_per_s"] == 200
    assert both["round_trips_per_op"] == 2.5
    assert both["client_cpu_us_per_op"] == 5000


def test_no_projection_without_a_cost() -> None:
    assert servers.projected_ops_per_s(6, 5, 0.0, 1.0) is None
    assert servers.projected_ops_per_s(6, 5, 100.0, 2.0) == 6000


@pytest.mark.parametrize(
    ("looked_s", "worked_s", "cpu_s"),
    [(0.02, None, 0.02), (0.02, 1.0, 0.02), (1.0, 0.0, 0.02), (1.0, 1.0, 0.0003)],
    ids=["a short run", "a short look at it", "a long look at a short run", "a look that came after the work"],
)
def test_no_projection_from_too_little_time(looked_s: float, worked_s: float | None, cpu_s: float) -> None:
    after = look(looked_s, (cpu_s, 3, 0))
    made = MeasurementInterval(1, 1, look(0, (0, 0, 0))).figures(after, [1] * 150, worked_s, 0, 0, {"round_trips": 2})
    assert made["projected_ops_per_s"] is None


def test_short_parts_make_a_projection_only_if_they_add_up() -> None:
    after = look(0.02, (0.01, 101, 0))
    one = MeasurementInterval(1, 1, look(0, (0, 0, 0))).figures(after, [1] * 100, None, 0, 0, {"round_trips": 100})
    assert [runs.combined([one] * count, [1], 1, 1)["projected_ops_per_s"] for count in (2, 20)] == [None, 10_000]


def test_disturbed_runs_are_made_again_and_the_best_one_counts() -> None:
    made = [{"foreign_cpu": share, "disturbed": share > 0.05} for share in (0.5, 0.2, 0.4, 0.01)]
    told: list[str] = []
    left = list(made)
    assert runs.undisturbed(lambda: left.pop(0), 3, told.append) is made[1]
    assert len(told) == 2
    left = made[2:]
    assert runs.undisturbed(lambda: left.pop(0), 9, told.append) is made[3]


@pytest.mark.full
def test_a_recorder_cuts_off_what_is_before_and_after() -> None:
    counted = iter(range(0, 1000, 10))
    shown: list[int] = []
    recorder = LatencyRecorder(Schedule(0.0, 1.0, 2.0), lambda: {"n": next(counted)}, shown.append)
    for ended in (0.5, 0.9, 1.1, 1.5, 2.0, 2.05, 2.2):
        recorder.note(int((ended - 0.1) * 1e9), int(ended * 1e9))
    report = recorder.report()
    assert latencies.unpacked(report.overdue).tolist() == [100_000_000]
    assert len(latencies.unpacked(report.latencies)) == 2  # the one that was under way at the start is left out
    assert report.counters == {"n": 10}
    assert shown == sorted(shown)


# ---- processes

CHILD = """
import sys, trio
from qunfs.bench.harness import closed_loop
from qunfs.protocol.model.errors import LocalError
from tests.support.counted_runs import count_operations

count_operations()

async def run(task):
    if task.get("fail"):
        raise LocalError("no such thing")
    if task.get("die"):
        sys.exit("gone")
    async def operation():
        await trio.sleep(0.001)
    if task.get("alone"):
        closed_loop.send_message({"step": "half"})
        closed_loop.send_message({"result": {"it": 7}})
    else:
        await closed_loop.serve([operation] * 2, lambda: {"n": 1}, lambda: None)

sys.exit(closed_loop.main(run))
"""


@pytest.fixture
def child(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    (tmp_path / "bench_child.py").write_text(CHILD)
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(tmp_path), *sys.path]))
    return "bench_child"


@pytest.mark.full
def test_clients_run_schedule_after_schedule(child: str, tmp_path: Path) -> None:
    with clients.client_processes(child, [{}, {}], tmp_path) as started:
        for _ in range(2):
            schedule = started.begin(0.05, 0.3)
            started.follow(schedule.until, schedule.begin)
            together = clients.MergedReports(started.reports())
            assert len(together.latencies_ns) > 10
        pids = started.pids
    assert not any(Path(f"/proc/{pid}").exists() for pid in pids)


@pytest.mark.full
def test_a_client_that_measures_itself(child: str, tmp_path: Path) -> None:
    assert clients.single_run(child, {"alone": True}, tmp_path, lambda _: None) == {"it": 7}


@pytest.mark.full
@pytest.mark.parametrize(
    ("task", "why"), [({"fail": True}, "no such thing"), ({"die": True}, "exited unexpectedly: gone")]
)
def test_what_is_wrong_with_a_client_is_told(child: str, tmp_path: Path, task: dict[str, bool], why: str) -> None:
    with pytest.raises(LocalError, match=why), clients.client_processes(child, [{}, task], tmp_path):
        pytest.fail("was ready")


def test_only_errors_on_purpose_are_expected() -> None:
    wanted = LocalError("x")
    assert closed_loop.expected_error(BaseExceptionGroup("", [BaseExceptionGroup("", [wanted])])) is wanted
    assert closed_loop.expected_error(ValueError()) is None
    assert closed_loop.expected_error(BaseExceptionGroup("", [wanted, ValueError()])) is None
