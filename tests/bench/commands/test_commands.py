"""Each benchmark at a tiny size, with real replicas: what it reports, and that nothing is left of it."""

import json
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from tests.bench.commands.commands import TIMEOUT_S, bench, place, result
from tests.support.programs import needs_fuse

__all__ = ["place"]


pytestmark = pytest.mark.long


TOP = {
    "workload", "b", "t", "n", "q", "clients", "durability", "ops_per_s", "latency_us", "server_cpu_us_per_request",
    "client_cpu_us_per_op", "wire_bytes_per_op", "round_trips_per_op", "projected_ops_per_s",
}  # fmt: skip
ONCE = ("--warm-up", "0.1", "--attempts", "1")
QUICK = ("--seconds", "0.3", *ONCE)


@pytest.mark.full
def test_counter_prints_one_document(place: Path) -> None:
    words = ("counter", "--faults", "1", "--clients", "1", *QUICK, "--repeat", "2", "--durability=async", "--in", place)
    made = result(*words)
    assert made.keys() >= TOP
    assert (made["workload"], made["b"], made["t"], made["n"], made["q"]) == ("counter", 1, 1, 6, 5)
    assert made["latency_us"].keys() >= {"p50", "p90", "p99", "p99.9"}
    assert 0 < made["latency_us"]["p50"] <= made["latency_us"]["p99.9"]
    assert made["server_cpu_us_per_request"].keys() == {"median", "max"}
    assert 0.99 < made["round_trips_per_op"] < 2
    assert made["wire_bytes_per_op"] > 1000
    assert made["fsyncs_per_op"] == 0  # async
    (record,) = made["results"]
    assert [run["operations"] > 0 for run in record["runs"]] == [True, True]
    projected = [
        6 / 5 / (run["server_cpu_us_per_request"]["max"] * 1e-6 * run["round_trips_per_op"]) for run in record["runs"]
    ]
    assert made["projected_ops_per_s"] == pytest.approx(sum(projected) / 2, rel=0.001)


def test_counter_over_levels_clients_and_processes(place: Path) -> None:
    made = result(
        "counter", "--faults", "0", "--clients", "1,3", "--processes", "2", "--operation", "fetch", *QUICK,
        "--durability", "sync", "--in", place,
    )  # fmt: skip
    assert [(one["b"], one["clients"], one["processes"]) for one in made["results"]] == [(0, 1, 1), (0, 3, 2)]
    assert "ops_per_s" not in made
    assert {one["operation"] for one in made["results"]} == {"fetch"}


def test_updates_that_must_survive_are_brought_to_the_disk(place: Path) -> None:
    made = result("counter", "--faults", "0", "--clients", "1", *ONCE, "--seconds", "2", "--in", place)
    assert made["fsyncs_per_op"] == pytest.approx(1, rel=0.3)


def test_counter_draws_plots_and_prints_a_table(place: Path, tmp_path: Path) -> None:
    plots = tmp_path / "plots"
    file = tmp_path / "counter.json"
    brief = (*ONCE, "--seconds", "3")  # A projection needs a measurable CPU time, even on a busy machine.
    ended = bench("counter", "--faults", "1", "--clients", "1", *brief, "--in", place, "--plot", plots, "--json", file)
    assert ended.returncode == 0, ended.stderr
    assert "projected" in ended.stdout
    assert json.loads(file.read_text()).keys() >= TOP
    names = {path.name for path in plots.iterdir()}
    assert names == {"counter.png", "counter.svg"}


def test_details_change_one_thing_at_a_time(place: Path) -> None:
    made = result("counter", "--details", "--faults", "1", "--clients", "1", *ONCE, "--seconds", "1", "--in", place)
    by_variant = {one["variant"]: one for one in made["results"]}
    assert list(by_variant) == [
        "Q/U", "uncached OHS", "random quorums", "0-compute authenticators", "no authenticators"
    ]  # fmt: skip
    assert by_variant["uncached OHS"]["round_trips_per_op"] > 1.9
    assert by_variant["Q/U"]["round_trips_per_op"] < 1.5
    assert by_variant["random quorums"]["peer_bytes_per_op"] > by_variant["Q/U"]["peer_bytes_per_op"]
    assert all(one["compiled"] is False for one in made["results"])


def test_no_authenticators_saves_their_bytes(place: Path) -> None:
    """With one server: on a busy machine the histories of several differ, and requests show them all."""
    made = result("counter", "--details", "--faults", "0", "--clients", "1", *QUICK, "--in", place)
    sizes = {one["variant"]: one["wire_bytes_per_op"] / one["requests_per_op"] for one in made["results"]}
    assert sizes["Q/U"] - sizes["no authenticators"] == pytest.approx(2 * 15, abs=10)  # a MAC each way, but for a byte


