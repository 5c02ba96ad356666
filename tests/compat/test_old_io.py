"""The releases' classes still read and write, called as they were then."""

import errno
import os
import stat
import subprocess
import sys
from contextlib import closing, nullcontext
from pkgutil import resolve_name
from types import SimpleNamespace

import pyfuse3
import pytest

from qunfs.blocks.encrypted_store import EncryptedStore
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.vfs.content_store import ContentStore
from qunfs.vfs.errors import StatusError
from qunfs.vfs.inodes import Inodes
from qunfs.vfs.name_cache import NameCache
from qunfs.vfs.replication import RunningBlockAccess
from tests.support.file_layers import ALICE, SEAL, SUPERUSER, blocks, mount

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["blocks", "mount"]


LOCAL, REPLICATED = "file_io:FileIO", "replicated_io:ReplicatedIO"


def old(name):
    return resolve_name(f"qunfs.fuse_client.{name}")


@pytest.fixture
def store(tmp_path):
    with closing(ContentStore(tmp_path / "old")) as store:
        yield store


@pytest.fixture
def one(mount):
    return mount(replicated=False)


@pytest.fixture
def files(one, store):
    cache = Inodes(1.0)
    return old("files:Files")(store, cache, NameCache(lifetime_s=1.0, now=cache.now), one.files.now_ns)


@pytest.fixture
def make(one, store, files, blocks, nursery):
    def make(kind):
        replication = RunningBlockAccess(EncryptedStore(blocks, SEAL), lambda: None, nursery)
        return kind(one.service, store, files, lambda _: None, *[replication] * issubclass(kind, old(REPLICATED)))

    return make


@pytest.mark.parametrize("name", [LOCAL, REPLICATED])
async def test_a_file_is_written_and_read(name, one, make):
    obj, io = await one.create(), make(old(name))
    handle = await io.open(obj, os.O_RDWR, ALICE)
    await io.make_room(handle.file)
    async with handle.file.lock:
        assert io.write(handle, 0, b"bytes") == 5
    await io.flush(handle.file)
    assert (await one.service.getattr(ALICE, obj)).obj_attributes.size == 5
    await io.resize(handle.file, sattr3(size=4), ALICE)
    assert await io.fetch_and_read(handle, 0, 9) == b"byte"
    assert name != LOCAL or io.read(handle, 1, 9) == b"yte"
    await io.release(handle)


async def test_an_open_file_has_the_fields_of_local_contents(one, make):
    io = make(old(LOCAL))
    handle = await io.open(await one.create(), os.O_RDWR, ALICE)
    file = handle.file
    io.write(handle, 0, b"bytes")
    await io.flush(file)
    assert (file.loaded, file.marked, file.told_by_size(4), file.told_by_size(5)) == (True, False, False, True)
    io.write(handle, 0, b"B")
    assert (os.pread(file.fd, 9, 0), file.marked) == (b"Bytes", True)
    assert (file.draft, file.root_ctime, file.rebases, file.has_lost_writes) == (None, None, 0, False)
    file.drop_descriptor()
    assert file.fd is None


async def test_an_abandoned_handle_leaves_the_kernel_its_pages(one, make):
    obj, io = await one.create(), make(old(REPLICATED))
    first = await io.open(obj, os.O_RDONLY, ALICE)
    assert (first.file.fd, first.file.root_ctime, first.keeps_pages) == (None, first.file.known.ctime, False)
    io.abandon(first)
    assert (await io.open(obj, os.O_RDONLY, ALICE)).keeps_pages


async def test_roots_keep_track_of_the_kernels_pages(one, store, files, blocks):
    roots = old("roots:Roots")(one.service, store, files, EncryptedStore(blocks, SEAL), lambda _: None)
    with files.using(await one.create()) as file:
        await roots.follow(file, ALICE)
        roots.trust_pages(old("files:Handle")(file, ALICE))
        assert roots.has_good_pages(file)
        roots.distrust_pages(file)
        assert not roots.has_good_pages(file)


async def test_contents_in_another_folder_are_refused_with_either_error(one, make):
    obj = await one.create()
    await one.put(obj, b"theirs")
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await make(old(LOCAL)).open(obj, os.O_RDONLY, ALICE)
    assert isinstance(raised.value, StatusError)
    assert (raised.value.errno, raised.value.status) == (errno.EREMOTE, nfsstat3.NFS3ERR_REMOTE)


async def test_a_subclass_extends_methods(one, make):
    class Shouting(old(LOCAL)):
        async def open(self, obj):
            return await super().open(obj, os.O_RDWR, ALICE)

        def write(self, handle, offset, data):
            return super().write(handle, offset, data.upper())

    io = make(Shouting)
    handle = await io.open(await one.create())
    io.write(handle, 0, b"bytes")
    assert io.read(handle, 0, 9) == b"BYTES"
    await io.release(handle)


