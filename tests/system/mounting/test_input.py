"""cluster.toml as people save and type it, and streams and programs as machines have them."""

import io
import os
import re
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.cli import man_pages
from qunfs.cli.command_tree import outline
from qunfs.cli.main import plain_errors
from qunfs.cluster import Cluster, config_updates, tables
from qunfs.cluster.file import text_of
from qunfs.daemons.mount_options import parse_options, typed_options
from qunfs.host import fuse_checks, mounts, processes
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import QUNFS, qunfs

SAVED = {
    **{name: lambda text, name=name: f"# Jörg\n{text}".encode(name) for name in ("utf-8-sig", "utf-16-be", "cp1252")},
    "Notepad": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "capital keys": lambda text: re.sub(r"(?m)^(\w+ =|\[.*)", lambda found: found[0].upper(), text).encode(),
    "values": lambda text: re.sub(r'"(rw|[0-9a-f]+)"', lambda found: f'" {found[1].upper()} "', text).encode(),
    "indented": lambda text: text.replace("\n", " \n\t").encode(),
    "from a mail": lambda text: text.replace('= "rw"', "=\u00a0\u201crw\u201d").encode(),
    "True": lambda text: f"Local-Sockets = True\n{text}".encode(),
}


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    return cluster.create(tmp_path_factory.mktemp("input") / "c", b=0, clients=1, contents="replicated")


@pytest.fixture
def warned(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    lines: list[str] = []
    monkeypatch.setattr(tables.log, "warning", lambda _, line: lines.append(line))
    return lines


def loaded(directory: Path, saved: bytes) -> Cluster:
    (directory / "cluster.toml").write_bytes(saved)
    return cluster.load(directory)


@pytest.mark.full
@pytest.mark.parametrize("way", SAVED)
def test_it_is_the_same_cluster_however_it_was_saved(made: Cluster, tmp_path: Path, way: str, warned: list) -> None:
    assert loaded(tmp_path, SAVED[way](text_of(made))) == replace(made, directory=tmp_path)
    assert warned == []


def test_a_file_in_utf_16_can_be_changed(made: Cluster, tmp_path: Path, warned: list) -> None:
    shutil.copytree(made.directory, tmp_path, dirs_exist_ok=True)
    loaded(tmp_path, SAVED["Notepad"](text_of(made)))
    config_updates.set_quota(tmp_path, "client-1", 4096)
    assert cluster.load(tmp_path).client().quota_bytes == 4096
    assert (tmp_path / "cluster.toml.old").read_text() == text_of(made)
    assert warned == []


@pytest.mark.full
def test_unknown_keys_load_and_are_named_once(made: Cluster, tmp_path: Path) -> None:
    text = f'Version = "spring"\n{text_of(made)}qouta_bytes = 5\n"\\u001b[2J" = 1\n'
    assert loaded(tmp_path, text.encode()) == replace(made, directory=tmp_path)
    done = qunfs("down", tmp_path, text=False)
    said = b"cluster.toml: unknown key 'qouta_bytes' in client[0] has no effect; the nearest known one is quota_bytes"
    assert (done.returncode, done.stderr.count(said)) == (0, 1)
    assert b"\x1b" not in done.stderr


@pytest.mark.parametrize(
    ("right", "wrong", "said"),
    [
        ("\nport", "\nprot", r"server\[0\].port must be .* \(it is missing, and 'prot' is an unknown key\)"),
        ("\nb = 0", '\nb = "0"', r"b must be a whole number .* \(it is '0'\)"),
        ("\nb = 0", "\nb 0", r"not TOML .*line \d.*"),
    ],
)
def test_a_complaint_has_the_cause(made: Cluster, tmp_path: Path, right: str, wrong: str, said: str) -> None:
    with pytest.raises(LocalError, match=f"^{tmp_path}/cluster.toml: {said}; correct it"):
        loaded(tmp_path, text_of(made).replace(right, wrong).encode())


@pytest.mark.full
@pytest.mark.parametrize("note", ['version = "spring"', "version = 1.2", 'contents = "/photos"', "Levels = 3"])
def test_a_remark_that_the_first_release_ignored_changes_nothing(tmp_path: Path, note: str, warned: list) -> None:
    local = cluster.create(tmp_path / "c", b=0, clients=1)
    assert loaded(local.directory, f"{note}\n{text_of(local)}{note}\n".encode()) == local
    assert ["has no effect" in line for line in warned] == [True, True]


def test_a_value_in_quotes_may_have_commas() -> None:
    assert parse_options(['x-note="a,b",contents="/a, b",ro']) == {"contents": "/a, b", "ro": None}


def test_the_later_of_two_opposite_options_counts() -> None:
    assert typed_options(parse_options(["defaults,ro,soft,exec,user=ann", "rw,hard,noexec"])) == {"noexec": True}


def test_writeback_needs_delegations() -> None:
    assert typed_options(parse_options(["writeback"])) == {"writeback": True}
    with pytest.raises(LocalError, match=r"^-o writeback: needs delegations"):
        typed_options(parse_options(["writeback", "nodeleg"]))


@pytest.mark.parametrize("options", ["timeo=0", "timeo=1.5", "timeo", "ro=1", "writeback,sync"])
def test_options_that_mean_nothing_are_refused(options: str) -> None:
    with pytest.raises(LocalError, match=r"^-o "):
        typed_options(parse_options([options]))


def test_the_helper_has_a_page_in_section_8() -> None:
    page = man_pages.files(outline())["man/man8/mount.qunfs.8"]
    assert page.startswith(".TH MOUNT.QUNFS 8 ")
    assert "timeo=N" in page


@pytest.mark.full
def test_a_closed_pipe_is_met_with_silence_and_a_full_disk_with_a_line() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "wb") as closed, open("/dev/full", "wb") as full:
        buffered = os.environ | {"PYTHONUNBUFFERED": ""}
        ended = [qunfs("--version", stdout=stream, text=False, env=buffered) for stream in (closed, full)]
    assert [(done.returncode, done.stderr) for done in ended] == [
        (1, b""),
        (1, b"qunfs: standard output: No space left on device; free space there\n"),
    ]


