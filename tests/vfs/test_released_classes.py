"""The releases' classes still read and write, called as they were then."""

import errno
import os
import subprocess
import sys
from contextlib import closing
from pkgutil import resolve_name

import pyfuse3
import pytest

from qunfs.blocks.vault import Vault
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.vfs.errors import StatusError
from qunfs.vfs.folder import ContentStore
from qunfs.vfs.inodes import Inodes
from qunfs.vfs.name_cache import NameCache
from qunfs.vfs.replication import Replication
from tests.contents.conftest import ALICE, SEAL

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
        replication = Replication(Vault(blocks, SEAL), lambda: None, nursery)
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
    roots = old("roots:Roots")(one.service, store, files, Vault(blocks, SEAL), lambda _: None)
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


def test_a_handle_takes_its_fields_in_the_released_order():
    handle = old("files:Handle")(None, ALICE, False, 0, False, False, True, False, 7)
    assert (handle.keeps_pages, handle.rebases) == (False, 7)


def test_old_fields_are_there_whatever_else_is_imported():
    program = "from qunfs.fuse_client.files import OpenFile; f = OpenFile(1, fd=7); f.cut = True; print(f.fd, f.cut)"
    assert subprocess.check_output([sys.executable, "-c", program]) == b"7 True\n"
