"""ACLs on mounts of real clusters: random calls compared with a local directory, upgrades and snapshots."""

import errno
import fcntl
import multiprocessing
import os
import random
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager

import pytest
import trio

import qunfs
from qunfs.fuse_client.binding.session import HIDE_CALLERS
from tests.fuse_client.acl_files import REVOKED, may_read, shared_file, shell
from tests.support.acls import ACCESS, DEFAULT, NO_ID, SHARED, encode, pack_entries
from tests.support.clusters import ASYNC, mounted, up
from tests.support.mount_namespace import AS_NOBODY, own_machine
from tests.support.programs import done, needs
from tests.support.syscalls import needs_root, refused

pytestmark = [pytest.mark.full, needs_root]

GROUPS = {0: (), 3001: (), 3002: (3001,), 3003: (3002, 3004), 3004: (3001, 3002, 3003)}
"""The users, with their supplementary groups."""
IDS = [uid for uid in GROUPS if uid]
DIRECTORIES = ["a", "b", "a/c"]
FILES = ["x", "y", "a/x", "a/y", "b/x", "a/c/x"]
_ACCESS3_BITS = (0x01, 0x04, 0x22)
"""READ, MODIFY, and LOOKUP or EXECUTE."""


@contextmanager
def running(cluster, contents="replicated"):
    done("init", cluster, "-b", "0", "--contents", contents)
    with up(cluster, *ASYNC):
        yield cluster


def describe(path):
    found = os.lstat(path)
    acls = {name: os.getxattr(path, name).hex() for name in os.listxattr(path) if name.startswith("system.")}
    return oct(found.st_mode), found.st_uid, found.st_gid, acls


def rights(path):
    os.stat(path)
    return [os.access(path, bit) for bit in (os.R_OK, os.W_OK, os.X_OK)]


def listing(path):
    return sorted(os.listdir(path))


def use(path, flags, mode, locks, acl):
    with ExitStack() as stack:
        fd = os.open(path, flags, mode)
        writes = flags & os.O_ACCMODE
        stack.callback(os.close, fd)
        if locks:
            fcntl.lockf(fd, fcntl.LOCK_EX if writes else fcntl.LOCK_SH)
        result = os.write(fd, b"text") if writes else os.read(fd, 64)
        if acl:
            os.setxattr(fd, ACCESS, acl)
        return result


def random_acl(rng):
    users, groups = ([(tag, who) for who in IDS if rng.random() < 0.25] for tag in (2, 8))
    mask = [(16, NO_ID)] if users or groups or rng.random() < 0.2 else []
    entries = [(1, NO_ID), *users, (4, NO_ID), *groups, *mask, (32, NO_ID)]
    return pack_entries([(tag, rng.choice([7, rng.randrange(8)]), who) for tag, who in entries])


def random_call(rng):
    pick = rng.choice
    file = pick(FILES)
    directory = pick(DIRECTORIES)
    either = pick(FILES + DIRECTORIES)
    acl = random_acl(rng)
    mode = pick([0o777, 0o666, 0o770, rng.randrange(0o1000)]) | pick([0, 0, 0, 0o1000, 0o2000])
    flags = pick([os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_WRONLY | os.O_APPEND, os.O_RDWR | os.O_TRUNC])
    calls = [
        (os.mkdir, directory, mode),
        (os.rmdir, directory),
        (listing, directory),
        (os.mknod, file, mode),
        (os.unlink, file),
        (pick([os.rename, os.link]), file, pick(FILES)),
        (use, file, flags, 0, False, None),
        (use, file, flags, 0, True, None),
        (use, file, flags | os.O_CREAT, mode, False, None),
        (use, file, flags | os.O_CREAT, mode, False, acl),
        (os.truncate, file, 2),
        (os.utime, either),
        (os.chmod, either, mode),
        (os.chown, either, pick([-1, *IDS]), pick(IDS)),
        (pick([rights, describe]), either),
        (os.setxattr, either, ACCESS, acl),
        (os.setxattr, either, pick([ACCESS, DEFAULT]), acl),
        (os.setxattr, directory, DEFAULT, acl),
        (os.removexattr, either, pick([ACCESS, DEFAULT])),
    ]
    return pick(calls)


def _serve(uid, pipe):
    os.setgroups(GROUPS[uid])
    os.setgid(uid)
    os.setuid(uid)
    for top, umask, (function, *arguments) in iter(pipe.recv, None):
        os.chdir(top)
        os.umask(umask)
        try:
            pipe.send(function(*arguments))
        except OSError as error:
            pipe.send(errno.errorcode[error.errno])


@contextmanager
def users():
    """Yield a function that makes a call as a user in a directory, and returns its result or the name of its error."""
    pipes = {}

    def run(uid, top, *call, umask=0):
        pipes[uid].send((top, umask, call))
        return pipes[uid].recv()

    with ExitStack() as stack:
        for uid in GROUPS:
            ours, theirs = multiprocessing.Pipe()
            pipes[uid] = stack.enter_context(ours)
            with theirs:
                process = multiprocessing.get_context("fork").Process(target=_serve, args=(uid, theirs))
                process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
        yield run