@pytest.mark.parametrize(("encoding", "written"), [("ascii", b"\\xe4 \xff\n"), ("latin-1", b"\xe4 \xff\n")])
def test_any_text_can_be_printed(monkeypatch: pytest.MonkeyPatch, encoding: str, written: bytes) -> None:
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding))
    with plain_errors("program", 1):
        print("ä", os.fsdecode(b"\xff"))
    assert sys.stdout.buffer.getvalue() == written


def test_errors_of_tasks_become_a_line_but_bugs_do_not(capsys: pytest.CaptureFixture) -> None:
    with pytest.raises(SystemExit, match="32"), plain_errors("program", 32):
        raise ExceptionGroup("tasks", [LocalError("cause; remedy")])
    assert capsys.readouterr().err == "program: cause; remedy\n"
    with pytest.raises(ExceptionGroup), plain_errors("program", 32):
        raise ExceptionGroup("tasks", [LocalError("cause; remedy"), KeyError()])


@pytest.mark.full
@pytest.mark.parametrize("program", [None, "no program", "#!/bin/sh\nexit 127\n"])
def test_a_missing_or_broken_fusermount(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: str | None) -> None:
    if program is not None:
        (tmp_path / "fusermount3").write_text(program)
        (tmp_path / "fusermount3").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(mounts, "filesystem_at", lambda _: "fuse.qunfs")
    for call in (fuse_checks.require_fusermount, lambda: mounts.detach(tmp_path)):
        with pytest.raises(LocalError, match=r"^fusermount3 .*; install the package fuse3"):
            call()


@pytest.mark.full
def test_a_path_that_the_locale_cannot_spell(tmp_path: Path) -> None:
    made = cluster.create(tmp_path / os.fsdecode(b"j\xf6rg \xc3\xbc"), b=0, clients=1)
    in_ascii = os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    try:
        subprocess.run([*QUNFS, "up", made.directory], env=in_ascii, check=True)
        where = str(made.directory / "m")
        mounts.write_record(made, mounts.MountRecord(os.getpid(), where, "client-1", where, "", 0))
        assert b"\\xfc" not in subprocess.check_output([*QUNFS, "status", made.directory], env=in_ascii)
    finally:
        mounts.remove_record(made)
        processes.stop(made, [0])
