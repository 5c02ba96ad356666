"""The sdist of this checkout, the wheel of that, and the program in a fresh environment beside a foreign ``server``."""

import json
import os
import shutil
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path
from zipfile import ZipFile

import pytest

from qunfs import native
from qunfs.bench.system import temporary_directory
from qunfs.fuse_client.binding import hooks_library
from tests.support.namespaces import with_own_mounts
from tests.support.programs import needs, needs_fuse
from tests.support.sources import LINKED, package_files
from tests.system.packaging.environments import Environment, build, git, run

pytestmark = pytest.mark.full


BUILT = (native.BUILDS / native.digest()).is_dir()
VERSION = "0.1.1.post7+g1a2b3c4"
RELEASE = f"qunfs-{VERSION}"
DEMO = ("demo", "--files", "10", "--transactions", "20")
COUNTER = ("bench", "counter", "-b", "0", "--clients", "1", "--seconds", "1", "--warm-up", "0", "--attempts", "1")
AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
OWN_DEVICE = 'mount -t tmpfs none "$0" && mknod -m %s "$0/f" c 10 229 && mount --bind "$0/f" /dev/fuse && exec "$@"'

needs_demo = needs_fuse if shutil.which("postmark") else needs("postmark")


@pytest.fixture(scope="module")
def place() -> Iterator[Path]:
    """Unlike pytest's folders, one that other users may enter."""
    with temporary_directory() as directory:
        directory.chmod(0o755)
        yield directory


@pytest.fixture(scope="module")
def source(place: Path) -> Path:
    """The sdist, unpacked."""
    checkout = place / "checkout"
    made = shutil.ignore_patterns("*.pyc.*", "hooks-*")  # by the processes of other tests
    for folder in ("qunfs", *LINKED, "scripts", "docs"):
        if (native.ROOT / folder).exists():  # An unpacked sdist has no links.
            shutil.copytree(native.ROOT / folder, checkout / folder, symlinks=True, ignore=made)
    for file in filter(Path.is_file, native.ROOT.iterdir()):
        shutil.copy(file, checkout)
    (checkout / "qunfs/admin/deploy/new").mkdir(parents=True)
    (checkout / "qunfs/admin/deploy/new/some@.service").touch()
    sdist, _ = build("sdist", checkout, place / "sdist", SETUPTOOLS_SCM_PRETEND_VERSION=VERSION)
    run("tar", "xf", sdist, cwd=place)
    return place / RELEASE


@pytest.fixture(scope="module")
def wheel(place: Path, source: Path) -> Path:
    """With this checkout's compiled code, if that is current."""
    (source / "build").symlink_to(native.BUILDS.parent)
    made, _ = build("wheel", source, place / "wheel", CC="gcc", QUNFS_PURE="" if BUILT else "1")
    (source / "build").unlink()
    return made


@pytest.fixture(scope="module")
def installed(place: Path, source: Path, wheel: Path) -> Environment:
    made = Environment(place / "v")
    made.borrow(tomllib.loads((source / "pyproject.toml").read_text())["project"]["dependencies"])
    (made.packages / "server").mkdir()
    (made.packages / "server/__init__.py").write_text("raise SystemExit('the foreign server')")
    made.pip("install", "--no-index", wheel)
    run("chmod", "-R", "a+rX", made.home)
    return made


def names_in(wheel: Path) -> set[str]:
    with ZipFile(wheel) as archive:
        return set(archive.namelist())


def as_ordinary_user(installed: Environment, scratch: Path, mode: str) -> list[str | Path]:
    """What to put before a command, for a mount namespace of its own in which /dev/fuse has that mode."""
    words = [*with_own_mounts(OWN_DEVICE % mode), scratch, *AS_NOBODY]
    tried = subprocess.run([*words, installed.python, "-c", ""], capture_output=True, text=True, cwd="/")
    if tried.returncode != 0:
        pytest.skip(f"cannot be another user in a mount namespace: {tried.stderr.strip()}")
    return words


def test_the_wheel_has_all_of_qunfs_and_takes_no_other_name(wheel: Path, place: Path) -> None:
    checkout = place / "checkout"
    names = names_in(wheel)
    assert {str(file.relative_to(checkout)) for file in package_files(checkout)} - names == set()
    assert f"qunfs/fuse_client/binding/{hooks_library.file_name()}" in names
    tops = {Path(name.partition("/")[0]).stem for name in names}
    assert tops == {"qunfs", RELEASE}
    with ZipFile(wheel) as archive:
        assert len(archive.namelist()) == len(names)


def test_the_sdist_has_each_file_once(source: Path) -> None:
    for name in LINKED:
        assert (source / "qunfs" / name / "__init__.py").is_file()
        assert not (source / name).exists()


