"""Shares from time slices, the projection, and what the report concludes from them."""

import itertools
from functools import partial

import pytest

from qunfs.bench.harness.result_format import document
from qunfs.bench.harness.rounds import PARTS, ratio_of
from qunfs.bench.levels import interleaved_comparison
from qunfs.bench.levels.turn_client import PostmarkReplay
from qunfs.bench.report import conclusions, html_page, level_cells, level_plot, levels, projection, selection
from qunfs.bench.report.markdown import markdown
from qunfs.bench.workloads.attack.attacking import joined
from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.protocol.model.errors import LocalError
from tests.support.bench_results import record
from tests.support.comparisons import both_views, comparison, fault_turns, measured, table_of

pytestmark = pytest.mark.full


DRIFT = [1, 1, 3, 3, 2, 2, 1, 1, 4, 4]
"""The machine's speed in each round."""


def turns(highest=(0.25,) * 10):
    """Return time slices in which b=1 has half of b=0's speed, and b=2 these shares of it."""

    def series(measure, b, values):
        return {"measure": measure, "b": b, "t": b, "n": 5 * b + 1, "cluster": None, "values": values}

    found = []
    for b, shares in enumerate(((1,) * 10, (0.5,) * 10, highest)):
        rates = [100 * speed * share for speed, share in zip(DRIFT, shares, strict=True)]
        found += [series("PostMark", b, rates), series("throughput", b, rates)]
        found.append(series("latency", b, [100 / rate for rate in rates]))
    found += [series("projection", b, [rate * speed for speed in DRIFT]) for b, rate in ((1, 1000), (5, 750), (2, 900))]
    return {"disturbed": False, "series": found}


def projected(**more):
    """Return a comparison whose runs with many clients have projections."""
    records = [*comparison(**more), measured("counter", 5, "healthy", 10, clients=16, **more)]
    for one in records:
        rate = {0: 5000, 1: 1000, 2: 900, 5: 750}[one["b"]] * (1 if one["clients"] > 1 else 7)
        one["runs"] = [one["runs"][0] | {"projected_ops_per_s": rate * speed} for speed in DRIFT]
    return records


@pytest.mark.quick
def test_drift_and_single_outliers_leave_a_ratio_alone():
    theirs = [speed for speed in DRIFT for _ in range(2)]
    ours = [value / 2 for value in theirs]
    ours[7] *= 10
    assert ratio_of(ours, theirs) == (0.5, 0.5, 0.5, 20)


@pytest.mark.quick
def test_a_ratio_that_changes_during_the_run_is_not_steady():
    ratio = ratio_of([5] * 8 + [6] * 2, [10] * 10)
    assert (ratio.value, ratio.high, ratio.is_steady) == (0.5, 0.6, False)


def test_every_round_has_every_level_in_changing_order_and_the_warm_up_is_dropped():
    taken = []
    clock = itertools.count(1)

    def turn(b):
        taken.append(b)
        return next(clock)

    series = [interleaved_comparison._Series({"b": b}, partial(turn, b)) for b in range(3)]
    interleaved_comparison._take_turns({"PostMark": series}, 0, str)
    orders = [tuple(taken[first : first + 3]) for first in range(0, len(taken), 3)]
    assert {frozenset(order) for order in orders} == {frozenset(range(3))}
    assert len(set(orders)) > 1
    assert all(len(one.values) == PARTS and one.values[0] > 3 for one in series)


def test_healthy_shares_come_from_the_turns_and_faults_from_their_own_level():
    rows = level_cells.rows(table_of(comparison(), turns=turns()))
    assert rows[-3][3:7] == ["healthy", "25% (50/s)", "4.0x (2.0 ms)", "25% (50/s)"]
    assert rows[-2][3:5] == ["2 dead", "22%?"]  # 135 of 150, in a single run


@pytest.mark.parametrize("disturbed", [False, True])
def test_shares_under_a_fault_come_from_its_turns_even_if_a_longer_run_is_missing(disturbed):
    records = [one for one in comparison() if (one["workload"], one["b"], one["fault"]) != ("postmark", 2, "dead")]
    table = table_of(records, turns=turns() | {"faults": fault_turns(disturbed)})
    rows = {row[3]: row[4] for row in level_cells.rows(table)}
    mark = "*" * disturbed
    assert (rows["healthy"], rows["1 dead"], rows["2 dead"]) == ("25% (50/s)", f"40%{mark}", f"20%{mark}")
    for level in table.levels[1:]:
        kept = table.ratio(levels.POSTMARK, (level, "dead"), (level, "healthy"))
        assert kept == pytest.approx((0.8, 0.8, 0.8, 7))


def test_a_fault_is_disturbed_if_its_healthy_run_was_and_a_single_run_has_no_error_bar():
    records = [one | {"disturbed": (one["b"], one["fault"]) == (2, "healthy")} for one in comparison()]
    table = table_of(records, turns=turns(highest=(0.25,) * 8 + (0.4,) * 2))
    healthy, dead, *_ = level_plot.measured(table)[0].lines
    assert (healthy.disturbed, dead.disturbed) == ([], [1])
    assert (healthy.high[-1] > 0, dead.high) == (True, [0, 0])


def test_turns_are_not_compared_with_a_level_that_took_no_part():
    later = document("postmark", [measured("postmark", 3, "healthy", 40)])
    (table,) = selection.tables([document("levels", comparison(), turns=turns()), later])
    assert [table.share(level, "healthy", levels.POSTMARK) for level in table.levels] == [1, 0.5, 0.375, 0.1]


