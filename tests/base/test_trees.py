"""No tree is removed while something is mounted in it."""

import errno
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from qunfs import native
from qunfs.base import trees
from qunfs.bench.system import detach_below
from qunfs.host.mount_table import place_of


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    (tmp_path / "disk/inner").mkdir(parents=True)
    (tmp_path / "disk/file").write_text("the only copy")
    return tmp_path / "disk"


@pytest.fixture
def mount(tmp_path: Path) -> Iterator[Callable[..., None]]:
    def run(*words: object) -> None:
        if subprocess.run(["mount", *map(str, words)], check=False).returncode != 0:
            pytest.skip("needs the right to mount")

    yield run
    detach_below(tmp_path)


@pytest.mark.parametrize("below", ["", "deep/in a/tree"])
def test_a_tree_with_a_bind_mount_is_left_whole(tmp_path: Path, disk: Path, mount, below: str) -> None:
    point = tmp_path / "top" / below
    point.mkdir(parents=True)
    assert not place_of(point).mounted_here
    mount("--bind", disk, point)
    assert place_of(point).mounted_here
    (tmp_path / "link").symlink_to(tmp_path)
    with pytest.raises(OSError, check=lambda error: error.errno == errno.EBUSY):
        trees.remove_tree(tmp_path / "link/top")
    trees.remove_tree(tmp_path / "top", ignore_errors=True)
    assert sorted(os.listdir(disk)) == ["file", "inner"]
    detach_below(tmp_path / "top")
    trees.remove_tree(tmp_path / "top")
    assert not (tmp_path / "top").exists()


def test_detaching_a_copy_of_shared_mounts_leaves_the_originals(tmp_path: Path, disk: Path, mount) -> None:
    (job := tmp_path / "job").mkdir()
    mount("--bind", "--make-shared", disk, disk)
    mount("-t", "tmpfs", "none", disk / "inner")
    mount("--rbind", disk, job)
    detach_below(job)
    assert trees.mount_points_in(tmp_path) == [disk / "inner", disk]


def test_links_are_not_followed(tmp_path: Path, disk: Path) -> None:
    (top := tmp_path / "top").mkdir()
    (top / "link").symlink_to(disk)
    with pytest.raises(NotADirectoryError):
        trees.remove_tree(top / "link")
    trees.remove_tree(top)
    trees.remove_tree(top)
    assert (top.exists(), (disk / "file").exists()) == (False, True)


def test_only_directories_are_made_writable(tmp_path: Path, disk: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (closed := tmp_path / "top/closed").mkdir(parents=True)
    (disk / "file").chmod(0o400)
    (closed / "name").hardlink_to(disk / "file")
    closed.chmod(0o500)
    monkeypatch.setattr(shutil, "rmtree", lambda *_, **__: None)  # Root would not be refused.
    trees.remove_tree(closed.parent)
    assert [path.stat().st_mode & 0o777 for path in (closed, disk / "file")] == [0o700, 0o400]


def test_no_other_code_removes_trees() -> None:
    removal = re.compile(r"""\brmtree\b|\bTemporaryDirectory\b|["'&|] ?rm -\w*r""")
    tops = ("qunfs", "server", "fuse_client", "bench")
    sources = [path for top in tops for path in (native.ROOT / top).rglob("*.py")]
    found = {str(path.relative_to(native.ROOT)) for path in sources if removal.search(path.read_text())}
    assert found == {
        "qunfs/base/trees.py",
        "bench/jobs/work/steps.py",  # It times rm on its own files.
        "fuse_client/binding/hooks_library.py",  # setup.py runs it, so it cannot import qunfs.
    }
