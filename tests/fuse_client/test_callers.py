"""Callers that /proc does not show, as when the mount is in a container, have their groups and no more."""

# ruff: noqa: S103 - modes are what is tested

import errno
import os
import stat
import subprocess
import sys
from types import SimpleNamespace

import pyfuse3
import pytest

from qunfs.fuse_client.binding.attributes import entry_attributes, in_kernel
from qunfs.fuse_client.binding.handlers import Handlers
from qunfs.fuse_client.binding.session import HIDE_CALLERS
from qunfs.fuse_client.callers import AccessCheck, Capability, CredentialCache, NonRootRequestRunner, to_open, to_set
from qunfs.nfs.types import fattr3, ftype3
from qunfs.protocol.model.operation import Credentials
from tests.support.fuse_mounts import REPOSITORY
from tests.support.programs import TIMEOUT_S, skip_without_fuse
from tests.support.syscalls import as_user, needs_root, refused

pytestmark = [pytest.mark.full, needs_root]

USER = 61001
GROUP = 62000
OTHER_GROUP = 62001
WHO = Credentials(USER, USER)
LONG = "attr_timeout=1000", "entry_timeout=1000"


@pytest.fixture
def hidden(mounter, namespace, monkeypatch):
    """A mount that sees no caller, and whose kernel keeps attributes for the whole test."""
    with monkeypatch.context() as patch:
        patch.setenv(HIDE_CALLERS, "1")
        return mounter(namespace, "hidden", *LONG).path


def of_group(path, mode, group=GROUP):
    os.chown(path, 0, group)
    os.chmod(path, mode)


def test_a_member_of_a_group_has_its_rights(hidden):
    for name, group in (("d", GROUP), ("e", OTHER_GROUP), ("d/sub", 62002)):
        (hidden / name).mkdir()
        of_group(hidden / name, 0o770, group)
    (hidden / "inherits").mkdir()
    of_group(hidden / "inherits", 0o2777)
    (hidden / "d/f").write_text("old")
    of_group(hidden / "d/f", 0o660)

    def member():
        assert sorted(os.listdir(hidden / "d")) == ["f", "sub"]
        with open(hidden / "d/f", "a") as file:
            file.write(" and new")
        os.utime(hidden / "d/f")
        os.setxattr(hidden / "d/f", "user.a", b"b")
        os.rename(hidden / "d/f", hidden / "e/f")
        os.rename(hidden / "d/sub", hidden / "e/sub")
        assert (hidden / "e/f").read_text() == "old and new"
        os.close(os.open(hidden / "inherits/program", os.O_CREAT, 0o2750))
        (hidden / "d/own").touch()
        os.chown(hidden / "d/own", -1, OTHER_GROUP)
        os.chmod(hidden / "d/own", 0o2755)

    as_user(USER, member, (GROUP, OTHER_GROUP, 62002))
    assert (hidden / "inherits/program").stat().st_mode & stat.S_ISGID
    own = (hidden / "d/own").stat()
    assert (own.st_uid, own.st_gid, stat.S_IMODE(own.st_mode)) == (USER, OTHER_GROUP, 0o2755)


@pytest.mark.parametrize("mode", [0o770, 0o700])
@pytest.mark.parametrize("is_member", [False, True])
def test_a_check_by_old_permissions_proves_nothing(hidden, mount, mode, is_member):
    (hidden / "d").mkdir()
    of_group(hidden / "d", 0o777)
    os.stat(hidden / "d")
    os.chmod(mount.path / "d", mode)

    def user():
        if is_member and mode == 0o770:
            (hidden / "d/f").touch()
        else:
            with refused(errno.EACCES):
                (hidden / "d/f").touch()

    as_user(USER, user, (GROUP,) * is_member)


def test_a_former_owner_gets_no_capability(hidden, mount):
    (hidden / "f").touch()
    os.chown(hidden / "f", USER, USER)
    os.chown(mount.path / "f", 0, 0)

    def former_owner():
        with refused(errno.EPERM):
            os.chmod(hidden / "f", 0o4755)

    as_user(USER, former_owner)


async def test_no_capability_is_inferred_if_the_kernel_may_have_ignored_the_new_owner():
    now = fattr3(ftype3.NF3REG, 0o644, 1, 0, 0, 0, 0, (0, 0), 0, 7777, 1, 2, 3)

    async def getattr_(who, obj):
        return SimpleNamespace(obj_attributes=now)

    callers = NonRootRequestRunner(
        SimpleNamespace(getattr=getattr_), SimpleNamespace(inodes=SimpleNamespace(now=float)), CredentialCache()
    )
    entry_attributes(now._replace(uid=USER), 1.0)
    entry_attributes(now, 1.0)
    for user, is_capable in ((USER, False), (USER + 1, True)):
        who = Credentials(user, user)
        assert await callers._reconsider(0, who, [AccessCheck(7777, 0, True, Capability.FOWNER)]) == (who, is_capable)
    del in_kernel.of[7777], in_kernel.former_owners[7777]


