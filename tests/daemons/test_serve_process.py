"""Replicas start by the hundred: without the parser of the command line, and as if it had been there."""

import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from qunfs import cluster
from qunfs.cli.program import program
from qunfs.cluster import Cluster
from qunfs.daemons.serve_process import ServeRequest, _convert, read_back
from qunfs.host import processes
from qunfs.upgrade import database

PLAIN = [
    "c --server 0",
    "/a/c --server 12",
    "c --server 1 --durability sync",
    "c --server 1 --durability async",
    "c --server 1 --durability sync --accept-loss",
    "c --server 007",
]


def as_parsed(words: list[str], monkeypatch: pytest.MonkeyPatch) -> ServeRequest:
    asked: list[ServeRequest] = []

    def note(request: ServeRequest) -> int:
        asked.append(request)
        return 0

    monkeypatch.setattr("qunfs.cli.serve.run_replica", note)
    done = CliRunner().invoke(program(["serve"]), ["serve", *words])
    assert done.exit_code == 0, done.output
    (request,) = asked
    return request


@pytest.mark.parametrize("line", PLAIN)
def test_a_plain_line_means_what_the_parser_makes_of_it(line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    understood = read_back(line.split())
    assert understood is not None
    parsed = as_parsed(line.split(), monkeypatch)
    assert understood == parsed
    assert [type(value) for value in (understood.directory, understood.server)] == [type(Path()), int]


@pytest.mark.parametrize(
    "line",
    ["", "c", "--help", "c --help", "--server 0 c", "c --server", "c --server x", "c --server -1", "c --server=0",
     "-c --server 0", "c --server \u0663", "c --server 0 --durability perhaps", "c --server 0 --durability",
     "c --server 0 --accept-loss", "c --server 0 --durability async -h", "c d --server 0", "c --server 1_0",
     "c --server 0 --accept-loss --durability sync"],
)  # fmt: skip
def test_any_other_line_is_left_to_the_parser(line: str) -> None:
    assert read_back(line.split()) is None


def loaded_by(code: str, *words: str) -> set[str]:
    """The modules in a fresh process after it has run some code."""
    script = f"import sys\n{code}\nprint(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", script, *words], capture_output=True, text=True, check=True)
    return set(done.stdout.split())


MAIN = """
from qunfs.cli.main import main
try:
    main()
except SystemExit:
    pass
"""
HEAVY = {"typer", "pydantic", "rich", "trio", "pyfuse3"}


@pytest.mark.full
def test_a_replica_loads_nothing_that_it_does_not_need(made: Cluster) -> None:
    loaded = loaded_by(f"{MAIN}\nimport qunfs.server.service", "serve", str(made.directory), "--server", "99")
    assert {"qunfs.cluster", "qunfs.server.service"} <= loaded
    assert not HEAVY & loaded


@pytest.mark.full
def test_a_command_loads_no_other(made: Cluster) -> None:
    loaded = loaded_by(MAIN, "down", str(made.directory))
    assert "qunfs.cli.down" in loaded
    assert not {"qunfs.cli.up", "qunfs.cli.mount", "qunfs.bench.commands", "trio", "pyfuse3", "matplotlib"} & loaded


def test_a_conversion_tells_systemd_and_the_record_of_its_progress(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = cluster.create(tmp_path / "c", b=0, t=0)
    recorded = []

    def convert(*arguments: Any) -> None:
        arguments[-1]("is half done")
        recorded.append(processes.replica(made, 0).record.progress)

    monkeypatch.setattr(database, "convert", convert)
    with (
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as systemd,
        processes.registered(made, 0),
    ):
        systemd.bind("")
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + systemd.getsockname()[1:].decode())
        _convert(made, ServeRequest(made.directory, 0))
        assert systemd.recv(4096).startswith(b"EXTEND_TIMEOUT_USEC=")
        assert (recorded, processes.replica(made, 0).record.progress) == (["server 0 is half done"], "")
