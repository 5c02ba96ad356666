"""Unprivileged users: the kernel's checks and the service's, supplementary groups."""

# ruff: noqa: S103 - modes are what is tested

import errno
import os
import stat
import subprocess
import time

import pytest

from qunfs.fuse_client.callers import CredentialCache
from tests.support import libc
from tests.support.syscalls import as_user, in_child, needs_root, refused

pytestmark = [pytest.mark.full, needs_root]

ALICE = 61001
BOB = 61002


def test_owners_and_others(m):
    os.chmod(m, 0o777)
    (m / "of root").write_bytes(b"secret")
    os.chmod(m / "of root", 0o600)

    def alice():
        (m / "f").write_bytes(b"mine")
        seen = (m / "f").stat()
        assert (seen.st_uid, seen.st_gid) == (ALICE, ALICE)
        os.chmod(m / "f", 0o644)
        os.utime(m / "f", ns=(1, 2))
        with refused(errno.EACCES):
            (m / "of root").read_bytes()
        with refused(errno.EPERM):
            os.chmod(m / "of root", 0o666)
        with refused(errno.EPERM):
            os.chown(m / "f", BOB, -1)

    def bob():
        assert (m / "f").read_bytes() == b"mine"
        with refused(errno.EACCES):
            (m / "f").write_bytes(b"not mine")
        with refused(errno.EPERM):
            os.chmod(m / "f", 0o666)
        with refused(errno.EACCES):
            os.utime(m / "f")
        with refused(errno.EPERM):
            os.utime(m / "f", ns=(1, 2))

    as_user(ALICE, alice)
    as_user(BOB, bob)
    assert (m / "f").stat().st_mtime_ns == 2


def test_touch_by_a_writer_who_is_not_the_owner(m):
    (m / "f").touch()
    os.chmod(m / "f", 0o666)
    os.utime(m / "f", ns=(1, 2))

    def touch():
        os.utime(m / "f")
        with refused(errno.EPERM):
            os.utime(m / "f", ns=(5, 5))

    as_user(ALICE, touch)
    assert (m / "f").stat().st_mtime_ns > 2


def test_supplementary_groups(m):
    (m / "d").mkdir()
    os.chown(m / "d", 0, 61100)
    os.chmod(m / "d", 0o770)
    as_user(ALICE, lambda: (m / "d/f").touch(), groups=(61099, 61100))

    def outsider():
        with refused(errno.EACCES):
            (m / "d/g").touch()

    as_user(ALICE, outsider, groups=(61099,))


def test_a_file_made_read_only_can_still_be_written_by_whoever_has_it_open(m):
    os.chmod(m, 0o777)

    def alice():
        fd = os.open(m / "f", os.O_CREAT | os.O_WRONLY, 0o400)
        os.write(fd, b"data")
        os.close(fd)
        assert (m / "f").read_bytes() == b"data"

    as_user(ALICE, alice)


def test_writing_clears_set_id_bits_at_once(m):
    (m / "f").write_bytes(b"program")
    os.chmod(m / "f", 0o6777)

    def write():
        fd = os.open(m / "f", os.O_WRONLY)
        os.write(fd, b"P")
        assert stat.S_IMODE(os.fstat(fd).st_mode) == 0o777
        os.close(fd)

    as_user(ALICE, write)
    assert stat.S_IMODE((m / "f").stat().st_mode) == 0o777


