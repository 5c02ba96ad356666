"""Callers who are not user 0 and have capabilities: rootless containers, backup programs."""

# ruff: noqa: S103 - modes are what is tested

import ctypes
import errno
import os
import random
import stat
import subprocess
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.inodes import Inodes
from qunfs.fuse_client.binding.session import HIDE_CALLERS
from qunfs.fuse_client.callers import NonRootRequestRunner, to_have, to_remove
from qunfs.host.thread_status import Capability, held_by
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.objects.permissions import SEARCH, WRITE
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials
from tests.support.served_namespace import SERVERS, new_core
from tests.support.syscalls import needs_root, refused

pytestmark = [pytest.mark.full, needs_root]

USER, FIRST, COUNT = 61001, 200_001, 1000
"""A user, who is root in a container of its own, and the users whom that has besides."""

CLONE_NEWUSER = 0x1000_0000


def in_container(body):
    """Run a function as the root of a rootless container."""
    ready = os.pipe()
    go = os.pipe()
    child = os.fork()
    if child == 0:
        status = 1
        try:
            assert ctypes.CDLL(None).unshare(CLONE_NEWUSER) == 0
            os.write(ready[1], b"x")
            os.read(go[0], 1)
            os.setgroups([])
            os.setresgid(0, 0, 0)
            os.setresuid(0, 0, 0)
            body()
            status = 0
        except BaseException as error:
            print(f"in the container: {error!r}", flush=True)
        finally:
            os._exit(status)
    os.close(ready[1])
    try:
        if not os.read(ready[0], 1):
            pytest.skip("the kernel refuses user namespaces")
        for table in ("uid_map", "gid_map"):
            Path(f"/proc/{child}/{table}").write_text(f"0 {USER} 1\n1 {FIRST} {COUNT}\n")
    except PermissionError:
        pytest.skip("this container lacks the user ids to map into a user namespace")
    finally:
        os.write(go[1], b"x")
        status = os.waitpid(child, 0)[1]
        for fd in (ready[0], *go):
            os.close(fd)
    assert os.waitstatus_to_exitcode(status) == 0


