"""Three packages lie at the top of the checkout, and every tool still sees each file of the source once."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sources import LINKED, ROOT, python_files

needs_git = pytest.mark.skipif(not (ROOT / ".git").exists(), reason="needs a git checkout")


def output_of(*command):
    return subprocess.check_output(command, cwd=ROOT, text=True).splitlines()


def relative(paths):
    return sorted(str(Path(path).resolve().relative_to(ROOT.resolve())) for path in paths)


@needs_git
@pytest.mark.parametrize("name", LINKED)
def test_the_package_has_a_relative_link_to_the_real_folder(name):
    assert os.readlink(ROOT / "qunfs" / name) == f"../{name}"
    assert (ROOT / name / "__init__.py").is_file()


@needs_git
@pytest.mark.quick
def test_scans_see_every_file_that_git_has():
    git = ("git", "-c", f"safe.directory={ROOT}", "ls-files", "--cached", "--others", "--exclude-standard")
    listed = [name for name in output_of(*git, "qunfs", *LINKED) if name.endswith(".py") and (ROOT / name).exists()]
    assert relative(python_files()) == sorted(listed)


@pytest.mark.full
def test_the_import_contracts_see_every_module():
    import grimp

    modules = {".".join(path.relative_to(ROOT).with_suffix("").parts) for path in python_files()}
    assert grimp.build_graph("qunfs", cache_dir=None).modules == {name.removesuffix(".__init__") for name in modules}


@pytest.mark.full
def test_ruff_sees_every_file_once():
    shown = output_of(sys.executable, "-m", "ruff", "check", "--show-files", ".")
    source = [name for name in relative(shown) if name.startswith(("qunfs", *LINKED))]
    assert source == relative(python_files())


@pytest.mark.full
def test_ruff_sees_the_python_programs_in_scripts():
    shown = output_of(sys.executable, "-m", "ruff", "check", "--show-files", "scripts")
    files = [path for path in (ROOT / "scripts").iterdir() if path.is_file()]
    assert relative(shown) == relative(path for path in files if not path.read_text().startswith("#!/usr/bin/env bash"))


@pytest.mark.full
def test_mypy_sees_every_file_once(monkeypatch):
    from mypy.main import process_options

    monkeypatch.chdir(ROOT)
    sources, _ = process_options([])
    assert relative(source.path for source in sources) == relative(python_files())
