"""A missing file is told from an unreadable one."""

import errno
import os
from pathlib import Path

import pytest

from qunfs.base import lookups

TESTS = (lookups.exists, lookups.is_dir, lookups.is_file, lookups.is_symlink)


@pytest.fixture
def tree(tmp_path):
    (tmp_path / "d/e").mkdir(parents=True)
    for name in ("f", ".hidden", "d/a.log", "d/e/b.log"):
        (tmp_path / name).touch()
    for name, target in {"link": "d", "dangling": "absent", "loop": "loop"}.items():
        (tmp_path / name).symlink_to(target)
    return tmp_path


@pytest.mark.parametrize("name", ["d", "f", "link", "dangling", "loop", "absent", "f/below", "nul\0"])
def test_on_a_sound_disk_the_answers_are_those_of_pathlib(tree, name):
    path = tree / name
    assert [test(path) for test in TESTS] == [path.exists(), path.is_dir(), path.is_file(), path.is_symlink()]


@pytest.mark.parametrize("pattern", ["*", "[!.]*", "*/*.log", "d/?/*", "d/a.log", "absent/*", "f/*"])
def test_patterns_match_as_in_pathlib(tree, pattern):
    assert sorted(lookups.glob(tree, pattern)) == sorted(tree.glob(pattern))


@pytest.mark.parametrize("test", [*TESTS, lambda path: list(lookups.glob(path, "*"))])
def test_a_failing_disk_is_an_error(tree, monkeypatch, test):
    def fail(*_, **__):
        raise OSError(errno.EIO, "failing")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", fail)
        patch.setattr(os, "listdir", fail)
        with pytest.raises(OSError, match="failing"):
            test(tree / "d")
