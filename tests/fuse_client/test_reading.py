"""Reading another mount's files: how many round trips an open takes, and that it sees nothing older for it.

The handlers run on real replicas in this process, by a simulated clock.  ``Reader.open`` stands in for the kernel.
"""

import errno
import os
import random
from contextlib import closing
from types import SimpleNamespace

import pyfuse3
import pytest
import trio
import trio.testing

from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.vfs import file_prefetch
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.inodes import Inodes
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.replication import RunningBlockAccess
from qunfs.fuse_client import assembly, caller_syscalls
from qunfs.fuse_client.binding.handlers import Read
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from tests.fuse_client.cold_mount import OPEN, OWNER, Distant
from tests.support.file_layers import SEAL, Blocks
from tests.support.replicated_qu import Replicas, ReplicatedQu
from tests.support.simulated_clock import WALL_ORIGIN_NS

pytestmark = pytest.mark.full


DEEP = b"a/b/c/d/f"
STRANGER = SimpleNamespace(uid=2000, gid=2000, umask=0, pid=(1 << 30) + 1)


class Writer:
    """Another client, which makes files by path."""

    def __init__(self, replicas, store, replication):
        self.service = MetadataService(ReplicatedQu(replicas, 1), 6, random.Random(1).getrandbits)
        files = FileTable(store, Inodes(0), now_ns=lambda: replicas.wall_ns, replication=replication)
        self.layer = FileLayer(self.service, store, files)

    async def place(self, path):
        *directories, name = path.split(b"/")
        parent = ROOT
        for part in directories:
            await self.service.mkdir(OWNER, parent, part, sattr3(mode=0o755))
            parent = (await self.service.lookup(OWNER, parent, part)).object
        return parent, name

    async def write(self, path, data, mode=0o644):
        made = await self.service.create(OWNER, *await self.place(path), createmode3.UNCHECKED, sattr3(mode=mode))
        handle = await self.layer.open(made.obj, os.O_WRONLY, OWNER)
        if data:
            await self.layer.write(handle, 0, data)
        await self.layer.release(handle)
        return made.obj

    async def rename(self, source, target):
        assert not (await self.service.rename(OWNER, *await self.place(source), *await self.place(target))).status


class Reader:
    """A distant mount and a program on it."""

    def __init__(self, replicas, store, replication, **options):
        self.core = Distant(replicas, 2)
        service = MetadataService(self.core, 6, random.Random(2).getrandbits)
        self.mount = assembly.assemble(service, store, replication=replication, **options)
        self.user = SimpleNamespace(uid=1000, gid=1000, umask=0, pid=1 << 30)
        self.flags = os.O_RDONLY

    async def look_up(self, path, user=None, start=ROOT, count=None):
        for name in path.split(b"/")[:count]:
            start = (await self.mount.lookup(start, name, user or self.user)).st_ino
        return start

    async def contents(self, obj, user=None):
        fh = (await self.mount.open(obj, self.flags, user or self.user)).fh
        try:
            return await self.mount.on_read(Read(fh, 0, 0, 1 << 20))
        finally:
            await self.mount.release(fh)

    async def read(self, path, user=None, start=ROOT):
        return await self.contents(await self.look_up(path, user, start), user)

    async def list(self, path):
        handle = await self.mount.opendir(await self.look_up(path), self.user)
        await self.mount.readdir(handle, 0, [])
        await self.mount.releasedir(handle)

    async def round_trips(self, program):
        began = trio.current_time()
        await program
        return round((trio.current_time() - began) / self.core.round_trip_s)


@pytest.fixture
def blocks():
    return Blocks()


@pytest.fixture
async def pair(request, tmp_path, monkeypatch, nursery, blocks, autojump_clock):
    monkeypatch.setattr(pyfuse3, "readdir_reply", lambda *_: True)
    monkeypatch.setattr(pyfuse3, "invalidate_inode", lambda *_, **__: None)
    monkeypatch.setattr(caller_syscalls, "call_of", lambda *_: OPEN + b" 0x0 0x0 %#x" % reader.flags)
    replicas = Replicas(genesis_rows(1000, 1000, 0o777, WALL_ORIGIN_NS))
    with closing(ContentStore(tmp_path / "w")) as there, closing(ContentStore(tmp_path / "r")) as here:
        one, other = (RunningBlockAccess(EncryptedStore(blocks, SEAL), lambda: None, nursery) for _ in range(2))
        reader = Reader(replicas, here, other, **getattr(request, "param", {}))
        nursery.start_soon(reader.mount.prefetcher.run)
        yield reader, Writer(replicas, there, one)


nocto = pytest.mark.parametrize("pair", [{"revalidate": False, "attr_timeout": 60, "entry_timeout": 60}], indirect=True)


