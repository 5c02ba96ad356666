"""Which records share a table, and what a row says about where it comes from."""

import csv

import pytest

from qunfs.bench.harness.result_format import document, save
from qunfs.bench.harness.targets import set_level_shares
from qunfs.bench.report import csv_export, level_cells, level_plot, overview, selection
from tests.support.commands import here
from tests.support.comparisons import comparison, measured, table_of

pytestmark = pytest.mark.quick


def made(*records, **versions):
    return document("levels", records) | {"versions": {"qunfs": "1", "commit": "a", "compiled": True} | versions}


def column(name, *documents):
    return [row[name] for row in csv.DictReader(csv_export.of_levels(documents).splitlines())]


@pytest.mark.parametrize("b", [0, 1])
@pytest.mark.parametrize("build", [{"qunfs": "2"}, {"commit": "b"}, {"compiled": False}])
def test_builds_are_neither_dropped_nor_divided(b, build):
    documents = [made(measured("postmark", 0, "healthy", 9)), made(measured("postmark", b, "healthy", 3), **build)]
    assert column("postmark_share_of_first", *documents) == ["1", "1"]
    assert len(set(zip(*(column(name, *documents) for name in ("version", "commit", "compiled")), strict=True))) == 2


def test_a_cell_that_was_measured_again_is_shown_twice_and_a_copy_once(tmp_path):
    for name, per_s in {"before": 9, "after": 3, "copy": 3}.items():
        save(made(measured("postmark", 0, "healthy", per_s)), tmp_path / f"{name}.json")
    text = here("bench", "report", tmp_path, "--out", tmp_path / "page")[1].partition(overview.TITLE)[2]
    assert sorted(line.split()[-1] for line in text.splitlines() if line.startswith("b=0")) == ["3.00", "9.00"]


def test_a_sweep_is_shown_side_by_side_in_absolute_units():
    records = [measured("postmark", b, "healthy", 60 / (b + ms), delay_ms=ms) for b in (0, 1) for ms in (1, 5)]
    variants = overview.variants(selection.tables([made(*records)]))
    assert [row[3] for row in overview.rows(variants)[1:]] == ["60.0", "12.0", "30.0?", "10.0?"]
    (panel,) = level_plot.side_by_side(variants)
    assert [(line.label[0], line.y) for line in panel.lines] == [("1", [60, 30]), ("5", [12, 10])]


@pytest.mark.parametrize(
    ("codes", "more", "fault", "state"),
    [
        ([], {}, "healthy", "healthy"),
        (["SERVER_LIES"], {}, "lying", "1 lying"),
        (["SERVER_LIES", "REPLICA_DOWN"], {"fault": "dead", "struck": [1]}, "lying", "1 lying, 1 dead"),
        (["BLOCK_SERVER_DOWN"], {}, "degraded", "degraded"),
    ],
)
def test_a_users_cluster_with_problems_is_not_healthy(codes, more, fault, state):
    problems = [{"code": code, "server": server, "summary": code} for server, code in enumerate(codes)]
    records = [measured("postmark", 2, "healthy", 9, cluster="/c", problems=problems) | more]
    assert level_cells.rows(table_of(records))[1][3] == state
    assert column("fault", made(*records)) == [fault]
    assert [row["fault"] for row in csv.DictReader(csv_export.of_runs([made(*records)]).splitlines())] == [fault]


@pytest.mark.parametrize("runs", [1, 2, 3])
def test_table_csv_and_plot_agree_on_what_is_uncertain(runs):
    records = [one | {"runs": one["runs"] * runs} for one in comparison() if one["fault"] == "healthy"]
    table = table_of(records)
    expected = [False, runs < 3, runs < 3]
    assert ["?" in row[4] for row in level_cells.rows(table)[1:]] == expected
    assert [text == "1" for text in column("postmark_uncertain", made(*records))] == expected
    assert [place in level_plot.measured(table)[0].lines[0].uncertain for place in range(3)] == expected


def test_liars_beside_dead_servers_have_a_row_that_counts_both():
    records = [measured("postmark", 1, "lying+dead", 9, t=3, struck=[1, 2, 3])]
    assert level_cells.rows(table_of(records))[1][3] == "1 lying, 2 dead"
    assert [column(name, made(*records)) for name in ("servers_lying", "servers_down")] == [["1"], ["2"]]


def test_builds_that_ran_workloads_of_other_sizes_are_labelled_so():
    documents = [made(measured("postmark", 0, "healthy", 9, files=n), commit=at) for at, n in (("a", 50), ("b", 5000))]
    assert sorted(overview.variants(selection.tables(documents))) == ["commit a, files 50", "commit b, files 5000"]


def test_each_step_of_a_job_has_its_own_uncertainty():
    def run(*rates):
        return {"ops_per_s": 10, "parts": [{"ops_per_s": rate} for rate in rates]}

    first = {"b": 0, "t": 0, **run(10, 10), "runs": [run(10, 10)] * 3}
    second = {"b": 1, "t": 1, **run(5, 5), "runs": [run(5, 1), run(5, 5), run(5, 9)]}
    set_level_shares([first, second])
    assert [part["uncertain"] for part in (second, *second["parts"])] == [False, False, True]
