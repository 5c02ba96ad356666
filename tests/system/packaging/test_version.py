"""The version rises with each commit, and says so where the history cannot tell it."""

import os
import shutil
import sys
import tomllib
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet
from packaging.version import Version

import qunfs
from qunfs import native
from tests.system.packaging.environments import build, git, run

NEEDED = (
    *(".git_archival.txt", ".gitattributes", ".gitignore", "MANIFEST.in", "README.md", "pyproject.toml", "setup.py"),
    *("qunfs/native.py", "qunfs/base/release.py", "scripts/build_backend.py", "scripts/write-version"),
    "qunfs/fuse_client/binding/hooks_library.py",
)

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not (native.ROOT / ".gitattributes").exists(), reason="an sdist lacks git's files"),
]


def commit(checkout: Path) -> str:
    git(checkout, "commit", "--allow-empty", "-m.")
    return git(checkout, "rev-parse", "HEAD")[:7]


def version_of(checkout: Path, **environment: str) -> str:
    said = run(sys.executable, checkout / "scripts/write-version", **environment)
    version = (checkout / "qunfs/version.txt").read_text().strip()
    assert len(said.splitlines()) == ("unknown" in version), said
    return version


def archived(checkout: Path, folder: Path) -> Path:
    git(checkout, "archive", "-o", f"{folder}.zip", "HEAD")
    shutil.unpack_archive(f"{folder}.zip", folder)
    return folder


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """One commit, of just the files that make the version."""
    made = tmp_path / "checkout"
    for name in NEEDED:
        (made / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(native.ROOT / name, made / name)
    (made / "qunfs/__init__.py").touch()
    (made / "qunfs/base/__init__.py").touch()
    git(made, "init")
    git(made, "add", ".")
    commit(made)
    return made


def test_it_rises_with_and_without_tags(checkout: Path) -> None:
    versions = ["0.1.0", version_of(checkout)]
    for tag in ("v0.1", "v0.1.0", "v0.1.1", "v9.0-try", "2027.1"):
        git(checkout, "tag", tag)
    second = commit(checkout)
    versions.append(version_of(checkout))
    git(checkout, "tag", "v0.2.0")
    versions.append(version_of(checkout))
    third = commit(checkout)
    versions.append(version_of(checkout))
    assert versions[2:] == [f"0.1.1.post2+g{second}", "0.2.0", f"0.2.0.post1+g{third}"]
    assert versions == sorted(set(versions), key=lambda version: Version(Version(version).public))
    assert list(SpecifierSet(">=0.1").filter(versions)) == versions, "pip would pass over some"


def test_changed_files_are_told(checkout: Path) -> None:
    head = commit(checkout)
    git(checkout, "tag", "v1.0")
    (checkout / "README.md").write_text("changed")
    assert version_of(checkout) == f"1.0+g{head}.dirty"


def test_a_worktree_has_its_own(checkout: Path, tmp_path: Path) -> None:
    git(checkout, "worktree", "add", tmp_path / "tree")
    head = commit(tmp_path / "tree")
    assert version_of(tmp_path / "tree") == f"0.1.1.post2+g{head}"
    shutil.rmtree(checkout)
    assert version_of(tmp_path / "tree") == "0.1.1+unknown"


def test_a_shallow_clone_claims_no_count(checkout: Path, tmp_path: Path) -> None:
    head = commit(checkout)
    git(tmp_path, "clone", "--depth=1", checkout.as_uri(), "shallow")
    git(tmp_path / "shallow", "worktree", "add", tmp_path / "tree")
    assert version_of(tmp_path / "shallow") == version_of(tmp_path / "tree") == f"0.1.1+unknown.g{head}"


def test_an_archive_knows_its_commit_and_counts_from_a_tag(checkout: Path, tmp_path: Path) -> None:
    git(checkout, "tag", "v0.1.0")
    head = commit(checkout)
    assert version_of(archived(checkout, tmp_path / "untagged")) == f"0.1.1+unknown.g{head}"
    git(checkout, "tag", "v0.2")
    head = commit(checkout)
    assert version_of(archived(checkout, tmp_path / "later")) == f"0.2.post1+g{head}"


def test_a_copy_takes_neither_its_old_version_nor_that_of_a_repository_around_it(checkout: Path) -> None:
    git(checkout, "tag", "v7.0")
    assert version_of(checkout) == "7.0"
    copy = shutil.copytree(checkout, checkout / "vendored", ignore=shutil.ignore_patterns(".git"))
    assert version_of(copy) == "0.1.1+unknown"
    assert version_of(copy, SETUPTOOLS_SCM_PRETEND_VERSION="0.3") == "0.3"


def test_without_git_it_is_unknown(checkout: Path) -> None:
    assert version_of(checkout, PATH="/nowhere") == "0.1.1+unknown"


def test_an_sdist_keeps_it_even_from_a_checkout_of_another_user(checkout: Path, tmp_path: Path) -> None:
    version = f"0.1.1.post2+g{commit(checkout)}"
    if os.geteuid() == 0:
        run("chown", "-R", "65534", checkout)
    sdist, _ = build("sdist", checkout, tmp_path / "dist")
    run("tar", "xf", sdist, "--no-same-owner", cwd=checkout)
    assert version_of(checkout / f"qunfs-{version}") == version


def test_the_program_tells_version_and_formats() -> None:
    first, *others, _ = run(Path(sys.executable).with_name("qunfs"), "--version").splitlines()
    assert first == f"qunfs {qunfs.__version__}"
    formats = dict(line.split(" format: ") for line in others)
    assert {"wire", "replica data", "dump"} <= set(formats)
    table = (native.ROOT / "docs/reference/formats.md").read_text()
    marks = [mark.partition(" (")[0] for mark in formats.values() if mark.startswith("qunfs")]
    assert [mark for mark in marks if f"`{mark}`" not in table] == []


@pytest.mark.full
@pytest.mark.parametrize("pure", ["", "1"])
def test_the_last_line_tells_whether_the_code_is_compiled(pure: str) -> None:
    is_compiled = (native.BUILDS / native.digest()).is_dir() and not pure
    said = run(Path(sys.executable).with_name("qunfs"), "--version", QUNFS_PURE=pure)
    assert said.endswith("\ncode: compiled\n" if is_compiled else "\ncode: pure Python\n")


def test_no_other_pyfuse3_is_allowed_than_the_tested_one() -> None:
    libraries = tomllib.loads((native.ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    (wanted,) = (each for each in map(Requirement, libraries) if each.name == "pyfuse3")
    assert wanted.specifier == f"=={metadata.version('pyfuse3')}"
