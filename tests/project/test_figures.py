"""The manual's figures are those of the stored results, and only sound results are stored."""

import io
import json
import logging
import os
import re
import runpy
import shutil
import subprocess
import sys
from contextlib import redirect_stderr
from dataclasses import replace
from importlib.machinery import SourceFileLoader
from importlib.util import module_from_spec, spec_from_loader
from pathlib import Path

import pytest

from qunfs.bench.measure.summary import summarize
from qunfs.bench.report import json_format
from qunfs.bench.rows import FUSE, Case, Cell, Facts, Figures, Kind, Latency
from qunfs.bench.system import processes_of
from qunfs.host import mounts
from qunfs.protocol.model.errors import LocalError
from tests.support.bench_rows import COUNTER, POSTMARK, level, origin, rows
from tests.support.programs import needs, needs_fuse

pytestmark = pytest.mark.full

ROOT = Path(__file__).parents[2]
PAGES = ["README.md", "docs/reference/performance.md", "docs/reference/paper.md"]
MAIL = replace(POSTMARK, settings=frozendict(files=50, transactions=60))
RIVALS = [Cell(kind=Kind.RIVAL, rival=name) for name in ("glusterfs", "moosefs")]


def build_figures(*words):
    """Run that script in this process, which imports qunfs and matplotlib only once."""
    command = [str(ROOT / "scripts/build-figures"), *map(str, words)]
    code = 0
    with pytest.MonkeyPatch.context() as patch, redirect_stderr(io.StringIO()) as errors:
        patch.setattr(sys, "argv", command)
        patch.setattr(logging.getLogger("qunfs"), "handlers", [])  # The script sets up both loggers.
        patch.setattr(logging.getLogger("qunfs.cluster.tables"), "propagate", True)
        try:
            runpy.run_path(command[0], run_name="__main__")
        except SystemExit as ended:
            code = ended.code
    return subprocess.CompletedProcess(command, code, None, errors.getvalue())


def document(made, commit="a", processor="made up"):
    machine = frozendict(processor=processor, processors=2, kernel="6.1", virtual=False)
    where = replace(origin(commit=commit, python="3.15"), machine=machine)
    return json_format.document("any", summarize([replace(row, origin=where) for row in made]))


def built(top, *blocks, page="README.md", **results):
    """Return a page with these blocks, built from a document for each part."""
    (top / "docs/figures").mkdir(parents=True, exist_ok=True)
    for part, made in results.items():
        (top / f"docs/figures/{part}.json").write_text(json.dumps(made))
    (top / "README.md").touch()
    (top / page).write_text("".join(f"<!-- figures: {name} -->\nstale\n<!-- end -->\n" for name in blocks))
    ended = build_figures("--root", top)
    assert ended.returncode == 0, ended.stderr
    return (top / page).read_text()


def cells(page):
    """Return the figures in each row of a page's tables."""
    return [line.split(" | ")[1:] for line in re.findall(r"^\| ([^-\s].*) \|$", page, re.MULTILINE)]


@pytest.mark.quick
def test_the_pages_agree_with_the_results():
    ended = build_figures("--check")
    assert ended.returncode == 0, ended.stderr


@pytest.mark.quick
@pytest.mark.parametrize("page", PAGES)
def test_no_figure_is_written_by_hand(page):
    prose = re.sub(r"<!-- figures: .*?<!-- end -->", "", (ROOT / page).read_text(), flags=re.DOTALL)
    assert re.findall(r"\d ?(?:%|/s|(?:[mµ]?s|[KMG]i?B|bytes|times|x)\b)", prose) == []


def test_figures_without_a_result_go_and_a_changed_block_is_noticed(tmp_path):
    page = built(tmp_path, "room", "demo", "summary", "postmark-plot")
    assert "stale" not in page
    assert build_figures("--check", "--root", tmp_path).returncode == 0
    (tmp_path / "README.md").write_text(page.replace("-->\n", "-->\n1", 1))
    assert build_figures("--check", "--root", tmp_path).returncode == 1


@pytest.mark.long
def test_postmark_is_shown_with_the_added_time_and_beside_the_paper(tmp_path):
    made = []
    for b, rate in ((0, 400), (2, 100)):
        figures = Figures(ops_per_s=rate, client_cpu_us_per_op=2000, server_cpu_us_per_op=700)
        made += rows(level(b), figures, case=MAIL, facts=Facts(n=5 * b + 1))
    page = built(tmp_path, "postmark", "postmark-plot", "added", postmark=document(made))
    assert cells(page) == [["400", ""], ["100", "7.5 ms"], ["7.5 ms", "2.1 ms"]]
    assert [(tmp_path / path).exists() for path in re.findall(r"\((\S+\.svg)\)", page)] == [True]