def test_postmark_straight_at_the_service(place: Path) -> None:
    made = result("postmark", "--direct", "--files", "10", "--transactions", "30", "--attempts", "1", "--in", place)
    assert made.keys() >= TOP
    assert (made["variant"], made["operations"], made["transactions"]) == ("direct", 30, 30)
    assert made["read"] + made["appended"] == 30
    assert made["created"] == made["deleted"]


def test_direct_calls_that_would_end_early_give_no_figure(place):
    done = bench("postmark", "--direct", "-b", 0, "--files", 5, "--in", place)
    assert done.returncode == 1
    assert "PostMark runs out of files after 11 transactions" in done.stderr


@needs_fuse
def test_postmark_through_fuse_with_its_floor(place: Path) -> None:
    made = result(
        "postmark", "--floor", "--files", "10", "--transactions", "30", "--timeout", "5", "--attempts", "1",
        "--in", place,
    )  # fmt: skip
    ours, believing, passthrough, directory = made["results"]
    assert [one["variant"] for one in made["results"]] == ["fuse", "fuse, nocto", "passthrough", "directory"]
    counts = ("created", "read", "appended", "deleted")
    assert len({tuple(one[name] for name in counts) for one in made["results"]}) == 1
    assert ours["b"] == 1
    assert passthrough["b"] is directory["b"] is None
    for one in (ours, believing):
        assert one["share_of_passthrough"] == pytest.approx(one["ops_per_s"] / passthrough["ops_per_s"], rel=0.01)
    assert ours["kernel_timeout_s"] == 5
    assert ours["server_cpu_us_per_request"]["max"] > 0


@needs_fuse
def test_opens_ask_no_more_with_nocto(place: Path) -> None:
    """Without delegations, which save the same queries, and with one server, which has no peers to ask."""
    made = result(
        "postmark", "--floor", "--faults", "0", "--files", "10", "--transactions", "30", "--timeout", "60",
        "--attempts", "1", "--also", "nodeleg", "--also", "nodeleg,nocto", "--in", place,
    )  # fmt: skip
    trips = {one["variant"]: one["round_trips_per_op"] for one in made["results"]}
    assert trips["fuse, nodeleg,nocto"] < trips["fuse, nodeleg"] - 0.5


@needs_fuse
def test_a_misspelt_mount_option_costs_no_run_of_postmark(place: Path) -> None:
    done = bench("postmark", "-b", 0, "--files", 5, "--transactions", 10, "--floor", "--also", "nokto", "--in", place)
    assert done.returncode == 1
    assert done.stderr.splitlines()[-1].startswith("qunfs: -o nokto: unknown")
    assert "PostMark:" not in done.stderr


def test_postmark_refuses_options_that_would_have_no_effect(tmp_path: Path) -> None:
    for words, why in (
        (("--directory", tmp_path, "--faults", "2"), "leave out --faults"),
        (("--directory", tmp_path, "--durability", "sync"), "leave out --durability"),
        (("--directory", tmp_path, "--floor"), "leave out --floor"),
        (("--directory", tmp_path, "--nocto"), "leave out --nocto"),
        (("--direct", "--nocto"), "leave out --nocto"),
        (("--directory", tmp_path, "--in", tmp_path), "leave out --in"),
        (("--direct", "--floor"), "leave out --floor"),
        (("--direct", "--timeout", "1"), "leave out --timeout"),
    ):
        ended = bench("postmark", *words)
        assert ended.returncode == 2
        assert why in ended.stderr


def test_contention_has_a_part_for_each_number_of_contenders(place: Path) -> None:
    made = result("contention", "--operation", "increment", *QUICK, "--in", place)
    assert [part["contending_clients"] for part in made["parts"]] == [0, 1, 2, 3, 4]
    first = made["parts"][0]
    last = made["parts"][-1]
    assert first["contending"] is None
    assert last["isolated"] is None
    assert all(part["shared"] is not None for part in made["parts"])
    assert first["isolated"]["mean"] > 0
    assert first["round_trips_per_op"] > 1.9  # histories are read first


