"""Where a command's rows go, and how its tables fit a terminal."""

import json
from collections import Counter
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from qunfs.bench.commands.outputs import Outputs, command_output
from qunfs.bench.commands.progress import BenchmarkProgress
from qunfs.bench.commands.terminal import lines_of
from qunfs.bench.report import plot
from qunfs.bench.report.tables import Table
from qunfs.protocol.model.errors import LocalError
from tests.support.bench_rows import level, rows, sliced
from tests.support.commands import here


def outputs(context=None, **params):
    return nullcontext(Outputs(context or SimpleNamespace(params=params, meta={}), "compare", BenchmarkProgress()))


def names(directory):
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())


@pytest.mark.full
def test_a_comparison_writes_all_forms_and_report_reads_them(tmp_path, capsys):
    with outputs(out=tmp_path, json_to="-", quick=True) as made:
        made.save(sliced(), [])
        made.finish(sliced(), ["a run"])
    document = json.loads(capsys.readouterr().out)
    assert (document["levels"], document["missed"], document["quick"]) == (document["results"], ["a run"], True)
    assert names(tmp_path) == [*(f"levels.{kind}" for kind in ("csv", "json", "md", "png", "svg")), "report.html"]
    (tmp_path / "cut.json").write_text("{")
    code, text = here("bench", "report", tmp_path)
    assert (code, " 40% " in text, "cut.json" in (tmp_path / "report.html").read_text()) == (0, True, True)


def test_earlier_results_move_only_when_something_is_written_and_only_once(tmp_path):
    context = SimpleNamespace(params={"out": tmp_path}, meta={})
    (tmp_path / "mine.json").write_text("{}")
    for _ in range(2):
        with outputs(context) as made:
            (command_output(context) / "run.txt").touch()
            made.save(rows(level(0), 1), [])
            made.save(rows(level(0), 1, 2), [])
        with outputs(context):
            pass
    own = ["command-output/run.txt", "levels.json"]
    assert names(tmp_path) == sorted([*own, *(f"earlier-1/{name}" for name in own), "mine.json"])


def test_an_interruption_leaves_the_rounds_so_far_and_no_empty_file(tmp_path):
    with outputs(json_to=str(tmp_path / "a.json")) as made:
        assert names(tmp_path) == []
        made.save(rows(level(0), 1, 2), [])
    assert json.loads((tmp_path / "a.json").read_text())["repeat"] == 2


@pytest.mark.parametrize(("name", "place"), [("json_to", "no/a"), ("json_to", "."), ("plot_to", "f/a"), ("out", "f")])
def test_a_place_that_cannot_be_written_is_named_before_any_run(tmp_path, monkeypatch, name, place):
    monkeypatch.setattr(plot, "find_spec", lambda _: True)  # The quick tier does not install matplotlib.
    (tmp_path / "f").touch()
    with pytest.raises(LocalError, match=tmp_path.name), outputs(**{name: str(tmp_path / place)}):
        pass


def test_without_matplotlib_only_the_plots_are_missing(tmp_path, monkeypatch):
    monkeypatch.setattr(plot, "find_spec", lambda _: None)
    with pytest.raises(LocalError, match="matplotlib"), outputs(plot_to=tmp_path):
        pass
    with outputs(out=tmp_path) as made:
        made.finish(sliced(), [])
    assert names(tmp_path) == ["levels.csv", "levels.json", "levels.md", "report.html"]


@pytest.mark.parametrize("width", [60, 80, 132])
def test_a_wide_table_fits_with_all_its_words_and_numbers(width):
    head = ["where", "what", *(f"transactions/s of-{number}" for number in range(12))]
    keys = [("[bold]one", "-"), ("a label that is much longer than a third of the screen",) * 2]
    cells = [[*key, *(f"{1_067_000 + len(key[0]) * step:,}*" for step in range(12))] for key in keys]
    text = "\n".join(lines_of(Table("", "", head, cells, 2), width))
    assert max(map(len, text.splitlines())) <= width
    assert not Counter(" ".join([*head, *cells[0], *cells[1]]).split()) - Counter(text.split())
    assert all("[bold]one" in part for part in text.split("\n\n"))
