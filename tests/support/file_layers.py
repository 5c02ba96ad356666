"""Simulated mounts: file layers on an in-memory namespace and block store, without FUSE."""

import contextlib
import errno
import math
import os
import random
from types import SimpleNamespace

import pytest
import trio

from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.inodes import Inodes
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.replication import RunningBlockAccess
from qunfs.client.vfs.write_errors import UnsavedFileList
from qunfs.fuse_client.kernel_caches import KernelCaches
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from tests.support.served_namespace import new_core

SEAL = ContentsCipher(bytes(range(32)))
SUPERUSER = Credentials(0, 0)
ALICE = Credentials(1000, 1000)
BOB = Credentials(1001, 1001)


class Blocks:
    """An in-memory replacement for the block servers, with request counters and an optional capacity."""

    def __init__(self):
        self.kept = {}
        self.sent = 0
        self.gets = 0
        self.fetched = 0
        self.is_full = False
        self.capacity = math.inf
        self.asked = 0
        self.fetched_bytes = 0
        self.for_shortening = SimpleNamespace(put=self._take)

    def space(self):
        return self._left() if self.asked else math.inf

    def _left(self):
        return self.capacity - sum(map(len, self.kept.values())) if self.capacity < math.inf else math.inf

    def lack_of_space(self):
        return OSError(errno.EDQUOT, "no space")

    async def ask_for_space(self):
        self.asked += 1

    async def put(self, blocks):
        await trio.lowlevel.checkpoint()
        if self.is_full or sum(len(blocks[name]) for name in blocks.keys() - self.kept) > self._left():
            raise OSError(errno.ENOSPC, "full")
        await self._take(blocks)

    async def _take(self, blocks):
        self.kept.update(blocks)
        self.sent += len(blocks)

    async def get(self, names):
        await trio.lowlevel.checkpoint()
        self.gets += 1
        self.fetched += len(names)
        if not self.kept.keys() >= set(names):
            raise OSError(errno.EIO, "gone")
        self.fetched_bytes += sum(len(self.kept[name]) for name in names)
        return [self.kept[name] for name in names]


class SimulatedMount:
    """One client's file layer, with helpers to create, read and write files."""

    def __init__(self, core, store, replication, has_kernel=True, write_back=None):
        self.core = core
        self.store = store
        self.service = MetadataService(core, 6, random.Random(core.client).getrandbits)
        cache = Inodes(1.0)
        self.kernel = KernelCaches(lambda obj: None, cache, shared=replication is not None) if has_kernel else None
        self.files = FileTable(
            store, cache, None, lambda: core.state.now, write_back, self.kernel, replication=replication
        )
        self.io = FileLayer(self.service, store, self.files)

    async def create(self, name=b"f", mode=0o666):
        new = sattr3(mode=mode, uid=ALICE.uid, gid=ALICE.gid)
        return (await self.service.create(SUPERUSER, ROOT, name, createmode3.GUARDED, new)).obj

    async def open(self, obj, flags=os.O_RDWR, who=ALICE):
        return await self.io.open(obj, flags, who)

    async def write(self, handle, offset, data):
        await self.io.write(handle, offset, data)

    async def put(self, obj, data, offset=0, flags=os.O_WRONLY, who=ALICE):
        handle = await self.open(obj, flags, who)
        await self.write(handle, offset, data)
        await self.io.release(handle)

    async def get(self, obj, who=ALICE):
        handle = await self.open(obj, os.O_RDONLY, who)
        try:
            return await self.io.read(handle, 0, handle.file.size + 1)
        finally:
            await self.io.release(handle)


@pytest.fixture
def blocks():
    return Blocks()


@pytest.fixture
async def mount(tmp_path, nursery, blocks):
    """A function that creates a :class:`SimulatedMount`.  All mounts of a test share the namespace and the blocks."""
    core = new_core()
    numbers = iter(range(2, 100))
    with contextlib.ExitStack() as stack:

        def make(replicated=True, store=None, grace_s=86400, has_kernel=True, lists_unsaved=True):
            number = next(numbers)
            store = store or stack.enter_context(contextlib.closing(ContentStore(tmp_path / str(number))))
            encrypted_store = EncryptedStore(blocks, SEAL, for_shortening=blocks.for_shortening)
            unsaved = stack.enter_context(contextlib.closing(UnsavedFileList(store.folder))) if lists_unsaved else None
            replication = RunningBlockAccess(
                encrypted_store, lambda: None, nursery, lambda: True, lambda: grace_s, blocks, unsaved
            )
            return SimulatedMount(core.other_client(number), store, replication if replicated else None, has_kernel)

        yield make