async def test_the_table_of_files_has_what_the_kernel_knows(one, files, make):
    obj, sizes, longer = await one.create(), files.kernel_sizes, files.longer
    io = make(old(REPLICATED))
    await io.release(await io.open(obj, os.O_WRONLY | os.O_TRUNC, ALICE))
    assert sizes.likely(obj) == 0
    longer.add(obj)
    with pytest.raises(pyfuse3.FUSEError):
        await io.open(obj, os.O_WRONLY | os.O_APPEND, ALICE)


@pytest.mark.quick
def test_a_handle_takes_its_fields_in_the_released_order():
    handle = old("files:Handle")(None, ALICE, False, 0, False, False, True, False, 7)
    assert (handle.keeps_pages, handle.rebases) == (False, 7)


def test_old_fields_are_there_whatever_else_is_imported():
    program = "from qunfs.fuse_client.files import OpenFile; f = OpenFile(1, fd=7); f.cut = True; print(f.fd, f.cut)"
    assert subprocess.check_output([sys.executable, "-c", program]) == b"7 True\n"


@pytest.fixture
def parts(one, files):
    """These are the parts of a mount, put together as the releases did."""
    service, credentials = one.service, old("credentials:CredentialCache")()
    directories = old("directories:Directories")(service, files, files.names)
    attributes = old("getattr:AttributeReader")(service, files, entry_timeout=60.0)
    caches = old("cache_updates:CacheUpdates")(files, directories)
    last = old("name_lookup:LastLookup")(lambda: 0.0)
    return SimpleNamespace(
        directories=directories,
        attributes=attributes,
        caches=caches,
        last=last,
        lookup=old("name_lookup:NameLookup")(
            service, files, directories, attributes, last, entry_timeout=60.0, revalidate=False
        ),
        updates=old("namespace_updates:NamespaceUpdates")(service, files, credentials, attributes, caches),
    )


ROOTS_REQUEST = SimpleNamespace(uid=0, gid=0, pid=0)


async def test_the_table_of_files_takes_and_shows_its_cache_and_gathering(store):
    cache, gathering = old("attributes:AttributeCache")(1.0), old("gathering:Gathering")()
    files = old("files:Files")(contents=store, cache=cache, names=NameCache(), gathering=gathering)
    assert (files.cache, files.gathering) == (cache, gathering)


async def test_an_entry_has_what_is_left_of_the_time_out_of_its_name(one, parts):
    found, asked = await parts.attributes.get(await one.create(), ALICE)
    assert 30 < parts.attributes.entry(found, asked).entry_timeout <= 60
    assert parts.attributes.entry(found, asked, bound=asked - 60).entry_timeout == 0


async def test_a_reader_records_that_another_mount_has_removed_an_open_file(one, make, parts):
    handle = await make(old(LOCAL)).open(await one.create(), os.O_RDONLY, ALICE)
    assert not parts.attributes.is_removed(handle.file, nfsstat3.NFS3_OK)
    assert parts.attributes.is_removed(handle.file, nfsstat3.NFS3ERR_STALE)
    assert parts.attributes.is_removed(handle.file, nfsstat3.NFS3_OK)


async def test_a_name_is_found_by_the_service_and_then_in_the_cache(one, parts):
    obj, lookup = await one.create(), parts.lookup
    assert lookup.from_cache(ROOT, b"f", ALICE, 7) is None
    assert (await lookup.from_service(ROOT, b"f", ALICE, 7)).st_ino == obj
    assert parts.last.was_just_now(obj, 7)
    assert lookup.from_cache(ROOT, b"f", ALICE, 7).st_ino == obj
    with pytest.raises(StatusError, match="NOENT"):
        await lookup.from_service(ROOT, b"g", ALICE, 7)
    with pytest.raises(StatusError, match="NOENT"):
        lookup.from_cache(ROOT, b"g", ALICE, 7)


async def test_a_revalidating_subclass_asks_again_for_an_absent_name(one, files, parts):
    class Mine(old("name_lookup:NameLookup")):
        pass

    lookup = Mine(one.service, files, parts.directories, parts.attributes, parts.last, entry_timeout=1, revalidate=True)
    with pytest.raises(StatusError, match="NOENT"):
        await lookup.from_service(ROOT, b"g", SUPERUSER, 0)
    assert lookup.from_cache(ROOT, b"g", SUPERUSER, 0) is None