async def compare_replicas(cluster, run, local, mount):
    """Ask the replicas what each user may do, as a client would that has no kernel to check it."""
    async with qunfs.connect(qunfs.load_cluster(cluster)) as client:
        for path, uid in ((path, uid) for path in FILES + DIRECTORIES for uid in IDS):
            if isinstance(expected := run(uid, local, rights, path), list):
                who = qunfs.Credentials(uid, uid, GROUPS[uid])
                obj = run(0, mount, os.stat, path).st_ino
                granted = (await client.nfs.access(who, obj, 0x3F)).access
                assert [bool(granted & bits) for bits in _ACCESS3_BITS] == expected, (uid, describe(local / path))


def compare(base, seed, calls, contents, *options):
    rng = random.Random(seed)
    outcomes = Counter()
    local = base / "local"
    local.mkdir()
    try:
        os.setxattr(local, ACCESS, encode("u::rwx g::rwx o::rwx"))
    except OSError as error:
        pytest.skip(f"needs ACLs in the temporary directory: {error.strerror}")
    with (
        running(base / "c", contents) as cluster,
        mounted(cluster, base / "m", *options, lazily=True) as mount,
        users() as run,
    ):
        mount.chmod(0o777)
        for step in range(1, calls + 1):
            call = random_call(rng)
            uid = rng.choice(list(GROUPS))
            umask = rng.choice([0, 0o22, 0o27, 0o77])
            before = run(0, local, describe, call[1])
            expected, found = (
                (run(uid, top, *call, umask=umask), run(0, top, describe, call[1])) for top in (local, mount)
            )
            if found != expected and os.environ.get(HIDE_CALLERS) and uid and call[0] in (use, os.truncate):
                # posix/differences.py: a hidden member's write clears a set-gid bit that lets nobody execute.
                if int(before[0], 8) & 0o2010 == 0o2000:
                    shell(f"chmod g-s {call[1]}", local)
                expected = expected[0], run(0, local, describe, call[1])
            assert found == expected, f"step {step}, user {uid}, umask {umask:o}: {call} on {before}"
            outcomes[found[0] if isinstance(found[0], str) else "done"] += 1
            if step % 200 == 0:
                shell("sync .", mount)
                trio.run(compare_replicas, cluster, run, local, mount)
    assert {"done", "EACCES", "EPERM"} <= set(outcomes)


def test_random_calls_end_as_in_a_local_directory(tmp_path):
    compare(tmp_path, "few", 400, "replicated")


@pytest.mark.long
@pytest.mark.parametrize("kind", ["default", "pure", "writeback", "hidden"])
def test_many_random_calls_end_as_in_a_local_directory(tmp_path, monkeypatch, kind):
    if variable := {"pure": "QUNFS_PURE", "hidden": HIDE_CALLERS}.get(kind):
        monkeypatch.setenv(variable, "1")
    options = ("-o", "writeback") if kind == "writeback" else ()
    compare(tmp_path, kind, 10_000, "local" if kind == "pure" else "replicated", *options)


def test_snapshots_keep_acls(tmp_path):
    with running(tmp_path / "c") as cluster, mounted(cluster, tmp_path / "m", lazily=True) as mount:
        shell("mkdir -m 2751 t; echo 1 >t/f; chmod 604 t/f; cp -a t m; umask 027; touch m/f; mkdir m/d", tmp_path)
        assert shell("stat -c %a t t/f f d", mount).split() == ["2751", "604", "640", "750"]
        shared_file(mount / "f")
        assert may_read(mount / "f")
        done("snapshot", "take", cluster)
        os.setxattr(mount / "f", ACCESS, encode(REVOKED))
        with mounted(cluster, tmp_path / "s", "-o", "snapshot=latest", lazily=True) as snapshot:
            assert shell("cat f", snapshot, 2000) == "text"
            assert shell("cat f || true", snapshot, 2001) == ""
            assert os.getxattr(snapshot / "f", ACCESS) == encode(SHARED)
            with refused(errno.EROFS):
                os.removexattr(snapshot / "f", ACCESS)


@needs("setfacl")
def test_a_mount_by_an_ordinary_user_has_acls(tmp_path):
    script = """
        qunfs init c -b 0; trap "qunfs umount m || true; qunfs down c" EXIT; qunfs up c; mkdir m; qunfs mount c m
        setfacl -dm u:2000:rw m; umask 077; touch m/f; getfacl -n m/f
    """
    tmp_path.chmod(0o777)
    with own_machine(tmp_path) as machine:
        if said := machine.run(f"{AS_NOBODY} {sys.executable} -c 'import qunfs.cli.program' 2>&1 | tail -1"):
            pytest.skip(f"other users cannot run this installation: {said}")
        assert {"user:2000:rw-", "mask::rw-"} <= set(machine.run(f"{AS_NOBODY} sh -ec '{script}'").splitlines())
