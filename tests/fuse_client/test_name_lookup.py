"""When a lookup or an open may reuse attributes, without a kernel and on a simulated clock."""

import errno
import os
import random
from contextlib import closing
from types import SimpleNamespace

import pyfuse3
import pytest
import trio

from qunfs.client.vfs.content_store import ContentStore
from qunfs.fuse_client import caller_syscalls, name_lookup
from qunfs.fuse_client.assembly import assemble
from qunfs.fuse_client.name_lookup import _SAME_CALL_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.objects.acl import ACCESS_NAME
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.protocol_numbers import PERMISSION_LEASES
from qunfs.protocol.model.read_leases import PERMISSIONS
from tests.fuse_client.cold_mount import OPEN, OWNER, site
from tests.support.acls import SHARED, encode
from tests.support.served_namespace import SERVERS, new_core

__all__ = ["site"]

THREAD = 1 << 30
ROOT_USER = Credentials(0, 0)
CALL = OPEN + b" 0x0 0x0 0x0"
OTHER_CALL = OPEN + b" 0x0 0x1000 0x0"


def context(thread):
    return SimpleNamespace(uid=0, gid=0, umask=0, pid=thread)


@pytest.fixture
def store(tmp_path):
    with closing(ContentStore(tmp_path)) as made:
        yield made


@pytest.mark.parametrize(
    ("name", "thread", "call", "after_s", "believed"),
    [
        (b"f", THREAD, CALL, _SAME_CALL_S / 2, True),
        (b"f", THREAD, CALL, _SAME_CALL_S, False),
        (b"f", THREAD + 1, CALL, 0, False),
        (b"f", THREAD, OTHER_CALL, 0, False),
        (b"g", THREAD, CALL, 0, False),
    ],
    ids=["the same", "too late", "another thread", "another call", "another file"],
)
async def test_only_the_same_call_at_once_on_the_same_file(
    autojump_clock, store, monkeypatch, name, thread, call, after_s, believed
):
    service = MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)
    # The attributes outlast the lookup's record, so that only the record decides.
    mount = assemble(service, store, attr_timeout=10 * _SAME_CALL_S)
    inodes = {}
    for each in (b"f", b"g"):
        opened, entry = await mount.create(ROOT, each, 0o644, os.O_WRONLY, context(THREAD))
        await mount.write(opened.fh, 0, b"data")
        await mount.flush(opened.fh)
        await mount.release(opened.fh)
        inodes[each] = entry.st_ino

    monkeypatch.setattr(caller_syscalls, "call_of", lambda *_: CALL)
    await mount.lookup(ROOT, b"f", context(THREAD))
    await trio.sleep(after_s)

    monkeypatch.setattr(caller_syscalls, "call_of", lambda *_: call)
    fetched = []
    getattr_ = service.getattr
    monkeypatch.setattr(service, "getattr", lambda who, obj, **how: fetched.append(obj) or getattr_(who, obj, **how))
    opened = await mount.open(inodes[name], os.O_RDONLY, context(thread))
    assert fetched == ([] if believed else [inodes[name]])
    await mount.release(opened.fh)


async def busy_directory(site, files):
    """Return a directory that has no lease, though its parent and its entries do."""
    top = await site.tree(ROOT, b"t", files)
    site.grant_leases().busy.add(top)
    await site.stat(ROOT, b"t")
    return top


async def start_listing(site, directory):
    handle = await site.mount.opendir(directory, site.user)
    await site.mount.readdir(handle, 0, [])
    return handle


async def errno_of(request):
    with pytest.raises(pyfuse3.FUSEError) as refused:
        await request
    return refused.value.errno


async def mode_after_chmod(site, old, new):
    """Return the mode that a LOOKUP finds for a busy directory, just after another client's chmod."""
    top = await busy_directory(site, 0)
    await site.other.setattr(OWNER, top, sattr3(mode=old))
    await site.stat(ROOT, b"t")
    await site.other.setattr(OWNER, top, sattr3(mode=new))
    return (await site.stat(ROOT, b"t")).st_mode & 0o7777


async def test_a_stat_that_passes_a_busy_directory_gets_its_current_times(site, monkeypatch):
    """The path may end in ``.``."""
    monkeypatch.setattr(name_lookup, "is_of_inner_name", lambda _: True)
    top = await busy_directory(site, 0)
    await site.other.setattr(OWNER, top, sattr3(mtime=7))
    assert (await site.stat(ROOT, b"t")).st_mtime_ns == 7


async def test_a_stat_of_a_busy_directory_is_current(site):
    top = await busy_directory(site, 1)
    await start_listing(site, top)
    await site.other.setattr(OWNER, top, sattr3(mtime=7))
    assert (await site.stat(ROOT, b"t")).st_mtime_ns == 7


async def test_a_chmod_of_a_busy_directory_shows_at_once(site):
    assert await mode_after_chmod(site, 0o755, 0o700) == 0o700


async def test_a_contended_directory_with_a_leased_name_takes_one_query_of_its_attributes(site):
    site.mount._service.is_crowded = lambda _: True
    assert await mode_after_chmod(site, 0o755, 0o700) == 0o700
    site.core.calls.clear()
    await site.stat(ROOT, b"t")
    assert site.asked() == {"attr.getattr": 1}