async def test_a_directory_is_kept_after_a_lookup_and_after_its_removal(files, parts, monkeypatch):
    monkeypatch.setattr("qunfs.compat.old_handlers.void_in_kernel", lambda _: None)
    obj = (await parts.updates.mkdir(ROOT, b"d", 0o755, ROOTS_REQUEST)).st_ino
    kept = await parts.lookup.kept(ROOT, b"d")
    assert (kept.st_ino, kept.entry_timeout) == (obj, 0)
    await parts.updates.rmdir(ROOT, b"d", ROOTS_REQUEST)
    assert await parts.lookup.kept(ROOT, b"d") is None
    assert files.removed_directory(obj).fileid == obj


async def test_names_are_made_linked_and_removed(one, parts):
    updates = parts.updates
    made, _ = await updates.create(ROOT, b"f", 0o644, 0, SUPERUSER, ALICE.uid)
    assert made.uid == ALICE.uid
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await updates.create(ROOT, b"f", 0o644, 0, SUPERUSER, None)
    assert raised.value.errno == errno.ESTALE
    assert (await updates.link(made.fileid, ROOT, b"g", ROOTS_REQUEST)).st_nlink == 2
    assert stat.S_ISLNK((await updates.symlink(ROOT, b"s", b"f", ROOTS_REQUEST)).st_mode)
    for kind in (stat.S_IFREG, stat.S_IFIFO):
        assert (await updates.mknod(ROOT, b"%d" % kind, kind | 0o600, 0, ROOTS_REQUEST)).st_mode == kind | 0o600
    await updates.unlink(parent_inode=ROOT, name=b"f", ctx=ROOTS_REQUEST)
    assert (await one.service.lookup(ALICE, ROOT, b"f")).status is nfsstat3.NFS3ERR_NOENT


@pytest.mark.parametrize("flags", [0, pyfuse3.RENAME_EXCHANGE])
async def test_the_cached_names_follow_a_rename(flags, files, parts):
    f, g = [(await parts.updates.create(ROOT, name, 0o644, 0, SUPERUSER, None))[0].fileid for name in (b"f", b"g")]
    await parts.updates.rename(ROOT, b"f", ROOT, b"g", flags, ROOTS_REQUEST)
    assert (files.names.object_at(ROOT, b"f"), files.names.object_at(ROOT, b"g")) == (g if flags else None, f)


async def test_changed_attributes_are_passed_by_their_old_names(one, files, parts):
    obj = await one.create()
    _, wcc = await one.service.setattr(ALICE, obj, sattr3(mode=0o600))
    parts.caches.attributes_changed(inode=obj, wcc=wcc, asked=files.cache.now())
    assert files.cache.fresh(obj)[0].mode == 0o600


@pytest.mark.parametrize("is_capable", [True, False])
async def test_a_capability_lets_a_directory_be_listed(is_capable, parts, monkeypatch):
    async def allow(*_):
        return is_capable

    shown = {}
    monkeypatch.setattr(pyfuse3, "readdir_reply", lambda _token, name, entry, _cookie: shown.setdefault(name, entry))
    obj = (await parts.updates.mkdir(ROOT, b"d", 0o700, ROOTS_REQUEST)).st_ino
    await parts.updates.create(obj, b"f", 0o644, 0, SUPERUSER, None)
    capabilities = SimpleNamespace(allow=allow)
    reader = old("readdir:DirectoryReader")(parts.directories, parts.attributes, capabilities=capabilities)
    with nullcontext() if is_capable else pytest.raises(StatusError, match="ACCES"):
        await reader.readdir(parts.directories.open(obj, ALICE, 0), 0, None)
    assert 30 < shown[b"f"].entry_timeout <= 60 if is_capable else not shown


async def test_an_overdue_request_fails_with_eio():
    request = old("interrupts:interruptible")(0)
    assert not request.is_overdue
    request.is_overdue = True
    with pytest.raises(OSError, match="-o soft"), request:
        raise OperationGivenUp


async def test_a_replication_shows_the_room_of_the_block_servers(blocks, tmp_path):
    local = os.statvfs(tmp_path)
    access = old("replication:BlockAccess")(blocks, SEAL, lambda: (8 * local.f_frsize, 3 * local.f_frsize))
    async with old("replication:replicating")(access=access, folder=tmp_path) as replication:
        assert replication.statvfs(local)[2:6] == (8, 3, 3, local.f_files)


def test_a_replication_needs_no_fuse():
    program = "import sys; from qunfs.fuse_client.replication import *; Replication.statvfs; print(*sys.modules)"
    assert b"pyfuse3" not in subprocess.check_output([sys.executable, "-c", program]).split()
