"""Helpers that run ``qunfs bench`` and check that it leaves nothing behind."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import pytest

from qunfs.bench.report.json_format import Results
from qunfs.bench.system import processes_of
from qunfs.host import mounts

TIMEOUT_S = 300.0
"""When a test gives up; nothing here is expected to take a tenth of it."""


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """Where clusters go; a test fails when anything is left there, or in the usual place."""
    made = tmp_path / "place"
    made.mkdir()
    yield made
    assert list(made.iterdir()) == []
    mine = f"qunfs-{os.getpid()}-"
    assert not [name for name in os.listdir(tempfile.gettempdir()) if name.startswith(mine)]
    assert processes_of(made) == []
    assert mounts.mounted_below(made) == []


def bench(*words: object, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "qunfs.cli.main", "bench", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT_S, cwd=cwd)


def result(*words: object, **options: Any) -> dict[str, Any]:
    """The document of a benchmark that must succeed."""
    ended = bench(*words, "--json", "-", **options)
    assert ended.returncode == 0, ended.stderr
    made: dict[str, Any] = json.loads(ended.stdout)
    Results().add(Path("-"), made)
    return made


@pytest.fixture
def other(tmp_path):
    """A rival's directory, which must be left as it was."""
    (tmp_path / "other/work").mkdir(parents=True)
    yield tmp_path / "other"
    assert [path.name for path in (tmp_path / "other").rglob("*")] == ["work"]
