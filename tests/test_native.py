"""Compiled code does what the sources say, and only as long as they say it."""

import ast
import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from qunfs import native

BUILT = (native.BUILDS / native.digest()).is_dir()
needs_build = pytest.mark.skipif(not BUILT, reason="not compiled: run ./scripts/setup (build/setup.log says why not)")


def _run(arguments: list[str], **environment: str) -> str:
    clean = {name: value for name, value in os.environ.items() if name not in (native.PURE, "QUNFS_TEST_COMPILED")}
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=native.ROOT,
        env=clean | environment,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-4000:]
    return done.stdout


@pytest.mark.full
@needs_build
def test_processes_run_compiled_code_unless_told_not_to() -> None:
    where = ["-c", "import qunfs.protocol.model.parsing as w; print(w.__file__)"]
    assert "/build/native/" in _run(where)
    assert _run(where, QUNFS_PURE="1").strip().endswith("qunfs/protocol/model/parsing.py")


@pytest.mark.full
@needs_build
@pytest.mark.parametrize(
    "options", ["--seed 1", "--seed 13", "--seed 5 -b 2", "--seed 8 --malevolent 1", "--seed 9 --mode liveness"]
)
def test_a_seed_has_the_same_trace_with_and_without(options: str) -> None:
    command = ["-m", "tests.simulation", *options.split()]
    assert _run(command) == _run(command, QUNFS_PURE="1")


@pytest.mark.long
@needs_build
@pytest.mark.parametrize("seed", ["1", "2"])
def test_methods_make_the_same_of_any_argument_with_and_without(seed: str) -> None:
    command = ["-m", "tests.support.method_outcomes", seed, "20000"]
    assert _run(command) == _run(command, QUNFS_PURE="1")


@pytest.mark.long
@needs_build
def test_compiled_code_passes_the_tests(tmp_path: Path) -> None:
    """Less those of the log and the database under a store, which replace parts of them."""
    packages = ("protocol", "objects", "nfs", "server", "net", "client/driver", "client/delegation")
    suites = [f"tests/{name}" for name in packages]
    suites += ["--ignore=tests/protocol/adversaries"]
    suites += [
        f"--ignore=tests/server/{name}.py" for name in ("test_disk_rows", "test_write_ahead_log", "test_lmdb_rows")
    ]
    options = ["-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'base'}"]
    _run(["-m", "pytest", *options, *suites], QUNFS_TEST_COMPILED="1")


WEAKLY_REFERENCED = """
import importlib, inspect
from qunfs import native
for name in (path.removesuffix(".py").replace("/", ".") for path in native.modules()):
    module = importlib.import_module(name)
    assert module.__file__.endswith(".so"), name
    for found in vars(module).values():
        if inspect.isclass(found) and found.__module__ == name and found.__weakrefoffset__:
            if not issubclass(found, BaseException) and not getattr(found, "_is_protocol", False):
                print(found.__qualname__)
"""


@pytest.mark.full
@needs_build
def test_compiled_objects_take_no_weak_references() -> None:
    """A compiled object does not clear weak references when it dies; hypothesis makes some to whatever it draws.

    Nobody does so to exceptions, and the enumerations are classes of Python.
    """
    assert set(_run(["-c", WEAKLY_REFERENCED]).split()) == {"SuspicionReason", "Mode", "Squash", "View"}


def test_changed_sources_are_not_taken_for_compiled_ones(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for package in ("qunfs/protocol", "qunfs/objects", "qunfs/net"):
        shutil.copytree(native.ROOT / package, tmp_path / package)
    monkeypatch.setattr(native, "ROOT", tmp_path)
    for changed in ("qunfs/protocol/model/limits.py", "qunfs/objects/codes.py"):
        before = native.digest()
        with (tmp_path / changed).open("a") as source:
            source.write("\n")
        assert native.digest() != before


def test_checkouts_share_the_last_four_builds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def build(target: Path) -> None:
        built.append(target.name)
        target.mkdir(parents=True)
        (target / "code").write_text(target.name)

    monkeypatch.setenv(native.PURE, "1")  # The script changes this and the path.
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    built = []
    with_cache = runpy.run_path(native.ROOT / "scripts/build-native")["_build_with_cache"]
    with_cache.__globals__.update(build=build, version=str)  # The quick tier has no mypy.
    for checkout, digest in enumerate("abacde"):
        with_cache(target := tmp_path / str(checkout) / digest)
        assert (target / "code").read_text() == digest
    assert len(list(tmp_path.glob("qunfs/native/*"))) == 4
    monkeypatch.setenv("XDG_CACHE_HOME", os.devnull)
    with_cache(tmp_path / "e")
    assert "".join(built) == "abcdee"


@pytest.mark.full
def test_no_compiled_function_catches_two_kinds_of_errors_under_one_name() -> None:
    """mypyc gives the name the type of the first, and raises TypeError in place of handling the others."""
    clashes = []
    for module in native.modules():
        for function in ast.walk(ast.parse((native.ROOT / module).read_bytes())):
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                handlers = [node for node in ast.walk(function) if isinstance(node, ast.ExceptHandler) and node.name]
                if len({(one.name, ast.dump(one.type)) for one in handlers}) > len({one.name for one in handlers}):
                    clashes.append(f"{module}: {function.name}")
    assert clashes == []


MISCOMPILED = """
from typing import Final


class Inner:
    def __init__(self) -> None:
        self.flag = False


class Outer:
    def __init__(self) -> None:
        self.inner: Final = Inner()

    async def choose(self, first: bool, one: str, other: str) -> str:
        return one if first or self.inner.flag else other
"""


@pytest.mark.full
@pytest.mark.parametrize("is_hot", [False, True])
def test_a_strict_build_refuses_code_that_frees_an_unset_pointer(tmp_path, monkeypatch, capfd, is_hot):
    """If a new mypyc compiles this sample correctly, replace it with one that is still miscompiled."""
    mypycify = pytest.importorskip("mypyc.build").mypycify
    (tmp_path / "sample.py").write_text(MISCOMPILED)
    (tmp_path / "other.py").write_text("")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(native.PURE, "1")  # The script changes this and the path.
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(sys, "argv", ["build-native", "--strict"])
    build = runpy.run_path(native.ROOT / "scripts/build-native")["_build_library"]
    build.__globals__.update(_UNITS=1, _OPTIMIZED_PACKAGES=("sample",) if is_hot else ())
    library, *_ = mypycify(["sample.py", "other.py"], multi_file=True, target_dir=str(tmp_path))
    library.sources = [one for one in library.sources if "sample" in Path(one).name]
    with pytest.raises(pytest.importorskip("setuptools.errors").CompileError):
        build(library, str(tmp_path), tmp_path / "made")
    assert "[-Werror=maybe-uninitialized]" in capfd.readouterr().err