@pytest.mark.parametrize(("unix", "shown"), [(1, "`qunfs bench`"), (0, "`QUNFS_TCP=1 qunfs bench`")])
def test_faults_have_ratios_and_stalls_but_no_speed_and_the_manual_has_their_command(tmp_path, unix, shown):
    def runs(cell, *rates):
        return rows(cell, *(Figures(ops_per_s=rate, stall_ms=7, unix_connections=unix) for rate in rates), case=MAIL)

    made = document(runs(level(1), 400, 400, 400) + runs(level(1, "dead"), 200, 320, 360))
    page = built(tmp_path, "faults", page="docs/README.md", faults=made)
    assert cells(page) == [["1.0", "", "7"], ["0.80", "0.50 to 0.90", "7"]]
    assert shown in page


@pytest.mark.parametrize("disturbed", [False, True])
def test_an_attack_is_compared_with_the_run_without_attackers(tmp_path, disturbed):
    made = []
    for number, work in enumerate(("contested", "own", "files", "quiet"), 1):
        for variant, attackers, rate in (("none", 0, 100), ("barriers", 1, 10 * number)):
            settings = frozendict(work=work, attackers=attackers)
            case = Case(workload="attack", operation="increment", variant=variant, baseline="none", settings=settings)
            longest = Latency(max=1000 * (number + attackers))
            figures = Figures(ops_per_s=rate, seconds=8, latency_us=longest, disturbed=disturbed and not attackers)
            made += rows(level(1), figures, case=case)
    page = built(tmp_path, "attack", attack=document(made))
    assert cells(page) == [["0.10", "0.20", "0.30", "0.40", "5"]]
    assert (re.findall(r"(\d+) ms", page), "disturbed" in page) == (["4"], disturbed)


def test_the_comparison_with_pbft_states_losses_and_wins(tmp_path):
    made = []
    for b, kind, rate in ((1, Kind.QUNFS, 400), (1, Kind.PBFT, 800), (5, Kind.QUNFS, 300), (5, Kind.PBFT, 100)):
        figures = Figures(ops_per_s=rate, projected_ops_per_s=rate * b)
        made += rows(level(b, kind=kind), figures, case=replace(COUNTER, settings=frozendict(connections=1)))
    page = built(tmp_path, "pbft", counter=document(made))
    assert re.findall(r"(\S+) times (\w+)", page) == [*[("2.0", "slower"), ("3.0", "faster")] * 2, ("4.1", "faster")]
    assert re.findall(r"(\d+)%", page) == ["75", "12", "375", "62", "64", "17"]


def beside_rivals(operation, ours, stale=(0,), clients=1):
    """Return runs of qunfs at these speeds by mount options, of GlusterFS at 100, and of MooseFS at 200."""
    settings = frozendict(entries=10, opens=20)
    case = Case(workload="any", operation=operation, variant=FUSE, clients=clients, settings=settings)
    rates = {level(1, also=also): rate for also, rate in ours.items()} | dict(zip(RIVALS, (100, 200), strict=True))
    made = []
    for cell, rate in rates.items():
        made += rows(cell, *(Figures(ops_per_s=rate, extra=frozendict(stale_opens=n)) for n in stale), case=case)
    return made


def test_parts_from_several_commits_and_machines_are_summarized(tmp_path):
    locks = beside_rivals("lock", {"": 1}, clients=24) + beside_rivals("lock-pause", {"": 8}, clients=24)
    results = {
        "work": document(beside_rivals("all steps", {"": 70, "writeback": 300}), "aaaa"),
        "reading": document(beside_rivals("all steps", {"": 120}, stale=(0, 0, 5)), "aaaa"),
        "mounts": document(locks, "bbbb", "cccc"),
    }
    page = built(tmp_path, "summary", "stale", **results)
    assert cells(page) == [["0.70", "0.35"], ["3.0", "1.5"], ["1.2", "0.60"], ["0.080", "0.040"]]
    assert re.findall("aaaa|bbbb|cccc|made up", page) == ["aaaa", "bbbb", "made up", "cccc"]
    assert re.findall(r" in (\d+) of 60", page) == ["5"] * 3


