"""pip replaces the last release that called itself 0.1.0 by this checkout's commit, both from a git URL."""

import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.version import Version

from qunfs import native
from qunfs.fuse_client.binding import hooks_library
from tests.support.sources import LINKED
from tests.system.packaging.environments import Environment, git, run

pytestmark = pytest.mark.long


RELEASED = "51d6617"


def has_history() -> bool:
    asked = ["git", "-C", native.ROOT, "rev-parse", "--is-shallow-repository", f"{RELEASED}^{{commit}}"]
    if not (shutil.which("git") and (native.ROOT / ".git").exists()):
        return False
    done = subprocess.run(asked, capture_output=True, text=True)
    return done.returncode == 0 and done.stdout.startswith("false")


def files_below(folder: Path) -> set[str]:
    return {str(file.relative_to(folder)) for file in folder.rglob("*") if file.is_file()}


@pytest.mark.skipif(not has_history(), reason=f"needs a whole git clone of this user, with {RELEASED}")
def test_upgrade_installs_the_new_code_and_leaves_none_of_the_old(tmp_path: Path) -> None:
    made = Environment(tmp_path / "v")
    project = tomllib.loads((native.ROOT / "pyproject.toml").read_text())
    made.borrow([*project["project"]["dependencies"], *project["build-system"]["requires"]])

    def install(commit: str) -> Version:
        source = f"git+{native.ROOT.as_uri()}@{git(native.ROOT, 'rev-parse', commit)}"
        made.pip("install", "--upgrade", "--no-index", "--no-build-isolation", "--no-compile", source, QUNFS_PURE="1")
        return Version(run(made.qunfs, "--version", PYTHONDONTWRITEBYTECODE="1").split()[1])

    old = install(RELEASED)
    new = install("HEAD")
    assert old == Version("0.1.0") < Version(new.public)
    assert [path.name for path in made.packages.glob("qunfs-*")] == [f"qunfs-{new}.dist-info"]
    listed = git(native.ROOT, "ls-tree", "-r", "--name-only", "HEAD", "qunfs", *LINKED).splitlines()
    committed = {name.removeprefix("qunfs/") for name in listed}.difference(LINKED)
    library = f"fuse_client/binding/{hooks_library.file_name()}"
    assert files_below(made.packages / "qunfs") == {*committed, "version.txt", library}
