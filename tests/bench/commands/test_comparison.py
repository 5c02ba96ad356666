"""The jobs, cells and plan that the options of ``bench compare`` lead to.  Nothing is measured."""

from unittest.mock import Mock

import pytest

from qunfs.bench.commands import running
from qunfs.bench.jobs.catalog import JOBS
from qunfs.bench.jobs.counter import Counter
from qunfs.bench.rows import Fault, Kind
from tests.support.commands import here

pytestmark = pytest.mark.quick


@pytest.fixture
def planned(monkeypatch):
    def planned(words):
        monkeypatch.setattr(running, "run", run := Mock())
        assert not here("bench", "compare", *words.split())[0]
        return run.call_args.args[2:], run.call_args.kwargs["plan"]

    return planned


@pytest.mark.parametrize(
    ("words", "names"),
    [
        ("--run a", ["b=0", "b=1", "b=2", "directory"]),
        ("--job counter --under healthy,lying", ["b=0", "b=1", "b=1, lying", "b=2", "b=2, lying"]),
        ("--job counter -b 1", ["b=1", "b=1, lying", "b=1, dead"]),
        ("--job counter --levels 1:2,0 --under healthy", ["b=0", "b=1, t=2"]),
    ],
)
def test_a_job_runs_at_three_healthy_levels_unless_levels_are_chosen(planned, words, names):
    ((_, cells),), _ = planned(words)
    assert [cell.name for cell in cells] == names


def test_a_jobs_fields_get_their_types(planned):
    ((jobs, _),), _ = planned("--job counter:clients=4,warm-up=0.25,separate=true --job counter")
    assert jobs == [Counter(clients=4, warm_up=0.25, separate=True), Counter()]


def test_help_lists_every_job():
    code, text, *_ = here("bench", "compare", "--job", "help")
    assert not code
    assert all(f"{name}: " in text for name in JOBS)


def test_each_setting_is_a_group_with_the_rivals(planned):
    groups, _ = planned("--job postmark -b 0 --mounts 2 --delay 1 --delay 2 --rival nfs=/mnt")
    found = [[(cell.rival or cell.delay_ms, cell.contents) for cell in cells] for _, cells in groups]
    assert found == [[(delay, "replicated"), ("nfs", None)] for delay in (1, 2)]


@pytest.mark.parametrize(("words", "levels"), [("", [1]), ("--contents local", [])])
def test_pbft_runs_only_with_the_papers_settings(planned, words, levels):
    groups, _ = planned(f"-b 0,1 {words}")
    assert [cell.b for _, cells in groups for cell in cells if cell.kind is Kind.PBFT] == levels


def test_without_postmark_and_a_healthy_level_only_longer_runs_of_counters_remain(planned, monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    ((jobs, cells),), _ = planned("-b 1 -t 1 --under dead")
    assert ({type(job) for job in jobs}, [cell.fault for cell in cells]) == ({Counter}, [Fault.DEAD])


def test_quick_does_what_its_help_says(planned):
    (quick_groups, quick), (full_groups, full) = planned("-b 0 --quick"), planned("-b 0")
    small, large = (groups[0][0][0] for groups in (quick_groups, full_groups))
    assert (quick.rounds, small.transactions < large.transactions, quick.slices_s < full.slices_s) == (1, True, True)


def test_repeat_lengthens_the_slices_and_lifts_the_time_limit(planned):
    (_, quick), (_, repeated) = planned("-b 0,1 --quick"), planned("-b 0,1 --quick --repeat 3")
    assert (quick.seconds_max, repeated.seconds_max, repeated.slices_s) == (120, float("inf"), 3 * quick.slices_s)
