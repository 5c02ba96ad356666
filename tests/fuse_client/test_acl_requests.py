"""ACLs on a mount: caching, cost, hidden callers, removed files and the programs that copy them."""

import errno
import os
import stat
from collections import Counter

import pytest

from qunfs.fuse_client.binding.session import HIDE_CALLERS
from tests.fuse_client.acl_files import GROUP, NAMED, REVOKED, USER, may_read, shared_file, shell
from tests.support.acls import ACCESS, DEFAULT, SHARED, encode, with_entries
from tests.support.fuse_mounts import FROZEN, needs_calls, needs_stacks
from tests.support.programs import eventually, needs
from tests.support.syscalls import as_user, needs_root, refused

pytestmark = [pytest.mark.full, needs_root]


@pytest.fixture
def hidden(mounter, namespace, monkeypatch):
    monkeypatch.setenv(HIDE_CALLERS, "1")
    return mounter(namespace, "hidden", *FROZEN).path


@needs("setfacl", "rsync")
@pytest.mark.parametrize(
    "copy", ["cp -a {}/t {}", "rsync -aA {}/t {}", "tar --acls -cC {} t | tar --acls -xC {}", "mv {}/t {}"]
)
def test_programs_carry_acls_in_both_directions(m, tmp_path, copy):
    shell("mkdir -p t/d t/e back; echo 1 >t/d/plain; echo 2 >t/f; mkfifo t/p; chmod 600 t/f; chmod g+s t/d", tmp_path)
    shell("setfacl -m u:2000:rw,g:2001:r t/f t/p t/d; setfacl -dm g:2002:rwx t/d; echo 3 >t/d/inherits", tmp_path)
    show = "find t | sort | xargs getfacl -n"
    expected = shell(show, tmp_path)
    for source, target in ((tmp_path, m), (m, tmp_path / "back")):
        shell(copy.format(source, target), "/")
        assert shell(show, target) == expected


def test_a_copy_does_not_keep_the_acls_that_it_inherited(m, tmp_path):
    os.setxattr(m, DEFAULT, encode(SHARED))
    shell(f"mkdir t; echo 1 >t/f; cp -a t {m}", tmp_path)
    assert os.listxattr(m / "t") == os.listxattr(m / "t/f") == []


@needs_calls
@needs_stacks
@pytest.mark.parametrize("user", [0, USER])
@pytest.mark.parametrize("nocto", [False, True])
def test_files_without_acls_cost_no_more_round_trips(mounter, namespace, tmp_path, user, nocto):
    """This namespace grants no leases, so only ``nocto`` spares the lookups of a file's path."""
    mounter(namespace, "m", *FROZEN, f"revalidate={int(not nocto)}")

    def cost(command, who=user):
        before = Counter(namespace.calls())
        shell(command, tmp_path, who)
        return Counter(namespace.calls()) - before

    shell(f"mkdir -p t/d m/x m/y; for n in $(seq 20); do echo $n >t/d/$n; done; chown -R {user}:{user} t m", tmp_path)
    copying = cost("cp -a t m")
    assert copying.pop("attr.setxattr") <= 2  # One for each directory, in place of a chmod.
    assert copying.pop("attr.setattr") <= 2 * 22  # Times and mode.
    unpacking = cost("tar c t | tar xC m/x")
    without_paths = cost("tar cC t/d . | tar xC m/y")
    for calls in (copying, unpacking, without_paths):
        assert not [method for method in calls if "xattr" in method]
    for calls in (copying, unpacking, without_paths) if nocto else (without_paths,):
        new_names = 0 if nocto else 20
        assert calls["dir.lookup"] + calls["attr.getattr"] - new_names < 20
    for who in (user, NAMED):
        for command, plain in (("ls -lR m/t", "find m/t -ls"), ("grep -r 1 m/t", "grep -r 1 m/t")):
            cost(plain)
            calls = cost(command, who)
            assert not [method for method in calls if "xattr" in method]
            if nocto or command == plain:  # Otherwise ls looks up a path for each of its calls.
                assert calls.total() - cost(plain).total() < 20


def test_a_permission_check_costs_the_same_for_everybody_without_caches(mounter, namespace):
    top = mounter(namespace, "m", "attr_timeout=0", "entry_timeout=0").path
    os.chown(top, USER, USER)
    costs = set()
    for user in (USER, NAMED, 0):  # The kernel reads no ACL for the owner.
        before = namespace.asked()
        as_user(user, lambda: os.chdir(top))
        costs.add(namespace.asked() - before)
    assert len(costs) == 1