@pytest.mark.parametrize("replaces", [False, True])
def test_a_file_that_has_taken_the_name_of_the_checked_one_stays(mounter, namespace, mount, monkeypatch, replaces):
    monkeypatch.setenv(HIDE_CALLERS, "1")
    here = mounter(namespace, "hidden", *LONG, "revalidate=0").path
    (here / "tmp").mkdir()
    os.chmod(here / "tmp", 0o1777)
    for name, owner in (("of root", 0), ("tmp/f", USER), ("tmp/g", USER)):
        (here / name).touch()
        os.chown(here / name, owner, owner)
    os.rename(mount.path / "of root", mount.path / "tmp/f")

    def user():
        with refused(errno.EPERM):
            os.rename(here / "tmp/g", here / "tmp/f") if replaces else os.unlink(here / "tmp/f")

    as_user(USER, user)
    assert (mount.path / "tmp/f").stat().st_uid == 0


FILE = 7779
"""This is the id of a regular file that only the record of the kernel's permissions knows."""


@pytest.fixture
def send_permissions():
    """Give the kernel a mode, an owner and a group of FILE.  Return what a refused hidden caller then counts as."""

    def send_permissions(*version):
        now = fattr3(ftype3.NF3REG, version[0], 1, *version[1:], 0, 0, (0, 0), 0, FILE, 1, 2, 3)
        entry_attributes(now, 1.0)

        async def getattr_(who, obj):
            return SimpleNamespace(obj_attributes=now)

        files = SimpleNamespace(inodes=SimpleNamespace(now=float))
        callers = NonRootRequestRunner(SimpleNamespace(getattr=getattr_), files, CredentialCache())
        return lambda *needs: callers._reconsider(0, WHO, needs)

    yield send_permissions
    for table in (in_kernel.of, in_kernel.former_owners, in_kernel.written):
        table.pop(FILE, None)


async def test_a_check_by_the_former_group_proves_no_membership(send_permissions):
    send_permissions(0o644, USER, GROUP)
    counts_as = send_permissions(0o644, USER, OTHER_GROUP)
    chmod = SimpleNamespace(update_size=False, update_uid=False, update_gid=False, update_mode=True)
    chgrp = SimpleNamespace(update_size=False, update_uid=False, update_gid=True)
    for fields in (chmod, chgrp):
        assert await counts_as(*to_set(FILE, SimpleNamespace(st_mode=0o2755, st_gid=GROUP), fields, None)) == (
            WHO,
            False,
        )


async def test_a_mode_that_a_write_may_have_sent_proves_no_capability(send_permissions):
    send_permissions(0o4666, 0, 0)
    assert await send_permissions(0o600, 0, 0)(AccessCheck(FILE, 0, True, Capability.FOWNER)) == (WHO, False)


@pytest.mark.parametrize("mode", [0o600, 0o660])
async def test_a_former_mode_of_a_file_that_is_being_written_proves_nothing(send_permissions, mode):
    send_permissions(0o666, 0, GROUP)
    in_kernel.written[FILE] = set()
    counts_as = send_permissions(mode, 0, GROUP)
    assert await counts_as(*to_open(FILE, os.O_WRONLY)) == (WHO, False)
    del in_kernel.written[FILE]
    assert await counts_as(*to_open(FILE, os.O_WRONLY)) != (WHO, False)


@pytest.mark.parametrize("is_kept", [False, True])
async def test_a_former_owner_is_remembered_while_the_kernel_keeps_the_file(send_permissions, monkeypatch, is_kept):
    def invalidate_inode(inode, attr_only):
        if not is_kept:
            raise FileNotFoundError

    monkeypatch.setattr(pyfuse3, "invalidate_inode", invalidate_inode)
    forgotten = []
    send_permissions(0o644, USER, USER)
    await Handlers.forget(SimpleNamespace(on_forget=forgotten.append), [(FILE, 1)])
    assert forgotten == ([] if is_kept else [FILE])
    assert await send_permissions(0o644, 0, 0)(AccessCheck(FILE, 0, True, Capability.FOWNER)) == (WHO, not is_kept)


def test_a_thread_that_acts_for_somebody_else_is_hidden():
    cache = CredentialCache()
    assert cache.shown(os.getpid(), os.geteuid(), os.getegid()) is not None
    assert cache.shown(os.getpid(), USER, os.getegid()) is None


def test_the_numbers_of_another_pid_namespace_are_not_looked_up_in_proc():
    skip_without_fuse()
    if os.geteuid():
        pytest.skip("makes a pid namespace, which only root may")
    code = "from qunfs.fuse_client.binding.session import *; install_hooks(1, locks=False); exit(current.hides_callers)"
    environment = {name: value for name, value in os.environ.items() if name != HIDE_CALLERS}
    for options, hides in ((["--mount-proc"], 0), ([], 1)):
        command = ["unshare", "--pid", "--fork", *options, sys.executable, "-c", code]
        assert subprocess.run(command, cwd=REPOSITORY, env=environment, timeout=TIMEOUT_S).returncode == hides
