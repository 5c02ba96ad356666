"""Which names the kernel and the mount may cache, tested without a kernel and on a simulated clock."""

import errno
import os
import random
from contextlib import closing
from types import SimpleNamespace

import pyfuse3
import pytest
import trio

from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.inodes import Inodes
from qunfs.client.vfs.name_cache import NameCache
from qunfs.fuse_client import caller_syscalls
from qunfs.fuse_client.assembly import assemble
from qunfs.fuse_client.dentry_cache import SLACK_S, DentryTracker
from qunfs.nfs.id_mapping import IdMapping
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import RENAME_EXCHANGE, createmode3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.protocol.model.operation import Credentials
from tests.fuse_client.cold_mount import NUMBERS
from tests.support.journal_samples import FIELDS
from tests.support.served_namespace import SERVERS, new_core

pytestmark = pytest.mark.full


WHO = Credentials(0, 0)
THREAD = 1 << 30
GUARDED = createmode3.GUARDED
CONTEXT = SimpleNamespace(uid=0, gid=0, umask=0, pid=THREAD)


@pytest.fixture
def service():
    return MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)


@pytest.fixture
def store(tmp_path):
    with closing(ContentStore(tmp_path)) as made:
        yield made


@pytest.fixture
def opening(monkeypatch):
    """Have /proc show every thread in an open(2), unless it is hidden."""
    call = max(caller_syscalls._FLAGS_AT, key=int) + b" 0x0 0x0 0x0"
    monkeypatch.setattr(caller_syscalls, "call_of", lambda thread, *_: call if thread else b"")


async def make_path(service, *names):
    made = [ROOT]
    for name in names:
        made.append((await service.mkdir(WHO, made[-1], name)).obj)
    return made[1:]


async def walk(mount, *names):
    obj = ROOT
    for name in names:
        obj = (await mount.lookup(obj, name, CONTEXT)).st_ino
    return obj


async def fails_with(code, request):
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await request
    assert raised.value.errno == code


async def test_the_kernel_caches_no_name_that_another_client_can_change(autojump_clock, service, store):
    mount = assemble(service, store)
    await make_path(service, b"d", b"entry")
    await service.create(WHO, ROOT, b"f", GUARDED)
    await service.symlink(WHO, ROOT, b"link", sattr3(), b"f")
    await walk(mount, b"d", b"entry")
    assert [(await mount.lookup(ROOT, name, CONTEXT)).entry_timeout for name in (b"d", b"f", b"link")] == [0, 0, 0]


async def test_an_open_follows_an_exchange_at_once(autojump_clock, service, store, opening):
    mount = assemble(service, store)
    began = trio.current_time()
    await make_path(service, b"cur", b"entry")
    new, _ = await make_path(service, b"new", b"entry")
    await walk(mount, b"cur", b"entry")
    await service.rename(WHO, ROOT, b"cur", ROOT, b"new", RENAME_EXCHANGE)
    assert await walk(mount, b"cur") == new
    assert trio.current_time() == began


@pytest.mark.parametrize("kind", ["REMOVES", "OPENS", "USES"])
@pytest.mark.parametrize("was_directory", [False, True])
async def test_a_removed_name_has_no_file_type(autojump_clock, service, store, monkeypatch, kind, was_directory):
    """The kernel would fail some calls with EISDIR or ENOTDIR."""
    call = NUMBERS[caller_syscalls.SyscallKind[kind]] + b" 0x0 0x0 0x0"
    monkeypatch.setattr(caller_syscalls, "call_of", lambda *_: call)
    mount = assemble(service, store)
    if was_directory:
        directory, _ = await make_path(service, b"x", b"entry")
        await walk(mount, b"x", b"entry")
        await service.rmdir(WHO, directory, b"entry")
        await service.rmdir(WHO, ROOT, b"x")
    else:
        await service.create(WHO, ROOT, b"x", GUARDED)
        await walk(mount, b"x")
        await service.remove(WHO, ROOT, b"x")
    await fails_with(errno.ENOENT, walk(mount, b"x"))


async def test_a_hidden_caller_does_not_find_a_removed_directory(autojump_clock, service, store):
    """It may be in mkdir(2), which the kernel would fail with EEXIST."""
    mount = assemble(service, store)
    directory, _ = await make_path(service, b"d", b"entry")
    await walk(mount, b"d", b"entry")
    await service.rmdir(WHO, directory, b"entry")
    await service.rmdir(WHO, ROOT, b"d")
    await fails_with(errno.ENOENT, walk(mount, b"d"))


@pytest.mark.parametrize("confirmed", [False, True])
async def test_only_an_unconfirmed_move_leads_to_a_placeholder(autojump_clock, service, store, monkeypatch, confirmed):
    monkeypatch.setattr(pyfuse3, "invalidate_inode", lambda *_, **__: None)  # The kernel keeps every inode.
    mount = assemble(service, store)
    parent, job = await make_path(service, b"old", b"job")
    await walk(mount, b"old", b"job")
    await service.rename(WHO, parent, b"job", ROOT, b"job")
    entry = await mount.lookup(ROOT, b"job", CONTEXT)
    assert (entry.st_ino, entry.attr_timeout) == (job, 0)
    if confirmed:
        await mount.getattr(job, CONTEXT)
    assert (await walk(mount, b"job") == job) is confirmed


