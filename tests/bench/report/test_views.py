"""Tables, sentences, CSV, plots and pages agree, and keep users' text as text."""

import csv
import io
import re
from dataclasses import replace

import pytest

from qunfs.bench.measure.summary import summarize
from qunfs.bench.report import csv_format, pages, paper, plot, tables
from qunfs.bench.rows import Facts, Figures
from tests.support.bench_rows import COUNTER, JOB, PLAIN, level, origin, rows, sliced, timed


def column(table, heading):
    return [row[table.head.index(heading)] for row in table.rows]


def parsed(text, name):
    return [row.get(name) for row in csv.DictReader(io.StringIO(text.removeprefix("\ufeff")))]


@pytest.mark.parametrize("repeat", [1, 2, 3])
def test_all_views_agree_on_what_is_uncertain(repeat):
    lines = summarize(timed(PLAIN, 10) + timed(level(0), 11, repeat=repeat) + timed(level(1), 14, repeat=repeat))
    (table,) = tables.report(lines).tables
    assert column(table, "speed") == ["100%", "79%" + "?" * (repeat < 3)]
    assert parsed(csv_format.of_lines(lines), "uncertain") == ["0", str(int(repeat < 3))]
    assert parsed(csv_format.of_lines(lines), "share_of_first") == ["1", "0.78571"]
    assert re.findall(r"\d+%", " ".join(table.sentences)) == ["21%"] * (repeat == 3)


def test_a_command_of_fixed_length_has_no_speed_anywhere():
    lines = summarize(timed(PLAIN, 2, 90000) + timed(level(0), 2, 3000) + timed(level(1), 2, 1000))
    (table,) = tables.report(lines).tables
    assert ("%" in str(table), "--metric" in str(table.notes)) == (False, True)
    assert parsed(csv_format.of_lines(lines), "share_of_first") == [None, None]


def test_levels_and_faults_have_their_costs_beside_the_papers():
    (table,) = tables.report(summarize(sliced())).tables
    assert column(table, "state") == ["healthy", "healthy", "1 dead"]
    assert column(table, "paper's added ms") == ["0", "1.02", "-"]
    assert re.findall(r"\d+%", " ".join(table.sentences)) == ["50%", "80%"]
    assert [round(paper.THROUGHPUT[name][5] / paper.THROUGHPUT[name][1], 2) for name in ("Q/U", "BFT")] == [0.64, 0.17]


def test_builds_are_named_side_by_side_without_ratios():
    *own, both = tables.report(summarize(rows(level(0), 9) + rows(level(1), 3, origin=origin(commit="b")))).tables
    assert (len(own), column(both, "ops/s"), "%" in str(both)) == (2, ["9.00", "3.00"], False)
    assert [what.split(",")[0] for what in column(both, "what")] == ["commit a", "commit b"]


def test_each_attacked_workload_has_a_table_that_begins_without_attackers():
    made = []
    for variant, speed in (("none", 8), ("barriers", 2)):
        for work in ("contested", "own"):
            settings = frozendict(work=work, attackers=int(variant != "none"))
            case = replace(COUNTER, workload="attack", variant=variant, baseline="none", settings=settings)
            made += [replace(row, case=case) for row in rows(level(1), speed, speed, speed)]
    assert [column(table, "of baseline") for table in tables.report(summarize(made)).tables] == [["100%", "25%"]] * 2


def test_a_groups_latency_has_its_unit_and_the_papers_beside_it():
    case = replace(COUNTER, workload="contention", operation="increment")
    made = []
    for count in (0, 1):
        figures = Figures(ops_per_s=1, extra=frozendict({"contending_clients": count, "isolated.mean": 800 + count}))
        made += [replace(row, case=case) for row in rows(level(1), figures, part=f"{count} contending")]
    (table,) = tables.report(summarize(made)).tables
    assert column(table, "isolated mean us") == ["800", "801"]
    assert column(table, "paper's isolated mean us") == ["693", "709"]