def test_the_projection_from_replicas_in_one_process_is_not_shown():
    records = [one | {"runs": [one["runs"][0] | {"projected_ops_per_s": None}]} for one in comparison()]
    assert not table_of(records, turns=turns()).projected


def test_unsteady_turns_give_no_conclusion():
    table = table_of(comparison(), turns=turns(highest=(0.25,) * 8 + (0.4,) * 2))
    said = conclusions.sentences(table)[0]
    assert "PostMark is 50% slower at b=1, compared with b=0. The runs differ too much" in said
    assert "the speed of PostMark at b=2 (25% to 40% of that at b=0)" in said
    assert conclusions.sentences(table)[1].endswith("instead of 6. The runs differ too much to tell what that costs.")
    assert "75%" not in said
    assert level_cells.rows(table)[-3][4].startswith("25%?")


@pytest.mark.parametrize(
    ("rates", "said"),
    [
        ((80, 80), "too few runs to tell what liars cost (each level needs 3; raise --repeat)"),
        ((80, 40, 85), "differ too much to tell what liars cost (40% to 85% of the healthy speed)"),
        ((80, 75, 85), "PostMark runs at 80% with liars"),
    ],
)
def test_the_cost_of_a_fault_is_stated_only_if_three_runs_agree(rates, said):
    def runs(fault, values):
        return measured("postmark", 1, fault, values[0], runs=[{"ops_per_s": one, "latency_us": {}} for one in values])

    sentence = conclusions.sentences(table_of([runs("healthy", [100] * len(rates)), runs("lying", rates)]))[2]
    assert said in sentence
    assert ("runs at" in sentence) == ("runs at" in said)


def test_the_projection_is_labelled_and_stands_beside_the_paper(capsys, monkeypatch):
    monkeypatch.setattr(html_page, "why_no_plots", lambda: "they take long")
    made = document("levels", projected())
    for view in (*both_views(capsys, made), markdown([made])):
        assert all(share in view.partition(projection.TITLE)[2] for share in ("75%", "64%"))
    (panel,) = level_plot.projected(selection.tables([made])[0])
    ours, theirs = (line for line in panel.lines if line.x)
    assert (ours.projected, ours.x, ours.y, theirs.y) == (True, [0, 1, 4], [2000, 1800, 1500], [2000, 1280])


@pytest.mark.parametrize("disturbed", [True, False])
def test_the_projection_is_marked_if_its_runs_were_disturbed(disturbed):
    table = table_of(projected(disturbed=disturbed))
    texts = (projection.sentence(table), projection.legend(table)[-1], level_plot.projected(table)[0].title)
    assert ["disturbed" in text.lower() for text in texts] == [disturbed] * 3
    assert {"*" in row[2] for row in projection.rows(table)[1:]} == {disturbed}


def test_an_unsteady_projection_gives_no_conclusion():
    table = table_of(projected())
    table.projected[max(table.projected)] = [750] * len(DRIFT)
    assert projection.sentence(table).startswith("The runs differ too much for a projection")


def test_the_replay_leaves_postmarks_files_and_can_clear_them(tmp_path):
    replay = PostmarkReplay(tmp_path, 10)
    for count in (1, 7, 12):
        assert replay.run(count) > 0
    sizes = {one.name: one.size for group in itertools.islice(postmark_trace.endless(10), 20) for one in group}
    assert {path.name: path.stat().st_size for path in tmp_path.iterdir()} == {
        name: size for name, size in sizes.items() if size
    }
    replay.clear()
    assert list(tmp_path.iterdir()) == []


def test_the_replay_writes_neither_zeros_nor_the_same_bytes_twice(tmp_path):
    PostmarkReplay(tmp_path, 10).run(20)
    startups = [path.read_bytes()[:64] for path in tmp_path.iterdir()]
    assert all(map(any, startups))
    assert len(set(startups)) == len(startups) > 1


def test_the_replay_notices_lost_bytes(tmp_path):
    replay = PostmarkReplay(tmp_path, 10)
    replay.run(1)
    for path in tmp_path.iterdir():
        path.write_bytes(b"")
    with pytest.raises(LocalError, match="bytes instead of"):
        replay.run(20)


@pytest.mark.quick
def test_an_attacks_share_is_the_median_of_its_rounds():
    def round_with(share):
        one = record("attack", variant="copies", goodput_share=share, p99_share=None, longest_wait_share=2)
        one["latency_us"] |= {"p99": 1, "max": 1}
        return [one | {"runs": one["runs"][:1]}]

    (one,) = joined([round_with(share) for share in (0.6, 0.25, 0.5)])
    assert (one["variant"], one["repeat"], one["goodput_share"], one["p99_share"]) == ("copies", 3, 0.5, None)
    assert [run["goodput_share"] for run in one["runs"]] == [0.6, 0.25, 0.5]


@pytest.mark.parametrize(("cpu_us", "trips", "warnings"), [(13_000, 6, 1), (30_000, 93, 0), (400_000, 6, 0)])
def test_a_command_that_only_logs_to_the_mount_gets_a_warning(cpu_us, trips, warnings):
    one = measured("command", 0, "healthy", 2, seconds=0.5, client_cpu_us_per_op=cpu_us, round_trips_per_op=trips)
    assert len(conclusions.warnings(table_of([one]))) == warnings