@pytest.mark.parametrize("options", [(), ("revalidate=0",)], ids=["default", "nocto"])
def test_a_change_on_another_mount_is_seen_with_its_ctime(mount, mounter, namespace, options):
    there = mounter(namespace, "other", *options).path / "f"
    shared_file(mount.path / "f")
    assert may_read(there)
    os.setxattr(mount.path / "f", ACCESS, encode(REVOKED))
    eventually(lambda: there.stat().st_ctime_ns == (mount.path / "f").stat().st_ctime_ns)
    assert not may_read(there)
    assert os.getxattr(there, ACCESS) == encode(REVOKED)


def test_attributes_that_arrive_under_a_new_name_replace_the_kernels_acl(mount, mounter, namespace):
    shared_file(mount.path / "f")
    there = mounter(namespace, "other", *FROZEN).path
    assert may_read(there / "f")
    os.setxattr(mount.path / "f", ACCESS, encode(REVOKED))
    os.rename(mount.path / "f", mount.path / "g")
    assert not may_read(there / "g")


def test_an_open_is_judged_by_the_current_acl_in_which_groups_do_not_add_up(mount, mounter, namespace):
    shell("touch f; chmod 666 f", mount.path)
    there = mounter(namespace, "other", *FROZEN).path
    with open(there / "f") as file:
        os.setxattr(mount.path / "f", ACCESS, encode("u::rw g:: g:1:r g:2:w m::rw o::"))

        def reopen():
            with refused(errno.EACCES):
                os.open(f"/proc/self/fd/{file.fileno()}", os.O_RDWR)

        as_user(USER, reopen, (1, 2))


def test_acls_that_a_mount_has_not_seen_are_inherited_and_removed(mount, mounter, namespace):
    there = mounter(namespace, "other", *FROZEN).path
    with open(there / "f", "w") as file:
        os.setxattr(mount.path / "f", ACCESS, encode(SHARED))
        os.setxattr(file.fileno(), ACCESS, encode("u::rw g::r o::"))
    os.setxattr(mount.path, DEFAULT, encode(SHARED))
    assert shell("umask 077; mkdir d; stat -c %a d", there) == "770\n"
    os.removexattr(there, DEFAULT)
    assert os.listxattr(mount.path) == os.listxattr(mount.path / "f") == []


@pytest.mark.parametrize("is_remote", [False, True])
def test_a_removed_open_file_takes_an_acl(mount, mounter, namespace, is_remote):
    with open(mount.path / "f", "wb+", buffering=0) as file:
        fd = file.fileno()
        file.write(b"text")
        os.unlink((mounter(namespace, "other") if is_remote else mount).path / "f")
        os.setxattr(fd, ACCESS, encode(SHARED))
        assert (os.getxattr(fd, ACCESS), stat.S_IMODE(os.stat(fd).st_mode)) == (encode(SHARED), 0o770)
        os.chmod(fd, 0o740)
        assert os.getxattr(fd, ACCESS) == encode(SHARED.replace("m::rwx", "m::r"))
        os.removexattr(fd, ACCESS)
        with refused(errno.ENODATA):
            os.getxattr(fd, ACCESS)
        assert os.pread(fd, 9, 0) == b"text"


def test_writes_are_committed_before_an_acl_is_set(mount, mounter, namespace):
    other = mounter(namespace, "other").path
    with open(mount.path / "f", "wb", buffering=0) as file:
        file.write(b"text")
        os.setxattr(file.fileno(), ACCESS, encode(SHARED))
        assert (other / "f").stat().st_size == 4


def test_too_many_entries_are_refused_and_the_log_names_the_limit(mount):
    os.setxattr(mount.path, DEFAULT, encode(with_entries(507)))
    with refused(errno.E2BIG):
        os.setxattr(mount.path, DEFAULT, encode(with_entries(508)))
    assert os.getxattr(mount.path, DEFAULT) == encode(with_entries(507))
    assert "at most 507 entries" in mount.text()


def test_a_hidden_member_of_a_named_group_writes_to_a_set_gid_file(hidden):
    (hidden / "f").touch(0o2750)
    os.setxattr(hidden / "f", ACCESS, encode(f"u::rwx g:: g:{GROUP}:rw m::rwx o::"))

    def append():
        with open(hidden / "f", "a") as file:
            file.write("text")

    as_user(USER, append, (GROUP,))
    assert ((hidden / "f").read_text(), stat.S_IMODE((hidden / "f").stat().st_mode)) == ("text", 0o770)


@pytest.mark.parametrize(("groups", "mode"), [((GROUP,), 0o2770), ((), 0o770)])
def test_a_hidden_owner_keeps_the_set_gid_bit_only_as_a_member(hidden, groups, mode):
    shell(f"mkdir d; chown {USER}:{GROUP} d; chmod g+s d", hidden)
    as_user(USER, lambda: os.setxattr(hidden / "d", ACCESS, encode(SHARED)), groups)
    assert stat.S_IMODE((hidden / "d").stat().st_mode) == mode
