"""An open with O_TRUNC empties a file only if it succeeds."""

import ctypes
import errno
import mmap
import os
import random
import struct
from collections import Counter
from contextlib import closing
from types import SimpleNamespace

import pyfuse3
import pytest

from qunfs.client.vfs.content_store import ContentStore
from qunfs.fuse_client.assembly import assemble
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from tests.support.fuse_mounts import needs_calls
from tests.support.journal_samples import FIELDS
from tests.support.served_namespace import SERVERS, new_core
from tests.support.syscalls import as_user, in_child, refused

pytestmark = pytest.mark.full


LIBC = ctypes.CDLL(None, use_errno=True)
CREATE_RULESET = 444
RESTRICT_SELF = 446
NO_NEW_PRIVS = 38
WRITE_FILE = 1 << 1
TRUNCATE = 1 << 14
OUTSIDE = SimpleNamespace(uid=0, gid=0, pid=0, umask=0)
"""Any caller outside the mount's pid namespace."""


needs_landlock = pytest.mark.skipif(
    LIBC.syscall(CREATE_RULESET, None, 0, 1) < 3, reason="needs Landlock with its rule for truncations"
)


def truncate(path, access=os.O_RDONLY):
    os.close(os.open(path, access | os.O_TRUNC))


def truncate_in_sandbox(path, access):
    def sandboxed():
        forbidden = TRUNCATE | (0 if access else WRITE_FILE)
        rules = LIBC.syscall(CREATE_RULESET, struct.pack("Q", forbidden), 8, 0)
        assert LIBC.prctl(NO_NEW_PRIVS, 1, 0, 0, 0) == LIBC.syscall(RESTRICT_SELF, rules, 0) == 0
        with refused(errno.EACCES):
            truncate(path, access)

    in_child(sandboxed)


@needs_landlock
@pytest.mark.parametrize("access", [os.O_RDONLY, os.O_WRONLY, os.O_RDWR])
def test_a_program_that_may_not_truncate_empties_nothing(m, access):
    (m / "f").write_bytes(b"precious")
    truncate_in_sandbox(m / "f", access)
    assert (m / "f").read_bytes() == b"precious"


@needs_landlock
@pytest.mark.parametrize("opens_first", [False, True])
def test_an_append_after_a_refused_truncation_goes_to_the_end(m, opens_first):
    (m / "f").write_bytes(b"precious")
    log = os.open(m / "f", os.O_WRONLY | os.O_APPEND) if opens_first else None
    truncate_in_sandbox(m / "f", os.O_WRONLY)
    with open(log or os.open(m / "f", os.O_WRONLY | os.O_APPEND), "wb", 0) as file:
        file.write(b" stone")
    assert (m / "f").read_bytes() == b"precious stone"


@needs_landlock
def test_a_refused_truncation_keeps_the_pages_of_a_mapping(mappable):
    (mappable / "f").write_bytes(b"precious")
    with open(mappable / "f", "r+b", 0) as file, mmap.mmap(file.fileno(), 0) as pages:
        pages[:3] = b"gra"
        truncate_in_sandbox(mappable / "f", os.O_WRONLY)
    assert (mappable / "f").read_bytes() == b"gracious"


def test_a_file_that_was_replaced_elsewhere_is_not_emptied_in_its_place(mounter, namespace):
    one = mounter(namespace, "one")
    late = mounter(namespace, "late", "revalidate=0", "attr_timeout=60", "entry_timeout=60")
    (late.path / "f").write_bytes(b"old")
    (one.path / "tmp").write_bytes(b"theirs")
    (one.path / "tmp").rename(one.path / "f")
    (late.path / "f").write_bytes(b"new")
    assert (late.path / "f").read_bytes() == b"new"
    assert (late.path / "f").stat().st_ino == (one.path / "f").stat().st_ino


@needs_calls
def test_it_takes_a_file_over_before_the_open_returns(mounter, namespace):
    one = mounter(namespace, "one", "attr_timeout=0")
    other = mounter(namespace, "other")
    (one.path / "f").write_bytes(b"old")
    with open(os.open(other.path / "f", os.O_RDONLY | os.O_TRUNC), "rb", 0) as file:
        assert (one.path / "f").stat().st_size == 0
        with open(other.path / "f", "ab") as writer:
            writer.write(b"new")
        assert file.read() == b"new"


