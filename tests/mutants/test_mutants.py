"""The tests that are meant to kill mutants do, where that takes a moment; ``python -m tests.mutants`` tries all."""

import json
import os
import re
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs.protocol.store.versions import VersionStore
from tests.mutants import running
from tests.mutants.__main__ import main
from tests.mutants.catalogue import MUTANTS
from tests.mutants.mutant import Mutant
from tests.mutants.patching import replace as replace_function
from tests.mutants.patching import wrap
from tests.mutants.running import misfit, try_mutant
from tests.support.sources import headings

ROOT = Path(__file__).parents[2]
QUICK = [mutant.name for mutant in MUTANTS.values() if mutant.quick]


@pytest.fixture(scope="module")
def verdicts(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> dict[str, dict[str, object]]:
    """What became of those that are selected: in one process that forks, since starting pytest takes most time."""
    path = tmp_path_factory.mktemp("mutants") / "verdicts.json"
    selected = [item for item in request.session.items if getattr(item, "function", None) is test_killed]
    only = [f"--only={item.callspec.params['name']}" for item in selected]
    command = [sys.executable, "-m", "tests.mutants", "--quick", "--json", str(path), *only]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert path.exists(), ended.stderr
    return {verdict["mutant"]: verdict for verdict in json.loads(path.read_text())}


@pytest.mark.full
@pytest.mark.timeout(5400)  # The first case waits for all mutants, each of which has its own limits.
@pytest.mark.parametrize("name", QUICK)
def test_killed(verdicts: dict[str, dict[str, object]], name: str) -> None:
    verdict = verdicts[name]
    assert verdict["verdict"] == "killed", f"{verdict['breaks']} {verdict['how']}"


@pytest.mark.quick
def test_every_mutant_finds_its_functions() -> None:
    """``test_killed`` shows this for the quick ones."""
    renamed = Mutant("renamed", "none", "nowhere", lambda: replace_function(VersionStore.rolled, print), ())
    assert "rolled" in misfit(renamed)
    assert {name: why for name, mutant in MUTANTS.items() if not mutant.quick and (why := misfit(mutant))} == {}


@pytest.mark.quick
def test_every_killer_names_a_test(monkeypatch: pytest.MonkeyPatch) -> None:
    """Most runs try only the quick mutants, and would not notice that another's test has been renamed."""
    for name in ("PYTEST_ADDOPTS", "QUNFS_TEST_COMPILED"):  # Either may deselect tests.
        monkeypatch.delenv(name, raising=False)
    killers = {killer for mutant in MUTANTS.values() for killer in mutant.killers}
    paths = sorted({killer.partition("::")[0] for killer in killers})
    assert [path for path in paths if not (ROOT / path).is_file()] == []
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--assert=plain", *paths]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    tests = ended.stdout.splitlines()
    names = {name for test in tests for name in (test, test.partition("[")[0], test.partition("::")[0])}
    assert sorted(killers - names) == []


@pytest.mark.full
def test_a_mutant_that_nothing_notices_survives() -> None:
    """And one whose tests cannot be run is not taken for dead."""
    harmless = Mutant("harmless", "none", "nowhere", lambda: None, ("tests/protocol/test_object_list.py",))
    MUTANTS[harmless.name] = harmless
    try:
        survived = try_mutant(harmless, 0)
        untried = try_mutant(replace(harmless, killers=("tests/protocol/test_object_list.py::test_no_such",)), 0)
        superfluous = try_mutant(replace(harmless, superfluous="it does nothing"), 0)
    finally:
        del MUTANTS[harmless.name]
    assert [v.word for v in (survived, untried, superfluous)] == ["SURVIVED", "NOT TRIED", "superfluous"]
    assert [v.sound for v in (survived, untried, superfluous)] == [False, False, True]


def _spin() -> None:
    while True:
        pass


@pytest.mark.full
@pytest.mark.parametrize(
    ("stall", "limit", "word"),
    [
        (_spin, "TESTS_CPU_S", "killed"),
        (signal.pause, "WAIT_S", "NOT TRIED"),
        (lambda: os.kill(os.getpid(), signal.SIGKILL), "TESTS_CPU_S", "NOT TRIED"),
    ],
    ids=["loops", "waits", "dies"],
)
def test_only_processor_time_kills_a_mutant_whose_tests_do_not_end(monkeypatch, stall, limit, word) -> None:
    monkeypatch.setattr(running, limit, 0.3)
    monkeypatch.setattr(running, "_run_tests", lambda _: stall())
    assert try_mutant(Mutant("stalling", "none", "nowhere", lambda: None, ("a test",)), 0).word == word


@pytest.mark.full
def test_the_table_for_documents(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--only", QUICK[0], "--quick", "--markdown"]) == 0
    rows = [line.split(" | ") for line in capsys.readouterr().out.splitlines() if line.startswith(f"| `{QUICK[0]}`")]
    assert [row[2] for row in rows] == ["killed"]


def _add(one: int, other: int) -> int:
    return one + other


def _double(one: int) -> int:
    return _add(one, one)


def test_a_function_can_be_replaced_for_one_caller() -> None:
    wrap(_add, lambda real, one, other: -real(one, other), inside=_double)
    assert (_add(1, 2), _double(2)) == (3, -4)


@pytest.mark.full
def test_a_patch_point_that_moved_is_not_a_dead_mutant(monkeypatch: pytest.MonkeyPatch) -> None:
    def with_other_parameters() -> None:
        replace_function(VersionStore.list_objects, lambda self: None)

    unfit = Mutant("unfit", "none", "nowhere", with_other_parameters, ("tests/protocol/test_object_list.py",))
    monkeypatch.setitem(MUTANTS, unfit.name, unfit)
    verdict = try_mutant(unfit, 0)
    assert verdict.word == "NOT TRIED"
    assert "the replacement of VersionStore.list_objects" in verdict.how


def _exists(where: str) -> bool:
    """See ``Mutant.where``.  What follows in brackets or after a semicolon is for the reader."""
    if where.startswith("paper "):
        return True
    name, _, section = re.split(r" \(|;", where)[0].partition(", ")
    path = ROOT / name
    if not path.is_file():
        return False
    if path.suffix == ".py":
        return not section
    return section.lower() in headings(path)


@pytest.mark.quick
def test_each_mutant_names_the_place_that_states_its_rule() -> None:
    assert _exists("qunfs/protocol/model/history.py; paper 3.5")
    assert not _exists("qunfs/protocol/model/no_such_module.py")
    assert not _exists("docs/internals/protocol.md, no such rule")
    assert not _exists("docs/internals/protocol.md")
    assert [where for where in sorted({each.where for each in MUTANTS.values()}) if not _exists(where)] == []