@pytest.mark.long
def test_the_version_of_the_sdist_is_in_program_manual_and_image_tag(installed: Environment, tmp_path: Path) -> None:
    assert run(installed.qunfs, "--version").startswith(f"qunfs {VERSION}\n")
    assert VERSION in (installed.home / "share/man/man1/qunfs.1").read_text()
    assert (installed.home / "share/doc/qunfs/docs/README.md").is_file()
    run(installed.qunfs, "init", "c", "-b", "0", "--servers", "qunfs-0:9000", cwd=tmp_path)
    assert " -t qunfs:0.1.1.post7-g1a2b3c4 " in run(installed.qunfs, "deploy", "kubernetes", "c", cwd=tmp_path)


@pytest.mark.skipif(not BUILT, reason="not compiled: run ./scripts/setup")
def test_installed_code_is_compiled_unless_told_otherwise(wheel: Path, installed: Environment) -> None:
    assert "-linux_" in wheel.name
    where = (installed.python, "-c", "import qunfs.server.service as module; print(module.__file__)")
    assert run(*where).startswith(str(installed.packages / native.IN_WHEEL))
    assert run(*where, QUNFS_PURE="1") == f"{installed.packages}/qunfs/server/service.py\n"


def test_without_a_compiler_the_wheel_is_pure_and_says_so(source: Path, wheel: Path, tmp_path: Path) -> None:
    pure, said = build("wheel", source, tmp_path)
    assert pure.name.endswith("-py3-none-any.whl")
    assert "install a C compiler" in said
    assert "this build cannot mount" in said
    assert names_in(pure) == {name for name in names_in(wheel) if not name.endswith(".so")}


def test_an_editable_install_leaves_mypyc_out(source: Path, tmp_path: Path) -> None:
    editable, said = build("editable", source, tmp_path / "wheel")
    assert "build-native:" not in said
    made = Environment(tmp_path / "v")
    made.pip("install", "--no-index", "--no-deps", editable)
    where = "import qunfs.server; print(qunfs.server.__file__)"
    assert run(made.python, "-c", where) == f"{source}/qunfs/server/__init__.py\n"


def test_a_foreign_package_keeps_its_name(installed: Environment) -> None:
    assert run(installed.python, "-c", "import qunfs.server, server", code=1) == "the foreign server\n"


def test_other_programs_do_not_load_qunfs(installed: Environment) -> None:
    assert run(installed.python, "-c", "import sys; print('qunfs' in sys.modules)") == "False\n"


@pytest.mark.skipif(not shutil.which("mandb"), reason="needs man-db")
def test_man_finds_the_pages_beside_the_program(installed: Environment) -> None:
    found = run("man", "-w", "qunfs", "mount", PATH=f"{installed.home}/bin:{os.defpath}")
    assert found == f"{installed.home}/share/man/man1/qunfs-mount.1\n"


def test_the_installed_completion_is_what_the_program_prints(installed: Environment) -> None:
    assert run(installed.qunfs, "completion", "zsh") == (installed.home / "share/zsh/site-functions/_qunfs").read_text()


@needs_demo
def test_the_demo_runs(installed: Environment) -> None:
    said = run(installed.qunfs, *DEMO)
    assert "PostMark's counts are right" in said
    assert "mounted on" in said
    assert ("ran uncompiled" in said) != BUILT


@pytest.mark.long
@needs_demo
def test_the_demo_runs_for_an_ordinary_user(installed: Environment, tmp_path: Path) -> None:
    if "NoNewPrivs:\t1" in Path("/proc/self/status").read_text():
        pytest.skip("fusermount3 cannot become root here")
    said = run(*as_ordinary_user(installed, tmp_path, "666"), installed.qunfs, *DEMO)
    assert "mounted on" in said
    assert "PostMark's counts are right" in said


@needs_demo
def test_a_user_without_fuse_is_told_the_remedy(installed: Environment, tmp_path: Path) -> None:
    said = run(*as_ordinary_user(installed, tmp_path, "600"), installed.qunfs, *DEMO, "-b", "0")
    assert "chmod 666 /dev/fuse" in said.splitlines()[0]
    assert "PostMark's counts are right" in said


def test_a_benchmark_runs_in_another_project(installed: Environment, place: Path) -> None:
    """Whose modules it must not load, and whose commit is not ours."""
    for name in ("server", "bench", "fuse_client"):
        (place / f"{name}.py").write_text("raise SystemExit('not yours')")
    git(place, "init")
    git(place, "commit", "--allow-empty", "-m.")
    run(installed.qunfs, *COUNTER, "--json", "result.json", cwd=place)
    versions = json.loads((place / "result.json").read_text())["versions"]
    assert (versions["commit"], versions["compiled"]) == ("", BUILT)


def test_what_is_missing_is_said_before_anything_starts(installed: Environment, tmp_path: Path) -> None:
    line, *_ = run(installed.qunfs, *DEMO, "-b", "0", PATH=str(tmp_path)).splitlines()
    assert "install the package postmark" in line
    (line,) = run(installed.qunfs, *COUNTER, "--plot", tmp_path, code=1).splitlines()
    assert "plots need matplotlib; install" in line
