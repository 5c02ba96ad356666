"""The JSON format: what is written is read back, and so are the results of earlier releases."""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs.bench.measure.summary import summarize
from qunfs.bench.report import csv_format, json_format, tables
from qunfs.bench.rows import Cell, Facts, Figures, Kind
from qunfs.protocol.model.errors import LocalError
from tests.support.bench_rows import COUNTER, PLAIN, level, rows, shares, sliced, timed

RELEASED = Path(__file__).with_name("released_results")
FIGURES = Path(__file__).parents[3] / "docs/figures"
EXTRA = Figures(ops_per_s=5, extra=frozendict({"created": 3, "shared.p99.9": 1.5, "room.disk, MB": 2, "unit": "x"}))
LIAR = Facts(problems=({"code": "SERVER_LIES", "server": 1, "summary": "lies"},), struck=(2,))


def written(made):
    return json.loads(json_format.as_text(json_format.document("levels", summarize(made))))


def read(document):
    results = json_format.Results()
    results.add(Path("a.json"), document)
    return results.rows


@pytest.mark.parametrize(
    "made",
    [
        sliced(),
        sliced(COUNTER) + sliced(replace(COUNTER, clients=16)),
        timed(PLAIN, 1) + timed(level(0), 2) + timed(level(1), 4),
        timed(level(0), 2, metric=(5, True, "us")),
        rows(level(1), EXTRA, EXTRA) + rows(level(1), 1, EXTRA, part="untar"),
        rows(level(1), 1)
        + rows(level(1, also="a,b"), 2)
        + rows(Cell(kind=Kind.RIVAL, rival="nfs"), 3)
        + rows(PLAIN, 4),
        rows(level(1), 1, case=COUNTER) + rows(level(1, kind=Kind.PBFT), 2, case=COUNTER),
        rows(level(1, cluster="/c"), 1) + rows(level(1, "lying", cluster="/c"), 2, facts=LIAR, first_round=2),
    ],
    ids=["slices", "counters", "command", "metric", "parts", "rivals", "pbft", "cluster"],
)
def test_a_document_is_the_same_after_it_was_read(made):
    document = written(made)
    again = written(read(document))
    assert (again["results"], again.get("plain")) == (document["results"], document.get("plain"))
    assert shares(read(document)) == shares(made)


def test_the_keys_that_programs_read():
    document = written(rows(level(1), EXTRA) + rows(level(1), 1, part="untar"))
    (record,) = document["results"]
    assert (document["ops_per_s"], document["files"], record["repeat"], record["variant"]) == (5, 50, 1, "fuse")
    assert (record["shared"], record["room"]) == ({"p99.9": 1.5}, [{"what": "disk, MB", "figure": 2}])
    assert record["parts"][0]["operation"] == record["runs"][0]["parts"][0]["operation"] == "untar"
    turns = written(sliced())["turns"]
    assert [(one["b"], one["share"]) for one in turns["faults"]["dead"]["series"]] == [(0, 1), (1, 0.4)]


def test_the_report_follows_the_runs_and_the_plain_ones_stay_out_of_the_results():
    document = written(timed(PLAIN, 1) + timed(level(0), 2) + timed(level(1), 4))
    assert (document["plain_seconds"], len(document["results"])) == (1, 2)
    for run in document["results"][1]["runs"]:
        run["seconds"] = 8
    assert shares(read(document)) == [1, 0.25]


@pytest.mark.parametrize(
    "path", sorted([*RELEASED.glob("*.json"), *FIGURES.glob("*.json")]), ids=lambda path: path.stem
)
def test_earlier_results_open_and_keep_their_shares(path):
    stored = json.loads(path.read_text())
    lines = summarize(read(stored))
    assert all([tables.report(lines).tables, csv_format.of_lines(lines), csv_format.of_runs(lines)])
    records = [record for _, record in json_format.records_of(lines)]
    assert len(records) == len(stored["results"])
    for name in {name for old in stored["results"] for name in old if "share" in name and "predicted" not in name}:
        old, new = (sorted(one[name] for one in side if one.get(name)) for side in (stored["results"], records))
        assert new == pytest.approx(old, rel=1e-3), name


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_an_editors_encoding_is_read_and_a_copy_counts_once(tmp_path, encoding):
    for name in ("a", "sorted"):
        text = json.dumps(written(sliced()), indent=1, sort_keys=name == "sorted")
        (tmp_path / f"{name}.json").write_text(text, encoding, newline="\r\n")
    assert shares(json_format.read([tmp_path], pytest.fail).rows) == [1, 0.5, 0.4]


@pytest.mark.parametrize(
    ("good", "bad"),
    [
        *(('"ops_per_s": 70', f'"ops_per_s": {odd}') for odd in ('"x"', "NaN", "")),
        *(('"t": 1', '"t": "<script>"'), ('"clients": 1', '"clients": null'), ('"values": [', '"values": [[],')),
        *(('"finished"', '"finis"'), ("qunfs-bench", "qunfs-bunch"), ('"schema_version": 1', '"schema_version": 9')),
        ('"repeat"', '"parts": 1, "repeat"'),
    ],
)
def test_a_damaged_file_is_named_and_another_programs_is_passed_over(tmp_path, good, bad):
    text = json_format.as_text(written(sliced()))
    for name, content in {"whole": text, "bad": text.replace(good, bad), "foreign": '{"name": "theirs"}'}.items():
        (tmp_path / f"{name}.json").write_text(content)
    damaged = []
    assert len(json_format.read([tmp_path], damaged.append).rows) == len(sliced())
    assert ["bad.json" in why for why in damaged] == [True]
    for name in ("bad.json", "foreign.json", "absent"):
        with pytest.raises(LocalError, match=name):
            json_format.read([tmp_path / name], pytest.fail)


@pytest.mark.parametrize("order", [1, -1])
def test_a_group_of_figures_may_be_null_in_some_runs(order):
    each = [Figures(ops_per_s=1, extra=frozendict(extra)) for extra in ({"shared": None}, {"shared.mean": 2})]
    assert written(rows(level(1), *each[::order]))["shared"] == {"mean": 2}
