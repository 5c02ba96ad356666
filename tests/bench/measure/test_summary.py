"""Medians, shares and doubts, from made-up rows."""

from dataclasses import replace

import pytest

from qunfs.bench.measure.summary import FIRST_LEVEL, HEALTHY, summarize
from qunfs.bench.rows import Cell, Facts, Figures, Kind, Latency
from tests.support.bench_rows import COUNTER, DRIFT, JOB, PLAIN, POSTMARK, level, origin, rows, shares, sliced, timed


def test_a_line_has_the_medians_and_any_flag():
    each = [
        Figures(ops_per_s=rate, latency_us=Latency(p50=2 * rate), disturbed=rate == 20, extra=frozendict(n=rate))
        for rate in (10, 30, 20)
    ]
    (line,) = summarize(rows(level(0), *each))
    assert line.figures == each[2]
    assert line.value == (20, 10, 30, 3)


def test_a_share_is_the_median_of_those_within_rounds():
    assert shares(rows(level(0), 100, 40, 100) + rows(level(1), 10, 20, 90)) == [1, 0.5]


def test_drift_and_single_outliers_leave_a_share_alone():
    theirs = [speed for speed in DRIFT for _ in range(2)]
    ours = [value / 2 for value in theirs]
    ours[7] *= 10
    assert summarize(rows(level(0), *theirs) + rows(level(1), *ours))[1].shares[FIRST_LEVEL].ratio == (
        0.5,
        0.5,
        0.5,
        20,
    )


@pytest.mark.parametrize(
    ("rates", "is_uncertain"), [([8], True), ([8, 8], True), ([8, 7.5, 8.5], False), ([5] * 8 + [6] * 2, True)]
)
def test_a_share_needs_three_rounds_that_agree(rates, is_uncertain):
    lines = summarize(rows(level(0), *[10] * len(rates)) + rows(level(1), *rates))
    assert [line.is_uncertain for line in lines] == [False, is_uncertain]


@pytest.mark.parametrize("apart", [{"origin": origin("later")}, {"first_round": 2}])
def test_runs_that_did_not_take_turns_get_the_widest_spread(apart):
    _, line = summarize(rows(level(0), 10, 20, 40) + rows(level(1), 5, 10, 20, **apart))
    assert line.shares[FIRST_LEVEL].ratio == (0.5, 0.125, 2, 3)


@pytest.mark.parametrize(
    "other",
    [
        *({"durability": "async"}, {"contents": "replicated"}, {"delay_ms": 2}, {"cluster": "/c"}),
        *({"mounts": 2}, {"mount_options": "nocto"}, {"also": "nocto"}, {"hosts": ("a",)}),
    ],
)
def test_no_level_is_divided_by_one_with_other_settings(other):
    assert shares(rows(level(0), 9) + rows(level(1, **other), 3)) == [1, 1]


@pytest.mark.parametrize("b", [0, 1])
@pytest.mark.parametrize(
    "other",
    [
        *(
            {"origin": origin(**one)}
            for one in ({"qunfs": "2"}, {"commit": "b"}, {"compiled": False}, {"processors": 8})
        ),
        {"origin": origin("later"), "facts": Facts(file_system="xfs")},
        {"case": replace(POSTMARK, settings=frozendict(files=5000))},
        {"case": replace(POSTMARK, variant="direct")},
    ],
)
def test_builds_machines_and_sizes_are_neither_dropped_nor_divided(b, other):
    assert shares(rows(level(0), 9) + rows(level(b), 3, **other)) == [1, 1]


def test_a_command_that_measures_a_cell_again_is_a_comparison_of_its_own():
    later = origin("later")
    assert shares(rows(level(0), 8) + rows(level(0), 4, origin=later) + rows(level(1), 2, origin=later)) == [1, 1, 0.5]


