"""Real programs on cold mounts that fetch ahead, beside another mount; test_prefetch.py counts their round trips."""

import os
import subprocess

import pytest

from tests.support.lingering import FAR
from tests.support.write_back_cluster import ASKING, fsync, names, running_site

pytestmark = pytest.mark.long


FILES = 60


@pytest.fixture(scope="module")
def site():
    with pytest.MonkeyPatch.context() as patch, running_site(clients=3) as made:
        patch.setenv(FAR, "1")
        yield made


@pytest.fixture(scope="module")
def other(site):
    return site.mount(ASKING)


@pytest.fixture(scope="module")
def far(site):
    return site.mount("writeback", lingers=True)


def filled(directory, files):
    directory.mkdir(parents=True)
    for number in range(files):
        (directory / f"f{number:02}").touch()
    return directory


def test_programs_see_what_another_mount_has_made(far, other):
    top = other.path / "seen"
    for path in ("a/a", "a/b", "b"):
        (filled(top / path, 5) / "link").symlink_to("f00")
    (top / "a/b/f01").chmod(0o600)

    def listed(directory):
        return subprocess.run(["ls", "-lR"], cwd=directory, check=True, capture_output=True).stdout

    assert listed(far.view(top)) == listed(top)
    (top / "a/b/f02").rename(top / "b/moved")
    assert [names(far.view(top / path)) for path in ("a/b", "b")] == [names(top / path) for path in ("a/b", "b")]
    subprocess.run(["rm", "-rf", far.view(top)], check=True)
    fsync(far.path)
    assert not top.exists()


@pytest.mark.parametrize("is_killed", [False, True])
def test_entries_that_were_taken_and_not_removed_stay_usable(far, other, is_killed):
    there = filled(other.path / f"taken-{is_killed}", FILES)
    far.delegated()
    here = far.view(there)
    listed = os.listdir(here)
    for name in listed[:20]:
        (here / name).unlink()
    assert far.unsent() > 1
    if is_killed:
        far.kill()
    (there / listed[20]).chmod(0o600)
    far.start()
    fsync(here)
    assert names(there) == names(here) == sorted(listed[20:])
    with (here / listed[20]).open() as file:
        assert os.fstat(file.fileno()).st_mode & 0o777 == 0o600