def capable(user, capability, *command):
    """Run a command as a user who has one capability."""
    options = [f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    options += [f"--inh-caps=+{capability}", f"--ambient-caps=+{capability}"]
    return subprocess.run(["setpriv", *options, *command], capture_output=True, text=True)


@pytest.fixture(params=["seen", "hidden"])
def m(request, m, monkeypatch):
    """Callers get the same results whether or not /proc shows them."""
    if request.param == "seen":
        return m
    monkeypatch.setenv(HIDE_CALLERS, "1")
    return request.getfixturevalue("mount").path


@pytest.fixture
def home(m):
    (m / "home").mkdir()
    os.chown(m / "home", USER, USER)
    return m / "home"


def test_the_root_of_a_container_has_what_its_users_own(home):
    def root():
        (home / "data").mkdir()
        os.chown(home / "data", 70, 70)
        os.chmod(home / "data", 0o700)
        (home / "data/f").write_bytes(b"made by root")
        assert (home / "data/f").stat().st_uid == 0
        os.chown(home / "data/f", 70, 70)
        os.chmod(home / "data/f", 0o600)
        (home / "data/f").write_bytes(b"written by root")
        assert (home / "data/f").read_bytes() == b"written by root"
        os.utime(home / "data/f", ns=(1, 2))
        (home / "data/d").mkdir()
        os.symlink("f", home / "data/l")
        os.mkfifo(home / "data/p")
        os.link(home / "data/f", home / "data/g")
        os.rename(home / "data/l", home / "data/k")
        os.setxattr(home / "data/f", "user.a", b"b", os.XATTR_CREATE)
        with refused(errno.EEXIST):
            os.setxattr(home / "data/f", "user.a", b"c", os.XATTR_CREATE)
        assert sorted(os.listdir(home / "data")) == ["d", "f", "g", "k", "p"]
        os.rmdir(home / "data/d")
        os.unlink(home / "data/p")

    in_container(root)
    seen = (home / "data/f").stat()
    assert (seen.st_uid, seen.st_gid) == (FIRST + 69, FIRST + 69)
    assert (stat.S_IMODE(seen.st_mode), seen.st_mtime_ns) == (0o600, 2)
    assert (home / "data/k").lstat().st_uid == USER
    assert sorted(os.listdir(home / "data")) == ["f", "g", "k"]


def test_the_root_of_a_container_has_nothing_of_others(m, home):
    (home / "of root").write_bytes(b"secret")
    os.chmod(home / "of root", 0o600)
    (m / "closed").mkdir(0o700)

    def root():
        with refused(errno.EACCES):
            (home / "of root").read_bytes()
        with refused(errno.EACCES):
            (home / "of root").write_bytes(b"")
        with refused(errno.EPERM):
            os.chmod(home / "of root", 0o666)
        with refused(errno.EPERM):
            os.chown(home / "of root", 0, 0)
        with refused(errno.EACCES):
            os.listdir(m / "closed")
        with refused(errno.EACCES):
            (m / "closed/f").touch()

    in_container(root)
    assert (home / "of root").read_bytes() == b"secret"


def test_names_of_others_in_a_sticky_directory_stay(home):
    """A hidden caller's capabilities do not count here, since the mount cannot know which file the kernel checked."""
    is_hidden = bool(os.environ.get(HIDE_CALLERS))
    os.chmod(home, 0o1777)
    os.chown(home, 0, 0)
    (home / "of root").touch()
    (home / "of one of its users").touch()
    os.chown(home / "of one of its users", FIRST, FIRST)

    def root():
        with refused(errno.EPERM):
            os.unlink(home / "of root")
        with refused(errno.EPERM) if is_hidden else nullcontext():
            os.unlink(home / "of one of its users")

    in_container(root)
    assert sorted(os.listdir(home)) == ["of one of its users"] * is_hidden + ["of root"]


def test_writing_by_a_capability_clears_set_id_bits(home):
    (home / "f").touch()
    os.chown(home / "f", FIRST, FIRST)
    os.chmod(home / "f", 0o4755)
    in_container(lambda: (home / "f").write_bytes(b"another program"))
    assert stat.S_IMODE((home / "f").stat().st_mode) == 0o755


def test_a_backup_program_reads_all_and_changes_nothing(home):
    (home / "d").mkdir(0o700)
    (home / "d/f").write_bytes(b"data")
    os.chmod(home / "d/f", 0o600)
    assert capable(61002, "dac_read_search", "cat", home / "d/f").stdout == "data"
    assert capable(61002, "dac_read_search", "ls", home / "d").stdout == "f\n"
    for command in (["touch", home / "d/g"], ["chmod", "666", home / "d/f"], ["rm", "-f", home / "d/f"]):
        assert capable(61002, "dac_read_search", *command).returncode == 1
    assert os.listdir(home / "d") == ["f"]


def test_set_id_bits_are_taken_by_who_may(home):
    (home / "f").touch()
    os.chown(home / "f", FIRST, FIRST)
    os.chmod(home / "f", 0o4755)
    assert capable(61002, "fowner", "chmod", "u-s", home / "f").returncode == 0
    assert stat.S_IMODE((home / "f").stat().st_mode) == 0o755


def test_a_directory_of_one_of_its_users_can_be_moved_by_the_root_of_a_container(home):
    for name in ("from", "to", "from/d"):
        (home / name).mkdir()
        os.chown(home / name, *[FIRST if "/" in name else USER] * 2)
    in_container(lambda: os.rename(home / "from/d", home / "to/d"))
    assert os.listdir(home / "to") == ["d"]


@pytest.mark.parametrize(
    ("needs", "attempts"), [(to_have(WRITE | SEARCH), [5, 0]), (to_remove, [5])], ids=["the retry", "the lookup"]
)
async def test_a_client_that_may_not_act_for_user_0_does_not(monkeypatch, needs, attempts):
    """The caller is this process, which has every capability.  It gets the replicas' first answer."""
    service = MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)
    closed = (await service.mkdir(Credentials(0, 0), ROOT, b"closed", sattr3(mode=0o700))).obj
    lookup = service.lookup
    users = []

    def squash(uid):
        if uid == 0:
            raise OperationRefused("client 1 may not act for user 0")

    async def handler(_mount, _directory, _name, context):
        users.append(context.uid)
        squash(context.uid)
        raise StatusError(nfsstat3.NFS3ERR_ACCES)

    monkeypatch.setattr(service, "lookup", lambda who, *name: squash(who.uid) or lookup(who, *name))
    credentials = SimpleNamespace(shown=lambda *_: Credentials(5, 5), renew=lambda _: False, ids=service.ids)
    runner = NonRootRequestRunner(service, SimpleNamespace(inodes=Inodes(1.0)), credentials)
    context = SimpleNamespace(pid=os.getpid(), uid=5, gid=5, umask=0)
    with pytest.raises(StatusError) as raised:
        await runner.run(handler, (None, closed, b"d"), context, needs)
    assert raised.value.status is nfsstat3.NFS3ERR_ACCES
    assert users == attempts


def test_what_a_thread_has():
    child = subprocess.Popen(["setpriv", f"--reuid={USER}", "--clear-groups", "sleep", "60"])
    try:
        while b"sleep" not in Path(f"/proc/{child.pid}/stat").read_bytes():
            pass
        assert held_by(child.pid) is None
    finally:
        child.kill()
        child.wait()
    mine = held_by(os.getpid())
    assert mine is not None
    assert mine.capabilities & Capability.CHOWN
    assert 4_000_000_000 in mine.users[0]
    assert held_by(0) is None