def test_a_users_clusters_are_joined_and_no_number_of_dead_servers_hides_another():
    dead = level(2, "dead", cluster="/b", contents="replicated")
    made = rows(dead, 5, facts=Facts(struck=(1,))) + rows(dead, 2, facts=Facts(struck=(1, 2)))
    assert all(line.why_no_share for line in summarize(made))
    assert shares(made + rows(level(1, cluster="/a"), 10, origin=origin("later"))) == [0.5, 0.2, 1]


@pytest.mark.parametrize(
    ("name", "ours", "theirs"),
    [
        ("healthy", level(1, "dead"), level(1)),
        ("async", level(1), level(1, durability="async")),
        ("local", level(1, contents="replicated"), level(1)),
        ("least_delay", level(1, delay_ms=5), level(1, delay_ms=1)),
        ("pbft", level(1), level(1, kind=Kind.PBFT, contents=None)),
        ("passthrough", level(1), Cell(kind=Kind.PASSTHROUGH)),
        ("directory", level(1), PLAIN),
        ("nfs", level(1, delay_ms=1), Cell(kind=Kind.RIVAL, rival="nfs")),
        ("nfs", Cell(kind=Kind.RIVAL, rival="ceph"), Cell(kind=Kind.RIVAL, rival="nfs")),
    ],
)
def test_each_baseline(name, ours, theirs):
    assert shares(rows(ours, 2) + rows(theirs, 8), f"share_of_{name}") == [0.25, None]


def test_a_rival_is_compared_at_the_same_delay():
    made = [row for ms in (0, 1, 5) for row in rows(Cell(kind=Kind.RIVAL, rival="nfs", delay_ms=ms), 10 - ms)]
    assert shares(rows(level(1, delay_ms=1), 9) + made, "share_of_nfs")[0] == 1


def test_the_speedup_and_the_peak():
    loads = {1: 10, 4: 30, 16: 25}
    made = [row for n, rate in loads.items() for row in rows(level(1), rate, case=replace(COUNTER, clients=n))]
    assert shares(made, "speedup") == [1, 3, 2.5]
    assert [line.is_peak for line in summarize(made)] == [False, True, False]


def test_an_attack_is_compared_with_the_same_work_without_attackers():
    def beside(variant, attackers, work, rate):
        case = replace(COUNTER, variant=variant, baseline="none", settings=frozendict(attackers=attackers, work=work))
        return rows(level(1), Figures(ops_per_s=rate, latency_us=Latency(p99=100 - rate)), case=case)

    made = beside("none", 0, "a", 80) + beside("none", 0, "b", 50) + beside("x", 1, "b", 25) + beside("x", 1, "a", 0)
    assert shares(made, "goodput_share") == [1, 1, 0.5, 0]
    assert shares(made, "p99_share") == [1, 1, 1.5, 5]


def test_each_part_has_its_own_share_and_doubt():
    made = [row for part in ("", "a", "b") for row in rows(level(0), 10, 10, 10, part=part)]
    made += rows(level(1), 5, 5, 5) + rows(level(1), 4, 4, 4, part="a") + rows(level(1), 1, 5, 9, part="b")
    assert shares(made)[3:] == [0.5, 0.4, 0.5]
    assert [line.is_uncertain for line in summarize(made)[3:]] == [False, False, True]


def test_slices_give_the_shares_and_the_time_that_fits_them():
    first, healthy, dead = summarize(sliced())
    assert (shares(sliced()), shares(sliced(), HEALTHY)) == ([1, 0.5, 0.4], [None, None, 0.8])
    assert not any(share.is_uncertain for share in dead.shares.values())
    assert healthy.added_ms == pytest.approx(1000 / first.value.value, rel=1e-4)


def test_slices_are_not_compared_with_a_level_that_took_no_part():
    assert shares(sliced() + rows(level(3), 7, origin=origin("later"))) == [1, 1, 1, 0.1]


def test_a_fault_keeps_its_share_if_its_longer_run_was_left_out():
    assert shares([row for row in sliced() if row.is_slice or row.cell.fault == "healthy"]) == [1, 0.5, 0.4]