CHANGES = {
    "write": lambda fd, _: os.write(fd, b"P"),
    "fallocate": lambda fd, _: os.posix_fallocate(fd, 0, 100),
    "copy": lambda fd, source: libc.copy_file_range(source, fd, 4, 0),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("access", [os.O_WRONLY, os.O_RDWR], ids=["direct", "paged"])
def test_set_id_bits_go_by_who_writes_and_not_by_who_has_opened(m, access, change):
    (m / "source").write_bytes(b"data")
    with open(m / "source", "rb") as source, open(os.open(m / "f", os.O_CREAT | access), "wb", 0) as file:
        os.fchmod(file.fileno(), 0o6755)
        file.write(b"of root")
        assert stat.S_IMODE(os.fstat(file.fileno()).st_mode) == 0o6755
        as_user(ALICE, lambda: CHANGES[change](file.fileno(), source.fileno()))
        assert stat.S_IMODE(os.fstat(file.fileno()).st_mode) == 0o755
    assert stat.S_IMODE((m / "f").stat().st_mode) == 0o755


def test_a_later_write_of_root_does_not_bring_set_id_bits_back(m):
    (m / "f").touch()
    os.chmod(m / "f", 0o6777)

    def write():
        os.seteuid(ALICE)
        with open(m / "f", "r+b", 0) as hers:
            hers.write(b"hers")
            os.seteuid(0)
            with open(m / "f", "r+b", 0) as roots:
                roots.write(b"H")

    in_child(write)
    assert stat.S_IMODE((m / "f").stat().st_mode) == 0o777


def test_root_who_became_somebody_else_reports_as_root(m):
    """What a descriptor was opened for stays allowed when the process gives up its rights (setfsuid, su)."""
    (m / "f").touch()
    os.chmod(m / "f", 0o600)
    fd = os.open(m / "f", os.O_WRONLY)

    def write():
        os.write(fd, b"x")
        os.ftruncate(fd, 3)
        os.close(fd)

    as_user(ALICE, write)
    os.close(fd)
    assert (m / "f").stat().st_size == 3


def test_groups_are_read_once_in_a_while(tmp_path):
    clock = [0.0]
    cache = CredentialCache(tmp_path, lambda: clock[0], capacity=2)

    def set_groups(pid, text):
        (tmp_path / str(pid)).mkdir(exist_ok=True)
        (tmp_path / str(pid) / "status").write_text(f"Name:\tx\nGroups:\t{text} \nNStgid:\t1\n")

    set_groups(7, "30 10 20")
    assert cache.of_process(7, 1000, 100).groups == (10, 20, 30)
    set_groups(7, "")
    assert cache.of_process(7, 1000, 100).groups == (10, 20, 30)
    assert cache.of_process(7, 1001, 100).groups == ()
    clock[0] = 1.0
    assert cache.of_process(7, 1000, 100).groups == ()
    assert cache.of_process(8, 1000, 100).groups == (), "no such process"
    assert cache.of_process(7, 0, 5).groups == (), "the superuser needs none"
    set_groups(9, " ".join(map(str, range(5000))))
    assert len(cache.of_process(9, 1000, 100).groups) == 1024
    assert len(cache._known) == 2


def test_a_group_gained_counts_at_once(m):
    (m / "team").mkdir()
    os.chown(m / "team", 0, 5000)
    os.chmod(m / "team", 0o770)
    os.chmod(m, 0o777)

    def work():
        os.setgroups([])
        os.setresgid(ALICE, ALICE, ALICE)
        os.setresuid(ALICE, ALICE, 0)
        (m / "own").touch()
        with refused(errno.EACCES):
            (m / "team" / "file").touch()
        os.seteuid(0)
        os.setgroups([5000])
        os.seteuid(ALICE)
        (m / "team" / "file").touch()
        os.chmod(m / "own", 0o600)
        os.seteuid(0)
        os.setgroups([])
        os.seteuid(ALICE)
        (m / "own").write_bytes(b"x")
        os.seteuid(0)
        os.setgroups([5000])
        os.seteuid(ALICE)
        assert os.listdir(m / "team") == ["file"]

    in_child(work)
    assert (m / "team" / "file").stat().st_uid == ALICE


def with_capability(name, *command):
    """Run a command as somebody who has no rights but one."""
    user = ["--reuid", str(BOB), "--regid", str(BOB), "--clear-groups"]
    capability = ["--inh-caps", f"+{name}", "--ambient-caps", f"+{name}"]
    return subprocess.run(["setpriv", *user, *capability, *command], capture_output=True, check=False).returncode == 0


def test_capabilities_of_somebody_who_is_not_root(m):
    """What is said to be done is done, also when the kernel asks again; one capability is not another."""
    os.chmod(m, 0o755)
    (m / "f").write_bytes(b"x")
    os.chown(m / "f", ALICE, ALICE)
    os.chmod(m / "f", 0o666)
    before = (m / "f").stat()
    assert not with_capability("chown", "chmod", "640", m / "f")
    assert not with_capability("fowner", "chown", str(BOB), m / "f")
    assert (m / "f").stat() == before
    assert with_capability("fowner", "chmod", "646", m / "f")
    assert with_capability("fowner", "touch", "-d", "@1000000000", m / "f")
    assert with_capability("chown", "chown", str(BOB), m / "f")
    time.sleep(1.1)
    after = (m / "f").stat()
    assert (stat.S_IMODE(after.st_mode), after.st_mtime, after.st_uid) == (0o646, 1_000_000_000, BOB)
    before = after
    assert with_capability("fowner", "touch", m / "f")
    assert (m / "f").stat().st_mtime_ns > before.st_mtime_ns