async def warm(pair, path=DEEP, data=b"old"):
    """Write and read a file, and let all that the reader believes expire."""
    reader, writer = pair
    obj = await writer.write(path, data)
    assert await reader.read(path) == data
    await trio.sleep(2)
    return obj


# ---- round trips


@pytest.mark.parametrize("round_trip_s", [0.001, 0.02, 0.3])
@pytest.mark.parametrize("depth", [0, 4])
async def test_a_warm_open_without_leases_takes_one_round_trip_for_each_name(pair, depth, round_trip_s):
    reader, _ = pair
    reader.core.round_trip_s, path = round_trip_s, b"".join(b"d%d/" % level for level in range(depth)) + b"f"
    await warm(pair, path)
    await reader.read(path)  # By now, all replicas of a directory's quorum have been asked for its entries.
    await trio.sleep(2)
    assert await reader.round_trips(reader.read(path)) == depth + 1


@nocto
async def test_nocto_opens_no_replaced_file_for_writing(pair):
    """ESTALE makes the kernel look the name up again."""
    reader, writer = pair
    obj = await warm(pair)
    await writer.write(b"new", b"new")
    await writer.rename(b"new", DEEP)
    with pytest.raises(pyfuse3.FUSEError) as error:
        await reader.mount.open(obj, os.O_RDWR, reader.user)
    assert error.value.errno == errno.ESTALE


@nocto
@pytest.mark.parametrize("data", [b"text", b""])
async def test_nocto_opens_from_the_cache_until_it_expires(pair, data):
    reader, writer = pair
    await warm(pair, data=data)
    await writer.write(DEEP, b"newer")
    reader.core.calls.clear()
    assert (await reader.read(DEEP), reader.core.calls) == (data, [])
    await trio.sleep(60)
    assert await reader.read(DEEP) == b"newer"


@nocto
async def test_a_listing_brings_the_roots(pair):
    reader, writer = pair
    await writer.write(b"t/f", b"text")
    await reader.list(b"t")
    reader.core.calls.clear()
    assert (await reader.read(b"t/f"), reader.core.calls) == (b"text", [])


# ---- close-to-open consistency


async def test_an_open_sees_the_last_close(pair):
    reader, writer = pair
    await warm(pair)
    for data in (b"one", b"two", b"three"):
        await writer.write(DEEP, data)
        assert await reader.read(DEEP) == data


@nocto
async def test_a_root_is_not_used_with_newer_attributes(pair):
    reader, writer = pair
    obj = await warm(pair)
    await writer.write(DEEP, b"new")
    attributes = (await writer.service.getattr(OWNER, obj)).obj_attributes
    reader.mount._files.cache(attributes, trio.current_time())  # as from the reply to an update
    assert await reader.read(DEEP) == b"new"


async def test_an_open_without_its_own_lookup_asks(pair):
    """That happens through /proc/self/fd, and when the kernel lets two threads share one LOOKUP."""
    reader, writer = pair
    obj = await warm(pair)
    await reader.look_up(DEEP, SimpleNamespace(uid=1000, gid=1000, umask=0, pid=reader.user.pid + 1))
    await writer.write(DEEP, b"new")
    assert await reader.contents(obj) == b"new"


@pytest.mark.parametrize("sign", ["other flags", "a GETATTR", "time"])
async def test_the_lookup_of_an_open_that_failed_serves_no_other_call(pair, sign):
    reader, writer = pair
    obj = await warm(pair)
    reader.flags = os.O_DIRECTORY if sign == "other flags" else os.O_RDONLY
    await reader.look_up(DEEP)
    if sign == "a GETATTR":
        await reader.mount.getattr(obj, reader.user)
    await trio.sleep(0.06 if sign == "time" else 0)
    await writer.write(DEEP, b"new")
    reader.flags = os.O_RDONLY
    assert await reader.contents(obj) == b"new"


@pytest.mark.parametrize("level", [b"a", b"a/b", b"a/b/c/d"])
async def test_an_open_follows_a_replaced_directory(pair, level):
    reader, writer = pair
    await warm(pair)
    await writer.rename(level, b"gone")
    await writer.write(DEEP, b"new")
    assert await reader.read(DEEP) == b"new"


# ---- permissions


async def test_only_readers_get_a_root_with_the_attributes(pair):
    _, writer = pair
    service = writer.service
    roots = []
    files = {mode: await writer.write(b"t/%o" % mode, b"text", mode) for mode in (0o600, 0o602, 0o604, 0o601)}
    directory, _ = await writer.place(b"t/")
    service.on_root, who = lambda attributes, *_: roots.append(attributes.mode), Credentials(2000, 2000)
    for mode, obj in files.items():
        assert (await service.getattr(who, obj)).obj_attributes.mode == mode
        assert (await service.lookup(who, directory, b"%o" % mode)).object == obj
    await service.attributes_of(who, files.values())
    assert sorted(roots) == [0o601] * 3 + [0o604] * 3


