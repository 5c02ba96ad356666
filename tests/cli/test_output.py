"""Messages use the paths that the user has typed, fit the terminal, and do not repeat."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.admin.session import read_root
from qunfs.cli import fsck, output, snapshot_reports
from qunfs.cli.contents_reports import naming_once
from qunfs.cli.progress import rarely
from qunfs.client.driver.client import QuClient
from qunfs.daemons.mount_reports import WAITING, MountProgressReporter
from qunfs.maintenance.fsck.findings import Fault, FaultKind, Report
from qunfs.maintenance.scan.object_lists import ReplicaState
from qunfs.maintenance.upkeep.scrubbing import ScrubResult, add_to_report
from qunfs.maintenance.upkeep.server_group import left_out_lines
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError
from tests.support.commands import here


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    output.typed_paths.clear()
    yield
    output.typed_paths.clear()


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return cluster.create(tmp_path_factory.mktemp("output") / "c", b=0, clients=1, contents="replicated")


@pytest.mark.parametrize(
    ("typed", "message", "shown"),
    [
        ("c", "see {}/log, or run: qunfs up {}", "see c/log, or run: qunfs up c"),
        ("../c", "{}. Then {}2, {}.old and /x{}", "../c. Then {}2, {}.old and /x{}"),
        ("a b", "run: qunfs up '{}'", "run: qunfs up 'a b'"),
        ("a\\1 b", "run: qunfs contents scrub DIR --quick", "run: qunfs contents scrub 'a\\1 b' --quick"),
        ("DIR/c", "next: qunfs up DIR/c, or qunfs down DIR.", "next: qunfs up DIR/c, or qunfs down DIR/c."),
        ("/srv/c", "see: qunfs fsck", "see: qunfs fsck /srv/c"),
        ("c", "/DIR is lost; there: qunfs up REMOTE_DIR", "/DIR is lost; there: qunfs up REMOTE_DIR"),
    ],
)
def test_messages_have_the_typed_path(typed, message, shown):
    output.note_typed(Path(typed))
    absolute = str(Path(typed).absolute())
    assert output.as_typed(message.replace("{}", absolute)) == shown.replace("{}", absolute)


def test_a_progress_line_does_not_wrap(monkeypatch, capsys):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    output.ProgressLine().show("x" * 400)
    assert capsys.readouterr().err.count("x") == 79


def test_a_log_gets_no_early_progress_but_the_reason_for_a_wait_once(monkeypatch, capsys):
    monkeypatch.setattr("time.monotonic", lambda: 0.0)
    show = rarely(output.ProgressLine(), after_s=0.0)
    for text in ("0 of 241 objects copied", "waiting: why", "waiting: why"):
        show(text)
    assert capsys.readouterr().err == "waiting: why\n"


async def test_waiting_for_a_stopped_cluster_names_up_once(made, capsys, autojump_clock):
    class Silent:
        root = 1

        async def getattr(self, *_):
            await trio.sleep_forever()

    core = QuClient(made, "client-1", REGISTRY)
    report = MountProgressReporter(None)
    with pytest.RaisesGroup(pytest.RaisesExc(LocalError, match=f": qunfs up {made.directory}$")):
        await read_root(core, Silent(), None, 30, lambda text: report(WAITING, text))
    (line,) = capsys.readouterr().err.splitlines()
    assert line.endswith(f": qunfs up {made.directory}")


@pytest.mark.parametrize(
    ("cause", "servers", "silent"),
    [
        ("enough servers answer; other clients are contending", "", []),
        ("0 of 1 servers answer and 1 are needed", "; missing 0: a; b", [0]),
    ],
)
async def test_a_wait_shows_its_whole_cause_without_the_list_of_servers(made, cause, servers, silent, autojump_clock):
    core = SimpleNamespace(cluster=made, unreached=list, waiting=lambda _: "1 operation(s) waiting")
    core.why_waiting = lambda _: cause + servers
    core.silent_servers = lambda: silent
    service = SimpleNamespace(root=1, getattr=lambda *_: trio.Event().wait())
    shown = []
    with trio.move_on_after(3):
        await read_root(core, service, None, 30, shown.append)
    assert shown == [f"waiting: {cause}; see: qunfs status {made.directory}"]


def test_a_server_that_was_left_out_is_named_once():
    (line,) = left_out_lines({3: "block server 3 does not answer: see its log"})
    assert naming_once(line).count("server 3") == 1


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        ("start c", "'qunfs up'"),
        ("stop c", "'qunfs down'"),
        ("gc c", "'qunfs contents gc'"),
        ("scrub c", "'qunfs contents scrub'"),
        ("version", "'qunfs --version'"),
        ("snapshot create c", "'qunfs snapshot take'"),
        ("bench postmark c", "--cluster"),
        ("init c --contents replicate", "'--contents': 'replicate'"),
    ],
)
def test_a_usage_error_points_the_way(words, hint):
    code, text = here(*words.split())
    assert (code, hint in text.splitlines()[-1]) == (2, True)


@pytest.mark.parametrize(
    ("faults", "command"),
    [
        ([], None),
        ([Fault(FaultKind.ORPHAN, 7)], "qunfs fsck {} --repair"),
        (
            [Fault(FaultKind.REPLICA, 0, text="replica 3: differs", seen=(3,))],
            "qunfs rebuild {} --server 3 --from-nothing",
        ),
    ],
)
def test_fsck_prints_its_verdict_first_and_a_command_last(made, monkeypatch, faults, command):
    notes = ["contents were not checked: contents folder /f is in use by another mount"]
    report = Report(faults, notes, [ReplicaState(0, behind=62)], directories=99)
    add_to_report(report, ScrubResult([], files=13, blocks=13))
    monkeypatch.setattr(fsck, "_run", lambda *_: report)
    first, *rest = here("fsck", made.directory)[1].splitlines()
    assert first.startswith("99 ")
    assert rest[-1].endswith(command.format(made.directory)) if faults else not rest
    verbose = here("fsck", made.directory, "--verbose")[1]
    assert (notes[0] in verbose, " 62 " in verbose) == (True, True)


def test_fsck_says_that_a_named_folder_was_not_checked(made, monkeypatch):
    report = Report(notes=["no contents folder to check"])
    monkeypatch.setattr(fsck, "_run", lambda *_: report)
    assert report.notes[0] in here("fsck", made.directory, "--contents", "mistyped")[1]


def test_a_path_inside_qunfs_is_not_taken_for_the_clusters_directory(made, monkeypatch, capsys):
    path = f"{made.directory}/notes"
    monkeypatch.chdir(made.directory)
    monkeypatch.setattr(fsck, "_run", lambda *_: Report(notes=[f"{path} has lost bytes"]))
    assert path in here("fsck", ".")[1]
    output.note_typed(Path())
    snapshot_reports.warn_of_mixing(SimpleNamespace(names={"leave": [path]}))
    assert path in capsys.readouterr().err
