"""What the command says and which code it exits with, whatever becomes of the check."""

import os
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.cli import fsck
from qunfs.cli import main as program
from qunfs.maintenance.fsck.findings import Fault, FaultKind, RepairStatus, Report
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


@pytest.fixture
def made(tmp_path: Path) -> Path:
    return cluster.create(tmp_path / "c").directory


class Ran:
    """The program's exit code and what it said."""

    def __init__(
        self, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], made: Path, check: object, *words: str
    ) -> None:
        def run(*_: object) -> object:
            if isinstance(check, BaseException):
                raise check
            return check

        monkeypatch.setattr(fsck, "_run", run)
        monkeypatch.setattr(sys, "argv", ["qunfs", "fsck", str(made), *words])
        with pytest.raises(SystemExit) as ended:
            program.main()
        self.code = ended.value.code or 0
        self.output, self.errors = capfd.readouterr()


@pytest.mark.parametrize(
    "error",
    [
        LocalError("too few replicas"),
        sqlite3.OperationalError("database or disk is full"),
        OSError(28, "No space left on device"),
        ExceptionGroup("a", [ExceptionGroup("b", [sqlite3.OperationalError("database or disk is full")])]),
        BaseExceptionGroup("a", [LocalError("too few replicas")]),
        ExceptionGroup("a", [LocalError("too few replicas"), LocalError("the same in another task")]),
    ],
    ids=["own", "database", "system", "database in groups", "own in a group", "two"],
)
def test_what_can_happen_is_one_line(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], made: Path, error: BaseException
) -> None:
    ran = Ran(monkeypatch, capfd, made, error)
    assert ran.code == 8
    (line,) = ran.errors.splitlines()
    assert line.startswith("qunfs: ")
    assert any(words in line for words in ("too few replicas", "disk is full", "No space left"))


@pytest.mark.parametrize(
    "error",
    [
        AssertionError("never"),
        ExceptionGroup("a", [KeyError("odd")]),
        ExceptionGroup("a", [LocalError("one"), KeyError("two")]),
    ],
    ids=["alone", "in a group", "two"],
)
def test_what_nobody_expects_is_a_traceback_and_never_looks_like_all_repaired(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], made: Path, error: BaseException
) -> None:
    ran = Ran(monkeypatch, capfd, made, error)
    assert ran.code == 8
    assert "Traceback" in ran.errors


@pytest.mark.parametrize(
    "error",
    [
        KeyboardInterrupt(),
        BaseExceptionGroup("a", [KeyboardInterrupt()]),
        BaseExceptionGroup("a", [LocalError("one"), KeyboardInterrupt()]),
        None,
    ],
)
def test_an_interruption_at_any_moment(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], made: Path, error: BaseException | None
) -> None:
    ran = Ran(monkeypatch, capfd, made, error)
    assert (ran.code, ran.errors) == (130, "interrupted\n")


@pytest.mark.parametrize("words", [(), ("--json",)])
@pytest.mark.parametrize(
    ("fates", "code"), [([], 0), ([RepairStatus.REPAIRED], 1), ([RepairStatus.REPAIRED, RepairStatus.LEFT], 4)]
)
def test_the_report_s_exit_codes(
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    made: Path,
    fates: list[RepairStatus],
    code: int,
    words: tuple[str, ...],
) -> None:
    report = Report(faults=[Fault(FaultKind.ORPHAN, 7, path="#7", fate=fate) for fate in fates])
    ran = Ran(monkeypatch, capfd, made, report, *words)
    assert (ran.code, ran.errors) == (code, "")
    assert ran.output


def test_a_report_that_cannot_be_shown_is_no_repair(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], made: Path
) -> None:
    def closed(*_: object) -> None:
        raise BrokenPipeError(32, "Broken pipe")

    monkeypatch.setattr(fsck, "_print_report", closed)
    ran = Ran(monkeypatch, capfd, made, Report())
    assert ran.code == 8
    assert ran.errors == "qunfs: [Errno 32] Broken pipe\n"


FAULT_LEFT = """
from qunfs.cli import fsck, main
from qunfs.maintenance.fsck.findings import *
fsck._run = lambda *_: Report(faults=[Fault(Kind.ORPHAN, 7)], replicas=[ReplicaState(0, behind=%d)])
main.main()
"""


@pytest.mark.parametrize(("table", "closed"), [(False, "stdout"), (True, "stdout"), (False, "stdout stderr")])
def test_a_closed_pipe_is_no_repair(made: Path, table: bool, closed: str) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as pipe:
        streams = dict.fromkeys(closed.split(), pipe)
        command = [sys.executable, "-c", FAULT_LEFT % table, "fsck", made, *["--verbose"] * table]
        assert subprocess.call(command, env=os.environ | {"PYTHONUNBUFFERED": ""}, **streams) == 8