def test_parts_are_rows_and_extra_figures_are_columns():
    parts = rows(level(0), Figures(ops_per_s=2, extra=frozendict(open_ms=3)), part="grep")
    (table,) = tables.report(summarize(rows(level(0), 1) + parts)).tables
    assert (column(table, "what")[1], column(table, "open ms")) == ("grep", ["-", "3"])


@pytest.mark.parametrize(
    ("cell", "facts", "counts"),
    [
        (level(1, "lying+dead", t=3), Facts(), ("1", "2")),
        (level(2, "dead", cluster="/c"), Facts(struck=(7,)), ("0", "1")),
        (level(2, "lying", cluster="/c"), Facts(problems=({"code": "SERVER_LIES", "server": 1},)), ("1", "0")),
    ],
)
def test_a_row_counts_its_faulty_servers(cell, facts, counts):
    lines = summarize(rows(cell, 1, facts=facts))
    for text in (csv_format.of_lines(lines), csv_format.of_runs(lines)):
        assert (*parsed(text, "servers_lying"), *parsed(text, "servers_down")) == counts
    assert "healthy" not in column(tables.report(lines).tables[0], "state")


@pytest.mark.parametrize(
    ("made", "count"),
    [
        (rows(level(0), 1), 0),
        (rows(level(0), 1, facts=Facts(in_memory=True)), 1),
        (rows(level(0), 1, origin=origin(compiled=False)), 1),
        (rows(level(0, hosts=("a",)), 1, facts=Facts(shares_hosts=True)), 1),
        (rows(level(0), Figures(disturbed=True)), 1),
        (rows(level(0), Figures(extra=frozendict(left_running=True))), 1),
    ],
)
def test_warnings(made, count):
    assert len(tables.report(summarize(made)).warnings) == count


def test_each_run_has_one_row_of_plain_numbers():
    text = csv_format.of_runs(summarize(rows(level(0), 1e6, 1e-7)))
    assert (parsed(text, "round"), parsed(text, "ops_per_s")) == (["1", "2"], ["1000000", "0.0000001"])


@pytest.mark.parametrize("command", ["=1+1", "-x", "@a", "\t=1", '+"ä",\n=2', "007", "1-2", "true"])
def test_a_command_stays_text_in_a_spreadsheet(command):
    lines = summarize(timed(level(0), 1, repeat=1, case=replace(JOB, settings=frozendict(run=command))))
    assert parsed(csv_format.of_runs(lines), "run") == parsed(csv_format.of_lines(lines), "run") == [f"'{command}"]


def test_the_axis_has_the_clients_where_they_vary_most():
    def panels(levels, loads):
        cases = [replace(COUNTER, clients=count, settings=frozendict(connections=count)) for count in loads]
        return plot.panels(summarize(row for b in levels for case in cases for row in rows(level(b), 1, case=case)))

    assert [(panel.ticks, len(panel.curves)) for panel in panels((0, 1), (16, 1, 4))] == [(["1", "4", "16"], 2)]
    assert [panel.ticks for panel in panels((1, 0), (1, 16))] == [["b=0", "b=1"]] * 2


@pytest.mark.full
def test_a_page_needs_no_other_file_and_text_stays_text():
    text = "<script> | `x` $x^$\n# \ud800"
    case = replace(JOB, name=text, settings=frozendict(run=text))
    lines = summarize(timed(level(0, cluster=text), 1, case=case))
    report = tables.report(lines, [text])
    page = pages.page(report, lines, [text]).encode()
    assert (b"&lt;script&gt;" in page, b"<script>" in page) == (True, False)
    assert re.findall(rb'(?:src|href)="(\w+):', page) == [b"data"]
    assert r"\<script> \| \`x\` \$x^\$\\n\#" in pages.markdown(report)


def test_each_unit_has_its_own_panel_which_names_it():
    made = timed(level(0), 2, metric=(2, False, "N MiB/s")) + timed(level(1), 2, metric=(900, False, "N KiB/s"))
    assert [re.findall(r"\wiB/s", panel.title) for panel in plot.panels(summarize(made))] == [["MiB/s"], ["KiB/s"]]