async def test_a_name_is_not_evicted_while_it_may_be_used(autojump_clock, store):
    dentries = DentryTracker(
        FileTable(store, Inodes(1.0, trio.current_time, 3), NameCache()), 1.0, IdMapping()
    )  # The root has an inode too.
    for obj in (2001, 2002, 2003):
        dentries.bind(ROOT, b"%d" % obj, obj, trio.current_time())
    assert [dentry.name for dentry in dentries.of(2001)] == [b"2001"]
    await trio.sleep(2.0 + SLACK_S)
    dentries.bind(ROOT, b"2004", 2004, trio.current_time())
    assert [obj for obj in range(2001, 2005) if dentries.of(obj)] == [2003, 2004]


@pytest.mark.parametrize("size", [0, 3])
async def test_only_an_empty_file_outlives_its_removal(autojump_clock, service, store, size):
    mount = assemble(service, store)
    obj = (await service.create(WHO, ROOT, b"f", GUARDED, sattr3(mode=0o644))).obj
    await service.setattr(WHO, obj, sattr3(size=size))
    await walk(mount, b"f")
    await service.remove(WHO, ROOT, b"f")
    if size:
        await fails_with(errno.ESTALE, mount.open(obj, os.O_RDONLY, CONTEXT))
    else:
        opened = await mount.open(obj, os.O_RDONLY, CONTEXT)
        assert (await mount.getattr(obj, CONTEXT)).st_nlink == 0
        await mount.release(opened.fh)


async def test_a_filled_file_does_not_outlive_its_removal_as_an_older_empty_version(autojump_clock, service, store):
    mount = assemble(service, store)
    opened, entry = await mount.create(ROOT, b"f", 0o100644, 0, CONTEXT)
    await service.setattr(WHO, entry.st_ino, sattr3(size=3))
    await walk(mount, b"f")
    await service.remove(WHO, ROOT, b"f")
    await fails_with(errno.ESTALE, mount.open(entry.st_ino, os.O_RDONLY, CONTEXT))
    await mount.release(opened.fh)


@pytest.mark.parametrize("threads", [(THREAD + 1, THREAD + 2), (0, 0)], ids=["seen", "hidden"])
async def test_truncations_spare_a_file_renamed_since_their_lookups(autojump_clock, service, store, opening, threads):
    mount = assemble(service, store)
    callers = [SimpleNamespace(uid=0, gid=0, umask=0, pid=thread) for thread in threads]
    created, entry = await mount.create(ROOT, b"f", 0o100644, os.O_RDWR, CONTEXT)
    await mount.write(created.fh, 0, b"text")
    await mount.flush(created.fh)

    def truncate(caller):
        size = SimpleNamespace(**dict.fromkeys(FIELDS, False) | {"update_size": True})
        return mount.setattr(entry.st_ino, pyfuse3.EntryAttributes(), size, None, caller)

    for caller in callers:
        await mount.lookup(ROOT, b"f", caller)
    await service.rename(WHO, ROOT, b"f", ROOT, b"backup")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(
            fails_with, errno.ESTALE, mount.lookup(ROOT, b"backup", SimpleNamespace(uid=0, gid=0, umask=0, pid=0))
        )
        await trio.sleep(0.05)
        await walk(mount, b"backup")
        for caller in callers:
            await fails_with(errno.ESTALE, truncate(caller))
        await fails_with(errno.ENOENT, walk(mount, b"f"))
    assert (await service.getattr(WHO, entry.st_ino)).obj_attributes.size == 4
    await mount.lookup(ROOT, b"backup", callers[0])
    assert (await truncate(callers[0])).st_size == 0
    await mount.release(created.fh)


async def test_the_purpose_is_read_when_the_caller_has_gone_to_sleep(autojump_clock, monkeypatch):
    call = max(caller_syscalls._FLAGS_AT, key=int) + b" 0x0 0x0 0x0"
    monkeypatch.setattr(caller_syscalls, "read_proc", lambda _: b"running" if trio.current_time() < 1 else call)
    assert await caller_syscalls.wait_for_syscall_kind(THREAD) is caller_syscalls.SyscallKind.OPENS


@pytest.mark.parametrize("case", ["overtaken", "given up"])
async def test_a_delegated_object_is_not_found_by_a_name_that_this_mount_took_away(service, store, monkeypatch, case):
    mount = assemble(service, store)
    lookup = service.lookup
    rename = service.rename
    for method in ("lease", "lease_on"):
        monkeypatch.setattr(mount._files.write_back, method, lambda *_: b"lease")

    async def overtaken(*arguments):
        monkeypatch.setattr(service, "lookup", lookup)
        found = await lookup(*arguments)
        await mount.rename(ROOT, b"old", ROOT, b"new", 0, CONTEXT)
        return found

    async def given_up(*arguments, **more):
        await rename(*arguments, **more)
        raise OperationGivenUp

    await service.create(WHO, ROOT, b"old", GUARDED, sattr3())
    await mount.on_lookup(ROOT, b"old", CONTEXT)
    if case == "overtaken":
        monkeypatch.setattr(service, "lookup", overtaken)
        await mount.on_lookup(ROOT, b"old", CONTEXT)
    else:
        await mount.on_lookup(ROOT, b"old", CONTEXT)
        with pytest.raises(pyfuse3.FUSEError):  # A refusal makes the name cache forget the name.
            await mount.rename(ROOT, b"old", ROOT, b"x" * 256, 0, CONTEXT)
        await mount.on_lookup(ROOT, b"old", CONTEXT)
        monkeypatch.setattr(service, "rename", given_up)
        with pytest.raises(pyfuse3.FUSEError):
            await mount.rename(ROOT, b"old", ROOT, b"new", 0, CONTEXT)
    assert (await lookup(WHO, ROOT, b"new")).object
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await mount.on_lookup(ROOT, b"old", CONTEXT)
    assert raised.value.errno == errno.ENOENT