@pytest.mark.parametrize(
    ("calls", "seconds", "share"),
    [
        ((1000, 1000, 1010), (10, 11, 14), 0.786),
        ((1000, 1000, 1000), (10, 10, 10), 1),
        ((90000, 1000, 1050), (2, 2, 2), None),
        ((90000, 1000, 1000), (10, 11, 14), 0.786),
        ((1000, 1000, 700), (1, 2, 4), None),
        ((None, None, None), (10, 11, 14), None),
        ((None, None, None), (1, 2, 4), 0.5),
    ],
)
def test_a_command_gets_a_speed_only_if_its_work_is_known_to_be_fixed(calls, seconds, share):
    made = [row for one in zip((PLAIN, level(0), level(1)), seconds, calls, strict=True) for row in timed(*one)]
    _, line = summarize(made)
    assert (shares(made)[1], bool(line.why_no_share), line.plain.figures.seconds) == (share, not share, seconds[0])


@pytest.mark.parametrize(
    ("first", "second", "share"),
    [
        ((500, False, "KiB/s"), (400, False, "KiB/s"), 0.8),
        ((500, True, "us"), (400, True, "us"), 1.25),
        ((2, False, "MiB/s"), (900, False, "KiB/s"), None),
        ((2, False, None), (900, False, None), None),
        ((2, False, ""), (2, True, ""), None),
        ((2, False, ""), (0, False, ""), None),
    ],
)
def test_a_metric_is_divided_only_in_one_unit(first, second, share):
    made = timed(level(0), 2, 9000, first) + timed(level(1), 2, 10, second, origin=origin("later"))
    assert (shares(made)[1], bool(summarize(made)[1].why_no_share)) == (share, not share)


@pytest.mark.parametrize(("cpu_us", "trips", "is_idle"), [(13_000, 6, True), (30_000, 93, False), (400_000, 6, False)])
def test_a_command_that_only_logs_hardly_uses_the_mount(cpu_us, trips, is_idle):
    (row,) = timed(level(0), 1, repeat=1)
    figures = Figures(seconds=0.5, mount_cpu_us_per_op=cpu_us, round_trips_per_op=trips)
    assert summarize([replace(row, figures=figures)])[0].is_hardly_used == is_idle


@pytest.mark.parametrize(("cpu_us", "has_share"), [(2e5, False), (1.9e6, True)])
def test_a_command_without_reads_and_writes_shows_a_fixed_time_by_its_processor_time(cpu_us, has_share):
    made = [
        replace(row, figures=Figures(seconds=2, system_calls=30, client_cpu_us_per_op=used_us))
        for cell, used_us in ((PLAIN, 2e6), (level(0), cpu_us), (level(1), cpu_us))
        for row in timed(cell, 2)
    ]
    assert (FIRST_LEVEL in summarize(made)[1].shares) == has_share


@pytest.mark.parametrize(
    ("seconds", "own_s", "mount_s", "has_share"),
    [
        pytest.param((2, 2.03, 2.05), 0.004, 0.02, False, id="sleeps"),
        pytest.param((2, 2.2, 2.5), 0.004, 1.5, False, id="kills its worker"),
        pytest.param((0.01, 0.011, 0.011), 0.004, 0.02, True, id="does very little"),
        pytest.param((2, 2.03, 2.05), 1.9, 0.1, True, id="computes"),
        pytest.param((0.1, 2, 2.05), 0.05, 1.5, True, id="creates so many files"),
    ],
)
def test_a_command_that_only_waits_gets_no_speed(seconds, own_s, mount_s, has_share):
    made = []
    for cell, length_s in zip((PLAIN, level(0), level(1)), seconds, strict=True):
        mount_us = 0 if cell is PLAIN else mount_s * 1e6
        used = {"client_cpu_us_per_op": own_s * 1e6 + mount_us, "mount_cpu_us_per_op": mount_us}
        made += rows(cell, Figures(seconds=length_s, system_calls=30, **used), case=JOB)
    assert (FIRST_LEVEL in summarize(made)[1].shares) == has_share