@pytest.mark.parametrize(
    ("is_crowded", "flags", "function", "mode", "is_spared"),
    [
        (True, os.O_CREAT | os.O_EXCL | os.O_WRONLY, b"fuse_atomic_open", 0o700, True),
        (False, os.O_CREAT | os.O_EXCL | os.O_WRONLY, b"fuse_atomic_open", 0o700, False),
        (True, os.O_CREAT | os.O_WRONLY, b"fuse_atomic_open", 0o700, False),
        (True, os.O_EXCL | os.O_WRONLY, b"fuse_atomic_open", 0o700, False),
        (True, os.O_CREAT | os.O_EXCL, b"fuse_atomic_open", 0o700, False),
        (True, os.O_CREAT | os.O_EXCL | os.O_WRONLY, b"link_path_walk", 0o700, False),
        (True, os.O_CREAT | os.O_EXCL | os.O_WRONLY, b"fuse_atomic_open", 0o500, False),
    ],
)
async def test_a_name_is_not_looked_up_only_if_an_exclusive_create_follows(
    site, monkeypatch, is_crowded, flags, function, mode, is_spared
):
    top = await busy_directory(site, 0)
    theirs = await site.file(top, b"theirs")
    await site.other.setattr(OWNER, top, sattr3(mode=mode))
    await site.stat(ROOT, b"t")
    site.call = OPEN
    site.mount._service.is_crowded = lambda _: is_crowded
    monkeypatch.setattr(caller_syscalls, "_flags_of_open", lambda _: flags)
    monkeypatch.setattr(caller_syscalls, "read_proc", lambda _: b"[<0>] %s+0x1/0x2" % function)
    if is_spared:
        assert await errno_of(site.mount.lookup(top, b"theirs", site.user)) == errno.ENOENT
        assert await errno_of(site.mount.create(top, b"theirs", 0o644, flags, site.user)) == errno.EEXIST
    else:
        assert (await site.mount.lookup(top, b"theirs", site.user)).st_ino == theirs


@pytest.mark.parametrize(("old", "new"), [(0o700, 0o600), (0o500, 0o700), (0o700, 0o1700)])
async def test_a_path_notices_a_chmod_at_once(site, monkeypatch, old, new):
    """The path may go on with ``..``, and then no later request would check the search permission."""
    monkeypatch.setattr(name_lookup, "is_of_inner_name", lambda _: True)
    site.call = OPEN
    assert await mode_after_chmod(site, old, new) == new


async def test_a_path_notices_a_new_acl_at_once(site, monkeypatch):
    top = await busy_directory(site, 0)
    await site.other.setxattr(OWNER, top, ACCESS_NAME, encode(SHARED), 0)
    before = (await site.other.getattr(OWNER, top)).obj_attributes
    assert await site.mount._service.has_permissions(before)
    await site.other.removexattr(OWNER, top, ACCESS_NAME)
    assert (await site.other.getattr(OWNER, top)).obj_attributes.mode == before.mode
    assert not await site.mount._service.has_permissions(before)


@pytest.mark.parametrize(
    ("protocol", "asked"), [(PERMISSION_LEASES, PERMISSIONS), (PERMISSION_LEASES - 1, "dir.lookup")]
)
async def test_a_path_through_a_busy_directory_needs_only_its_permissions(site, monkeypatch, protocol, asked):
    monkeypatch.setattr(name_lookup, "is_of_inner_name", lambda _: True)
    await site.file(await busy_directory(site, 0), b"new")
    monkeypatch.setattr(site.mount._service, "_protocol", lambda: protocol)
    site.call = OPEN
    site.core.calls.clear()
    await site.stat(ROOT, b"t")
    assert site.asked() == {asked: 1}


async def test_a_long_listing_of_a_busy_directory_takes_one_more_query(site, monkeypatch):
    """A real mount answers those for the permissions from their lease."""
    monkeypatch.setattr(name_lookup, "is_of_inner_name", lambda _: True)
    top = await busy_directory(site, 10)
    await start_listing(site, top)
    site.core.calls.clear()
    for number in range(10):
        await site.file(top, b"new%d" % number)
        await trio.sleep(0.06)
        await site.stat((await site.stat(ROOT, b"t")).st_ino, b"f%d" % number)
    assert site.asked() == {"dir.readdir": 1, PERMISSIONS: 20}


async def test_a_listed_name_is_not_used_after_its_object_has_changed(site):
    top = await busy_directory(site, 3)
    await start_listing(site, top)
    await site.stat(top, b"f0")
    await site.other.rename(OWNER, top, b"f1", top, b"f2")
    moved = await site.stat(top, b"f2")  # This leases the object again.
    assert moved.st_ino == (await site.other.lookup(OWNER, top, b"f2")).object
    assert await errno_of(site.stat(top, b"f1")) == errno.ENOENT


async def test_a_rename_between_the_names_and_the_attributes_of_a_listing_is_noticed(site, monkeypatch):
    top = await busy_directory(site, 1)
    attributes_of = site.mount._service.attributes_of

    async def after_a_rename(*arguments, **options):
        await site.other.rename(OWNER, top, b"f0", top, b"moved")
        return await attributes_of(*arguments, **options)

    monkeypatch.setattr(site.mount._service, "attributes_of", after_a_rename)
    await start_listing(site, top)
    assert await errno_of(site.stat(top, b"f0")) == errno.ENOENT


async def test_a_listing_loses_its_search_permission_at_once(site):
    top = await busy_directory(site, 1)
    await start_listing(site, top)
    await site.stat(top, b"f0")
    await site.other.setattr(OWNER, top, sattr3(mode=0o600))
    assert await errno_of(site.stat(top, b"f0")) == errno.EACCES
