"""Results as CSV, and users' text in all forms of the report."""

import csv
import io

import pytest

from qunfs.bench.harness.result_format import document, save
from qunfs.bench.harness.targets import set_level_shares
from qunfs.bench.report import csv_export, html_page
from qunfs.bench.report.markdown import markdown
from tests.support.bench_results import record
from tests.support.commands import here
from tests.support.comparisons import comparison, measured


def parsed(text, *names):
    return [[row[name] for name in names] for row in csv.DictReader(io.StringIO(text.removeprefix("\ufeff")))]


def timed(command):
    runs = [{"seconds": seconds, "lies": 0, "latency_us": {}} for seconds in (1, 2, 4)]
    return document("levels", [record("command", 0, seconds=2, run=command, runs=runs)])


def test_each_run_has_one_row_of_plain_numbers(tmp_path):
    records = [record("work", 0, 1e6, tiny=1e-7), record("work", 1, 2.5e5)]
    set_level_shares(records)
    save(document("work", records), tmp_path / "a.json")
    assert here("bench", "report", tmp_path / "a.json", tmp_path, "--csv", tmp_path / "out")[0] == 0
    assert parsed((tmp_path / "out").read_text(), "b", "round", "ops_per_s", "tiny", "share_of_first_level") == [
        ["0", "1", "1000000", "0.0000001", "1"],
        ["0", "2", "1200000", "0.0000001", "1"],
        ["1", "1", "250000", "", "0.25"],
        ["1", "2", "300000", "", "0.25"],
    ]


def test_the_table_of_levels_has_values_and_shares():
    text = csv_export.of_levels([document("levels", comparison())])
    rows = parsed(text, "b", "fault", "postmark_transactions_per_s", "postmark_share_of_first")
    assert (len(rows), rows[-1]) == (7, ["2", "lying", "80", "0.2"])
    assert parsed(csv_export.of_levels([timed("x")]), "min_seconds", "seconds", "max_seconds") == [["1", "2", "4"]]


def test_a_row_counts_the_servers_that_were_down_and_names_unlike_settings():
    second = measured("postmark", 2, "dead", 5, cluster="/b", struck=[7], contents="replicated")
    text = markdown([document("levels", [measured("postmark", 1, "healthy", 10, cluster="/a"), second])])
    assert "| b=2 (b, replicated contents) | 11 | 2 dead or lying | 1 dead | 50%? (5.0/s) |" in text


def test_no_number_of_dead_servers_hides_another_and_each_run_has_its_own():
    def having(*struck):
        one = measured("postmark", 2, "dead", 5, cluster="/c", struck=struck)
        return document("levels", [one | {"runs": [*one["runs"], one["runs"][0] | {"silent": [*struck]}]}])

    documents = [having(1), having(1, 2)]
    assert sorted(parsed(csv_export.of_levels(documents), "servers_down")) == [["1"], ["2"]]
    assert parsed(csv_export.of_runs(documents), "servers_down") == [["0"], ["1"], ["0"], ["2"]]


@pytest.mark.parametrize("command", ["=1+1", "-x", "@a", "\t=1", '+"ä",\n=2', "007", "1-2", "true"])
def test_a_command_stays_text_in_a_spreadsheet(command):
    for export in (csv_export.of_runs, csv_export.of_levels):
        assert parsed(export([timed(command)]), "run")[0] == [f"'{command}"]


def test_a_command_stays_text_in_the_report(monkeypatch):
    monkeypatch.setattr(html_page, "why_no_plots", lambda: "they are slow")
    documents = [timed("cat <script> | `x`\n# y")]
    assert "cat &lt;script&gt;" in html_page.page(documents, [])
    assert r"cat \<script> \| \`x\`\\n# y" in markdown(documents)