@nocto
async def test_a_cached_root_serves_only_the_user_who_got_it(pair):
    """The cluster's file may not let this client act for the other one."""
    reader, _ = pair
    await warm(pair)
    reader.core.calls.clear()
    assert await reader.read(DEEP, STRANGER) == b"old"
    assert [call.credentials.uid for _, calls in reader.core.calls for call in calls] == [STRANGER.uid]


async def test_a_path_is_not_resolved_below_a_directory_that_was_closed(pair):
    reader, writer = pair
    await warm(pair)
    await writer.service.setattr(OWNER, (await writer.place(b"a/b/"))[0], sattr3(mode=0o700))
    with pytest.raises(pyfuse3.FUSEError) as error:
        await reader.read(b"a/b/missing", STRANGER)
    assert error.value.errno in (errno.EACCES, errno.ESTALE)


# ---- prefetching small files


async def listed(pair, count, size=100):
    reader, writer = pair
    paths = {b"t/f%d" % number: bytes([number + 1]) * size for number in range(count)}
    for path, data in paths.items():
        await writer.write(path, data)
    await reader.list(b"t")
    return paths


async def test_reading_a_listed_directory_takes_few_fetches(pair, blocks):
    reader, _ = pair
    for path, data in (await listed(pair, 40)).items():
        assert await reader.read(path) == data
    assert blocks.gets <= 6
    assert blocks.fetched == 40


async def test_reading_a_small_directory_by_name_takes_few_fetches(pair, blocks):
    reader, writer = pair
    paths = {b"t/f%d" % number: bytes([number + 1]) * 100 for number in range(20)}
    for path, data in paths.items():
        await writer.write(path, data)
    for path, data in paths.items():
        assert await reader.read(path) == data
    assert blocks.gets <= 6


@pytest.mark.parametrize("lists", [True, False])
async def test_a_reader_that_goes_on_to_another_directory_finds_its_files_prefetched(pair, blocks, lists):
    reader, writer = pair
    for number in range(4):
        await writer.write(b"next/f%d" % number, b"next %d" % number)
    for path in await listed(pair, 4):
        await reader.read(path)
    await (reader.list(b"next") if lists else reader.read(b"next/f0"))
    await trio.sleep(0.1)
    assert blocks.fetched == 8


async def test_one_file_of_each_directory_prefetches_nothing(pair, blocks):
    reader, writer = pair
    for number in range(10):
        await writer.write(b"d%d/f%d" % divmod(number, 2), b"%d" % number)
    for number in range(5):
        await reader.read(b"d%d/f0" % number)
    await trio.sleep(1)
    assert blocks.fetched == 5
    assert "dir.readdir" not in [call.method for _, calls in reader.core.calls for call in calls]


async def test_single_reads_prefetch_nothing(pair, blocks):
    reader, _ = pair
    for path in list(await listed(pair, 10))[:3]:
        await reader.read(path)
        await trio.sleep(2)
    assert blocks.fetched == 3


async def test_each_read_prefetches_a_bounded_amount(pair, blocks):
    reader, _ = pair
    for path in list(await listed(pair, 12, file_prefetch.BYTES_PER_READ // 2))[:3]:
        await reader.read(path)
    await trio.testing.wait_all_tasks_blocked()
    assert blocks.fetched == 2 + 2 * 2


async def test_a_reader_does_not_wait_for_its_neighbours(pair, blocks):
    reader, _ = pair
    await listed(pair, 10)
    get = blocks.get
    stalled = []

    async def only_single_blocks(names):
        if len(names) > 1:
            stalled.append(names)
            await trio.sleep_forever()
        return await get(names)

    blocks.get = only_single_blocks
    top = await reader.look_up(b"t")
    for name in (b"f0", b"f1"):
        assert await reader.round_trips(reader.read(name, start=top)) == 1
    await trio.testing.wait_all_tasks_blocked()
    assert stalled
    assert await reader.round_trips(reader.read(b"f2", start=top)) == 1 + 5, "its block is in the stalled batch"


async def test_listings_of_a_changing_directory_do_not_pile_up(pair):
    reader, writer = pair
    await listed(pair, 10)
    for number in range(5):
        await writer.write(b"new", b"version %d" % number)
        await writer.rename(b"new", b"t/f0")
        await reader.list(b"t")
    queues = {id(queue): queue for queue in reader.mount._layer.small_files._queues.values()}
    assert sum(map(len, queues.values())) == 10


async def test_a_neighbour_that_changes_after_the_prefetch_is_read_anew(pair):
    reader, writer = pair
    first, second, third = await listed(pair, 3)
    await reader.read(first)
    await reader.read(second)
    await writer.write(third, b"n" * 100)
    assert await reader.read(third) == b"n" * 100
