import json
from pathlib import Path

import pytest

from qunfs.bench.harness import result_format
from qunfs.bench.harness.result_format import CONFIGURATION, MEASURED
from qunfs.host import proc_files
from qunfs.protocol.model.errors import LocalError


def run(ops_per_s: float = 10.0, disturbed: bool = False) -> result_format.Figures:
    figures = dict.fromkeys(MEASURED, 1.0)
    return {
        **figures,
        "ops_per_s": ops_per_s,
        "latency_us": {"p50": 2 * ops_per_s, "p99": None},
        "disturbed": disturbed,
    }


def record(*runs: result_format.Figures) -> result_format.Figures:
    return result_format.record(
        {**dict.fromkeys(CONFIGURATION), "workload": "counter", "b": 1, "clients": 1}, list(runs)
    )


def test_a_record_has_the_medians_and_keeps_the_runs() -> None:
    made = record(run(10), run(30), run(20, disturbed=True))
    assert made["ops_per_s"] == 20
    assert made["latency_us"] == {"p50": 40, "p99": None}
    assert made["disturbed"]
    assert made["repeat"] == len(made["runs"]) == 3


@pytest.mark.full
def test_one_result_shows_at_the_top_of_a_document_too() -> None:
    alone = result_format.document("counter", [record(run())])
    assert (alone["ops_per_s"], alone["b"], alone["schema_version"]) == (10, 1, result_format.SCHEMA_VERSION)
    assert result_format.complaints(alone) == []
    two = result_format.document("counter", [record(run()), record(run())])
    assert "ops_per_s" not in two
    assert len(two["results"]) == 2
    assert json.loads(result_format.as_text(two)) == two


@pytest.mark.full
@pytest.mark.parametrize(("scope", "may_trace"), [("0", True), ("3", False)])
def test_a_document_says_whether_yama_slows_mounts(scope, may_trace, tmp_path, monkeypatch) -> None:
    (tmp_path / "yama").mkdir()
    (tmp_path / "yama/ptrace_scope").write_text(scope)
    monkeypatch.setattr(proc_files, "_SETTINGS", str(tmp_path))
    monkeypatch.setattr(proc_files, "_may_have_yama", lambda: True)
    assert result_format.document("counter", [record(run())])["machine"]["may_trace"] is may_trace


@pytest.mark.parametrize(
    ("value", "shown"), [(0, 0), (123456.789, 123457), (12.3456789, 12.346), (0.000123456789, 0.00012346), (7.0, 7)]
)
def test_figures_have_no_digits_that_mean_nothing(value: float, shown: float) -> None:
    assert result_format.significant(value) == shown


def test_other_files_are_refused_in_one_line(tmp_path: Path) -> None:
    path = tmp_path / "a.json"
    for text, why in (
        ("nonsense", "not JSON"),
        ("{}", "not a result"),
        ('{"schema": "qunfs-bench", "schema_version": 99}', "schema version 99"),
        ('{"schema": "qunfs-bench", "schema_version": 1, "results": []}', "no results"),
        ('{"schema": "qunfs-bench", "schema_version": 1, "results": [{}]}', "result 0 lacks workload"),
    ):
        path.write_text(text)
        with pytest.raises(LocalError, match=why):
            result_format.read(path)
    with pytest.raises(LocalError, match="No such file"):
        result_format.read(tmp_path / "absent.json")


@pytest.mark.full
def test_a_document_is_written_whole_or_not_at_all(tmp_path: Path) -> None:
    made = result_format.document("counter", [record(run())])
    result_format.save(made, tmp_path / "a.json")
    assert result_format.read(tmp_path / "a.json") == made
    assert [path.name for path in tmp_path.iterdir()] == ["a.json"]
    result_format.save(made, Path("/dev/null"))
    with pytest.raises(LocalError, match="name another file"):
        result_format.save(made, tmp_path / "no" / "b.json")


@pytest.mark.full
def test_a_directory_is_read_whole(tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="no results there; make some with"):
        result_format.read_all(tmp_path)
    with pytest.raises(LocalError, match="name a directory"):
        result_format.read_all(tmp_path / "absent")
    (tmp_path / "other.json").write_text("{}")
    (tmp_path / "a.json").write_text(result_format.as_text(result_format.document("counter", [record(run())])))
    assert [one["workload"] for one in result_format.read_all(tmp_path)] == ["counter"]