@needs_fuse
def test_compare_leaves_results_plots_and_a_page(place: Path, tmp_path: Path) -> None:
    out = tmp_path / "out"
    ended = bench("compare", "--faults", "0,1", "--quick", "--out", out, "--in", place)
    assert ended.returncode == 0, ended.stderr
    assert {"levels.png", "levels.md", "levels.csv", "report.html"} <= {path.name for path in out.iterdir()}
    made = json.loads((out / "levels.json").read_text())
    assert {one["workload"] for one in made["results"]} == {"counter", "pbft", "nfs", "postmark", "contention"}
    on_mounts = [one for one in made["results"] if one["variant"] == "fuse"]
    assert {(one["b"], one["fault"]) for one in on_mounts} == {
        (0, "healthy"),
        (1, "healthy"),
        (1, "lying"),
        (1, "dead"),
    }
    assert {one["b"] for one in made["turns"]["series"] if one["share"] > 0} == {0, 1}
    assert list(made["turns"]["faults"]) == ["lying", "dead"]
    text = (out / "report.html").read_text()
    assert 'src="http' not in text
    (out / "report.html").unlink()
    assert bench("report", out).returncode == 0
    assert (out / "report.html").read_text().partition("<img")[0] == text.partition("<img")[0]


def test_report_needs_results(tmp_path: Path) -> None:
    ended = bench("report", tmp_path)
    assert ended.returncode == 1
    assert ended.stderr.count("\n") == 1
    assert "no results there" in ended.stderr


def test_places_that_cannot_be_written_to_are_named_before_anything_runs(tmp_path: Path) -> None:
    for words in (("--json", tmp_path / "no" / "file"), ("--plot", "/proc/no"), ("--in", "/proc")):
        ended = bench("counter", *words)
        assert ended.returncode == 1
        assert str(words[1]) in ended.stderr
        assert "Traceback" not in ended.stderr


@pytest.mark.parametrize(
    "words", [("--clients", "0"), ("--seconds", "0"), ("--faults", "77"), ("--repeat", "0"), ("--attempts", "0")]
)
def test_values_out_of_range_are_wrong_usage(words: tuple[str, str]) -> None:
    ended = bench("counter", *words)
    assert ended.returncode == 2
    assert words[0] in ended.stderr or "give numbers" in ended.stderr


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(
    "words",
    [
        ("counter", "--clients", "3", "--seconds", "60"),
        pytest.param(("postmark", "--floor"), marks=needs_fuse),
        ("nfs", "--count", "9999"),
    ],
)
def test_an_interrupted_benchmark_leaves_nothing(place: Path, words: tuple[str, ...], number: signal.Signals) -> None:
    command = [sys.executable, "-m", "qunfs.cli.main", "bench", *words, "--faults", "0", "--in", str(place)]
    file = place.parent / "out.json"
    child = subprocess.Popen([*command, "--json", str(file)], stderr=subprocess.PIPE, text=True)
    end = time.monotonic() + TIMEOUT_S
    try:
        while not _is_under_way(place) and child.poll() is None and time.monotonic() < end:
            time.sleep(0.1)
        child.send_signal(number)
        _, errors = child.communicate(timeout=TIMEOUT_S)
    finally:
        child.kill()
        child.wait()
    assert child.returncode == 130, errors
    assert "nothing is left behind" in errors
    assert "Traceback" not in errors
    assert not file.exists()


def _is_under_way(place: Path) -> bool:
    """Whether client processes or PostMark run already."""
    return any(place.glob("qunfs-*/qunfs-*/scratch/*"))


def test_shared_counters_are_compared_with_the_baseline(place: Path) -> None:
    records = result("counter", "--clients", "4", "--counters", "2", "--pbft", *QUICK, "--in", place)["results"]
    for ours, theirs in (records[:2], records[2:]):
        assert (ours["workload"], theirs["workload"], ours["counters"], theirs["counters"]) == ("counter", "pbft", 2, 2)
        assert ours["share_of_pbft"] == _ratio(ours, theirs)


def test_the_baseline_meets_separate_clients_and_then_shared_connections(place: Path) -> None:
    records = result("counter", "--clients", "1,17", "--pbft", *QUICK, "--in", place)["results"]
    assert [(one["workload"], one["clients"], one["connections"]) for one in records] == [
        (workload, *load) for load in ((1, 1), (17, 17), (17, 1)) for workload in ("counter", "pbft")
    ]
    assert sorted(one["workload"] for one in records if one.get("peak")) == ["counter", "pbft"]
    assert not any(one.get("peak") for one in records[4:])


def _ratio(one: dict[str, Any], other: dict[str, Any]) -> object:
    return pytest.approx(one["ops_per_s"] / other["ops_per_s"], rel=0.01) if other["ops_per_s"] else None


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("work --steps untar,zip", "'zip' is not a step"),
        ("counter --pbft --faults 0", "--pbft needs"),
    ],
)
def test_what_cannot_be_compared_is_refused(words: str, why: str) -> None:
    ended = bench(*words.split())
    assert ended.returncode == 2
    assert why in ended.stderr
