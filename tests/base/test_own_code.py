"""Children import only the code of the installation, whatever their working directory holds."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import qunfs.cluster
from qunfs.base.own_code import daemon_environment, module_words, python_command
from qunfs.daemons.mount_request import prepare
from qunfs.protocol.model.errors import LocalError


@pytest.mark.parametrize("search", [None, "", ":/nowhere", ".", "/nowhere:"])
def test_a_child_imports_nothing_from_its_working_directory(tmp_path, monkeypatch, search):
    (tmp_path / "qunfs").mkdir()
    for name in ("qunfs/__init__.py", "pathlib.py"):
        (tmp_path / name).write_text("raise SystemExit(9)")
    monkeypatch.delenv("PYTHONPATH", raising=False)
    if search is not None:
        monkeypatch.setenv("PYTHONPATH", search)
    subprocess.run(python_command("qunfs.base.own_code"), cwd=tmp_path, env=daemon_environment(), check=True)


def test_absolute_search_paths_are_kept(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", "/a::lib:/b")
    assert daemon_environment() == {**os.environ, "PYTHONPATH": "/a:/b"}


def test_the_command_lines_of_both_releases_are_read():
    assert module_words(python_command("a.b", "-m", "c")) == ["a.b", "-m", "c"]
    assert module_words(["python", "-m", "a.b", "c"]) == ["a.b", "c"]
    assert module_words(["python", "bin/qunfs", "-m", "c"]) == []


def test_nothing_else_builds_such_a_command_line():
    top = Path(qunfs.__file__).parent
    files = [Path(folder, name) for folder, _, names in os.walk(top, followlinks=True) for name in names]
    building = re.compile(r'executable,\s*"-[mc]"')
    assert [file for file in files if file.suffix == ".py" and building.search(file.read_text())] == []


@pytest.mark.parametrize("covered", [Path(qunfs.__file__).parent, Path(sys.prefix)])
def test_a_mount_may_not_cover_the_installation(tmp_path, covered):
    made = qunfs.cluster.create(tmp_path / "c", b=0)
    with pytest.raises(LocalError, match="installation"):
        prepare(made.directory, covered, None, None, [], 1.0)
