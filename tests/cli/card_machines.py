"""Machines that are each a directory in the current one, for tests of the commands that join them."""

import hashlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.commands import here, run_here
from tests.support.programs import done, eventually
from tests.support.upkeep_cluster import said_here

FILE = Path("admin/cluster.toml")


@pytest.fixture(autouse=True)
def in_own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    yield
    for run in tmp_path.glob("*/run"):
        here("down", run.parent)


def card(machine: str, address: tuple[str, int]) -> str:
    Path(f"{machine}.card").write_text(done("card", machine, f"{address[0]}:{address[1]}"))
    return f"{machine}.card"


def distribute(told: str, machines: str) -> None:
    """Accept the file on each machine, and check that all see the hash in the admin's output ``told``."""
    digest = hashlib.sha256(FILE.read_bytes()).hexdigest()
    assert digest in told
    assert not re.search("bundle .*-server", told)
    for machine in machines:
        if "next: qunfs up" in (shown := said_here("accept", machine, FILE, "--yes")):
            run_here("up", machine)
        assert digest in shown


def await_health() -> None:
    eventually(lambda: here("status", "admin", "--check"), lambda ended: ended[0] == 0)