class Checkout:
    """scripts/measure-figures in a small repository.  Each benchmark has the next of ``outcomes``, or else succeeds."""

    def __init__(self, top, monkeypatch):
        spec = spec_from_loader("measure", SourceFileLoader("measure", str(ROOT / "scripts/measure-figures")))
        self.script = module_from_spec(spec)
        spec.loader.exec_module(self.script)
        self.script.ROOT = self.top = top
        self.script.PARTS = {name: self.script.PARTS[name] for name in ("postmark", "attack", "room")}
        self.script.run = self._run
        monkeypatch.setattr("qunfs.native.active", lambda: True)
        self.outcomes = []
        (top / "server").mkdir()
        self.script.git("init")
        self.commit("server/a.py")

    def change(self, name):
        with (self.top / name).open("a") as file:
            file.write("more\n")

    def commit(self, name):
        self.change(name)
        self.script.git("add", "--all").check_returncode()
        self.script.git("-c", "user.name=a", "-c", "user.email=a@b", "commit", "-m", name).check_returncode()

    def measure(self, *words):
        """Run the script, and return the benchmarks that it has started."""
        self.started = []
        self.script.main(words)
        return self.started

    def stored(self):
        return {path.stem: path.read_text() for path in self.top.glob("docs/figures/*")}

    def _run(self, command):
        self.started.append(command[command.index("bench") + 1])
        outcome = self.outcomes.pop(0) if self.outcomes else ""
        if outcome == "edited":
            self.change("server/a.py")
        figures = Figures(ops_per_s=1, foreign_cpu=0.5, disturbed=outcome == "disturbed")
        made = document(rows(level(1), 1, figures), "a+") | {"missed": ["a run"] * (outcome == "incomplete")}
        command[-1].write_text(json.dumps(made))  # A benchmark saves each round, even if a later one fails.
        if outcome == "failed":
            raise LocalError("failed")


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    return Checkout(tmp_path, monkeypatch)


def test_a_part_is_measured_until_it_is_from_the_present_sources_and_command(checkout, capsys):
    assert checkout.measure() == ["postmark", "attack"]
    checkout.commit("README.md")
    assert checkout.measure() == []
    assert checkout.measure("room", "attack") == ["room", "attack"]
    checkout.script.PARTS["attack"] += " --clients 3"
    assert checkout.measure() == ["attack"]
    checkout.commit("server/a.py")
    checkout.measure("attack")
    capsys.readouterr()
    assert (checkout.measure("--stale"), capsys.readouterr().out) == ([], "postmark\n")


@pytest.mark.parametrize("outcome", ["disturbed", "incomplete", "failed", "edited"])
def test_an_unsound_result_leaves_the_old_one(checkout, outcome):
    checkout.measure()
    before = checkout.stored()
    checkout.commit("server/a.py")
    checkout.outcomes = [outcome]
    with pytest.raises(LocalError):
        checkout.measure()
    renewed = [part for part, text in checkout.stored().items() if text != before[part]]
    assert renewed == ([] if outcome == "edited" else ["attack"])


def test_a_benchmark_without_attempts_of_its_own_is_repeated_while_it_is_disturbed(checkout):
    checkout.outcomes = ["disturbed"] * 2
    assert checkout.measure("attack") == ["attack"] * 3
    assert [one["disturbed"] for one in json.loads(checkout.stored()["attack"])["results"]] == [False]


def test_uncompiled_code_is_not_measured(checkout, monkeypatch):
    monkeypatch.setattr("qunfs.native.active", lambda: False)
    with pytest.raises(LocalError):
        checkout.measure()
    assert checkout.started == []


needs_peers = pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, ("glusterd", "mfsmaster", "mfschunkserver", "mfsmount"))),
    reason="needs root, GlusterFS and MooseFS",
)


@pytest.mark.long
@needs_fuse
@needs("postmark")
@pytest.mark.parametrize(
    "part",
    [
        *("demo", "postmark", "faults", "attack", "contents", "counter", "room"),
        *(pytest.param(part, marks=needs_peers) for part in ("work", "reading", "mounts")),
    ],
)
def test_a_part_can_be_renewed_alone_and_leaves_only_its_result(tmp_path, part):
    (place := tmp_path / "place").mkdir()
    top = tmp_path / "top"
    shutil.copytree(ROOT / "docs", top / "docs")
    shutil.copy(ROOT / "README.md", top)
    command = [sys.executable, ROOT / "scripts/measure-figures", "--tiny", top / "docs/figures", part]
    subprocess.run(command, env={**os.environ, "TMPDIR": str(place)}, check=True, timeout=300)
    assert (list(place.iterdir()), processes_of(place), mounts.mounted_below(place)) == ([], [], [])
    assert build_figures("--root", top).returncode == 0
    (result,) = (top / "docs/figures").glob("demo.txt" if part == "demo" else f"{part}.json")
    is_demo = part == "demo"
    shown = result.read_text().split("\n", 2)[2] if is_demo else json.loads(result.read_text())["versions"]["commit"]
    assert any(shown in page.read_text() for page in top.glob("**/*.md"))
