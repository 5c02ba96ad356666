"""Callers that the mount cannot identify for certain go by the present names too."""

import errno
import os
import re
import subprocess
import sys
from contextlib import closing

import pytest

from tests.support.fuse_mounts import REPOSITORY, FuseMount, Mounter, needs_calls
from tests.support.programs import eventually, needs_fuse
from tests.support.replicated_cluster import running
from tests.support.syscalls import refused
from tests.support.unusual_callers import CALLERS, build

pytestmark = pytest.mark.full

MOUNT_ON_ANOTHER_KERNEL = """
import os, sys
real, release = os.uname(), sys.argv.pop(1)
os.uname = lambda: os.uname_result((*real[:2], release, *real[3:]))
from tests.support.fuse_process import main
sys.addaudithook(lambda event, details: event == "open" and print("opened", details[0], file=sys.stderr))
sys.exit(main())
"""


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    return (programs := tmp_path_factory.mktemp("programs")), build(programs)


@pytest.fixture(scope="module")
def other_mount(shared_mount):
    mount, served = shared_mount
    with closing(Mounter(mount.path.parent)) as start:
        yield start(served, "other").path


@pytest.fixture
def two(m, other_mount):
    """An empty directory at the mount under test, and at another."""
    return m, other_mount / m.name


def save_as_editors_do(directory):
    (directory / "f").rename(directory / "f~")
    (directory / "f").touch()
    return (directory / "f").stat().st_ino


@pytest.fixture
def caller(request, built):
    programs, lacking = built
    if request.param in lacking:
        pytest.skip(lacking[request.param])
    return CALLERS[request.param](programs)


@pytest.mark.parametrize("caller", CALLERS, indirect=True)
def test_an_open_finds_the_file_that_an_editor_has_saved(two, caller):
    here, there = two
    (here / "f").write_text("one")
    new = save_as_editors_do(there)
    with open(caller.open(here / "f", os.O_RDONLY)) as file:
        assert os.fstat(file.fileno()).st_ino == new


@pytest.mark.parametrize("caller", ["i386", "int80"], indirect=True)
def test_truncating_by_name_spares_the_backup(two, caller):
    here, there = two
    (here / "f").write_text("one")
    save_as_editors_do(there)
    caller.truncate(here / "f", 1)
    assert [(here / name).read_text() for name in ("f", "f~")] == ["\0", "one"]


@pytest.mark.parametrize("caller", CALLERS, indirect=True)
def test_a_file_is_made_in_the_new_directory(two, caller):
    here, there = two
    for name in ("cur", "new"):
        (here / name).mkdir()
    (there / "cur").rename(there / "old")
    (there / "new").rename(there / "cur")
    os.close(caller.open(here / "cur/made", os.O_WRONLY | os.O_CREAT | os.O_EXCL))
    assert [(there / name / "made").exists() for name in ("cur", "old")] == [True, False]


@needs_fuse
@pytest.mark.parametrize(("release", "inspects"), [("5.10.0", False), pytest.param("5.11.0", True, marks=needs_calls)])
def test_callers_are_inspected_only_from_the_oldest_supported_kernel_on(mounter, tmp_path, release, inspects):
    path, contents, log = (tmp_path / name for name in ("m", "contents", "log"))
    path.mkdir()
    with log.open("w") as stderr:
        command = [sys.executable, "-c", MOUNT_ON_ANOTHER_KERNEL, release, path, contents]
        process = subprocess.Popen(command, cwd=REPOSITORY, stdout=subprocess.PIPE, stderr=stderr)
    mounter.mounts.append(mount := FuseMount(path, contents, log, process))
    assert process.stdout.readline() == b"ready\n", mount.text()
    (path / "d").mkdir()
    (path / "d/new").write_text("one")
    assert (path / "d/new").rename(path / "d/f").read_text() == "one"
    assert mount.unmount() == 0
    inspected = set(re.findall(r"^opened /proc/(\d+)/", mount.text(), re.MULTILINE)) - {"0", str(process.pid)}
    assert inspected == ({str(os.getpid())} if inspects else set())


@needs_fuse
@pytest.mark.parametrize("caller", ["int80"], indirect=True)
def test_a_direct_write_from_a_bad_address_cuts_nothing_off(caller):
    """The kernel sends no WRITE, only the truncation to its cached size."""
    with running(0) as machines:
        here, there = (machines.mount(client) / "f" for client in range(2))
        here.write_bytes(bytes(4096))
        with open(os.open(here, os.O_RDWR | os.O_DIRECT), "rb+", 0) as file:
            file.seek(4096)
            with there.open("ab") as appending:
                appending.write(bytes(4096))
            with refused(errno.EFAULT):
                caller._call(4, file.fileno(), 4096, 4096)
            assert len(there.read_bytes()) == 8192
            eventually(lambda: os.fstat(file.fileno()).st_size == 8192)
            caller._call(93, file.fileno(), 4096, 0)  # ftruncate
        assert len(there.read_bytes()) == 4096


@needs_fuse
@pytest.mark.parametrize("caller", ["int80"], indirect=True)
def test_a_new_direct_descriptor_empties_a_file_that_another_mount_has_filled(caller):
    with running(0) as machines:
        here, there = (machines.mount(client) / "f" for client in range(2))
        here.write_bytes(b"")
        there.write_bytes(bytes(65536))
        with open(os.open(here, os.O_WRONLY | os.O_DIRECT), "wb", 0) as file:
            caller._call(93, file.fileno(), 0, 0)  # ftruncate
        assert there.read_bytes() == b""