@pytest.mark.skipif(os.geteuid() != 0, reason="acts as another user")
def test_a_truncation_that_the_replicas_refuse_fails_the_open(mounter, namespace):
    def refused_open():
        with refused(errno.EACCES):
            truncate(late.path / "f")

    one = mounter(namespace, "one")
    late = mounter(namespace, "late", "attr_timeout=60", "entry_timeout=60")
    (late.path / "f").write_bytes(b"precious")
    (late.path / "f").chmod(0o666)
    (one.path / "f").chmod(0o644)
    as_user(1000, refused_open)
    assert (late.path / "f").read_bytes() == b"precious"


def test_it_takes_no_round_trip_but_the_truncation_itself(frozen, namespace):
    def calls(flags):
        before = Counter(namespace.calls())
        os.close(os.open(frozen.path / "f", flags))
        return Counter(namespace.calls()) - before

    (frozen.path / "f").write_bytes(b"old")
    for _ in range(3):
        assert calls(os.O_WRONLY | os.O_TRUNC) == calls(os.O_WRONLY) + Counter(["attr.setattr"])


def test_it_fails_if_the_mount_is_killed_before_the_file_is_empty(mounter, namespace):
    mount = mounter(namespace)
    (mount.path / "f").write_bytes(b"old")

    async def kill():
        mount.process.kill()

    namespace.clients[0].before_update.append(kill)
    with pytest.raises(OSError, match=r"abort|not connected"):
        os.open(mount.path / "f", os.O_WRONLY | os.O_TRUNC)


@pytest.mark.parametrize(("fault", "code"), [("elsewhere", errno.EREMOTE), ("missing", errno.EIO)])
async def test_a_writer_that_cannot_be_seen_gets_errors_until_it_has_truncated(tmp_path, fault, code):
    service = MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)
    with closing(ContentStore(tmp_path / "first")) as first, closing(ContentStore(tmp_path / "other")) as other:
        operations = assemble(service, first)
        opened, entry = await operations.create(ROOT, b"f", 0o100644, os.O_RDWR, OUTSIDE)
        await operations.write(opened.fh, 0, b"old text")
        await operations.release(opened.fh)
        if fault == "missing":
            first.discard(entry.st_ino)
        operations = assemble(service, first if fault == "missing" else other)
        opened = await operations.open(entry.st_ino, os.O_RDWR, OUTSIDE)
        assert not opened.keep_cache
        for request in (
            operations.open(entry.st_ino, os.O_RDONLY, OUTSIDE),
            operations.read(opened.fh, 0, 100),
            operations.write(opened.fh, 0, b"new"),
        ):
            with pytest.raises(pyfuse3.FUSEError) as raised:
                await request
            assert raised.value.errno == code
        size = SimpleNamespace(**dict.fromkeys(FIELDS, False) | {"update_size": True})
        await operations.setattr(entry.st_ino, pyfuse3.EntryAttributes(), size, None, OUTSIDE)
        await operations.write(opened.fh, 0, b"new")
        assert await operations.read(opened.fh, 0, 100) == b"new"
        await operations.release(opened.fh)


@pytest.mark.parametrize("keeps_backup", [True, False])
def test_a_file_that_is_saved_elsewhere_after_the_open_request_is_left_alone(frozen, namespace, keeps_backup):
    mount = frozen
    editor = MetadataService(namespace.core, SERVERS, random.getrandbits)
    root = Credentials(0, 0)

    async def save():
        await (editor.rename(root, ROOT, b"f", ROOT, b"f~") if keeps_backup else editor.remove(root, ROOT, b"f"))
        await editor.create(root, ROOT, b"f", createmode3.GUARDED, sattr3(mode=0o666))

    (mount.path / "f").write_bytes(b"old")
    namespace.clients[0].before_update.append(save)
    (mount.path / "f").write_bytes(b"new")
    assert (mount.path / "f").read_bytes() == b"new"
    assert not keeps_backup or (mount.path / "f~").read_bytes() == b"old"


def test_one_that_is_only_changed_then_is_emptied(mount, namespace):
    other = MetadataService(namespace.core, SERVERS, random.getrandbits)
    (mount.path / "f").write_bytes(b"old text")
    inode = (mount.path / "f").stat().st_ino
    namespace.clients[0].before_update.append(lambda: other.setattr(Credentials(0, 0), inode, sattr3(mode=0o600)))
    (mount.path / "f").write_bytes(b"new")
    assert (mount.path / "f").read_bytes() == b"new"
