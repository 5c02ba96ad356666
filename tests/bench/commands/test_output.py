"""The printer of the benchmarks' tables."""

import re
from collections import Counter

import pytest

from qunfs.bench.commands.output import sink
from qunfs.bench.commands.report import print_levels
from qunfs.bench.commands.terminal_table import print_table
from qunfs.bench.harness.result_format import document
from qunfs.cli import text_layout
from tests.support.commands import here
from tests.support.comparisons import comparison


@pytest.mark.parametrize("width", [60, 80, 132])
def test_a_wide_table_fits_with_all_its_words_and_numbers(capsys, monkeypatch, width):
    monkeypatch.setattr(text_layout, "COLUMNS", width)
    head = ["where", "empty", *(f"transactions/s of-{number}" for number in range(12))]
    names = ["[bold]one", "a label that is much longer than a third of the screen"]
    rows = [[name, "-", *(f"{1_067_000 + len(name) * step:,}*" for step in range(12))] for name in names]
    print_table(head, rows)
    text = capsys.readouterr().out
    assert max(map(len, text.splitlines())) <= width
    assert set(Counter(" ".join([*head, *rows[0], *rows[1]]).split()) - Counter(text.split())) == {"empty", "-"}
    assert all("[bold]one" in part for part in text.split("\n\n"))


def test_a_command_with_a_liar_and_a_prediction_fits_a_terminal(capsys):
    head = ["level", "state", "seconds", "spread", "speed", "predicted", "lies", "round trips", "mount s", "servers s"]
    row = ["b=1, t=2", "1 lying", "12.34*", "12.01-13.56", "45%?", "85% +-13", "1,234", "12,345", "10.05", "20.08"]
    print_table(head, [row])
    last = capsys.readouterr().out.splitlines()[-1]
    assert (last.split(), len(last) <= 80) == (" ".join(row).split(), True)


def test_the_table_of_levels_with_a_prediction_fits_a_terminal(capsys):
    records = comparison()
    for one in records:
        one |= {"predicted_share": 1, "predicted_error": 0.15, "predicted_ops_per_s": 100}
    print_levels([document("levels", records)])
    last = capsys.readouterr().out.split("\n\n")[-1]
    assert {"PostMark", "predicted", "stall"} <= set(last.split())


@pytest.mark.parametrize(
    "rows",
    [[["x" * 100, "1"], ["y", "2"]], [[*["1,000,000"] * 12, last] for last in "12"]],
    ids=["a long word", "only the last column differs"],
)
def test_any_table_fits_80_columns_in_a_pipe(capsys, rows):
    print_table(["head"] * len(rows[0]), rows)
    assert max(map(len, capsys.readouterr().out.splitlines())) <= 80


def test_the_help_begins_with_a_users_own_job_and_then_the_paper():
    sections = [re.findall(r"^  (\S+)", part, re.MULTILINE) for part in here("bench", "--help")[1].split("\n\n")]
    assert sections[-3:-1] == [["compare", "postmark", "report"], ["counter", "contention", "nfs"]]


@pytest.mark.parametrize("is_written", [True, False])
def test_an_interruption_removes_a_new_result_file_only_while_it_is_empty(tmp_path, is_written):
    def interrupted():
        with sink(str(tmp_path / "new.json")) as out:
            if is_written:
                out.only_json(document("counter", []))
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert (tmp_path / "new.json").exists() == is_written
