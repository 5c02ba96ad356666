"""In-process lock clients with file layers, on an in-memory namespace and trio's clock."""

import itertools
import os
import random

import pytest
import trio

from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.locks.interfaces import ClockReading
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.inodes import Inodes
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.lock_coherence import FileLocks, LockerIdentity, TrioRuntime
from qunfs.client.vfs.replication import RunningBlockAccess
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT
from tests.client.locks.lockers import Link
from tests.support.file_layers import ALICE, SEAL, SUPERUSER, Blocks
from tests.support.served_namespace import new_core


class NoPages:
    def __init__(self, layer=None):
        self.layer = layer

    async def refresh(self, file): ...

    async def lower_sizes(self): ...

    async def send_mapped(self, file): ...


class LockClient:
    """One client with a locker and a file layer, like a mount without FUSE."""

    def __init__(self, core, store, blocks, nursery):
        self.core = core
        self.link = Link(core)
        service = MetadataService(self.link, 6, random.Random(core.client).getrandbits)
        replication = RunningBlockAccess(EncryptedStore(blocks, SEAL), lambda: None, nursery, grace_s=lambda: 86400)
        self.files = files = FileTable(store, Inodes(1.0, trio.current_time), replication=replication)
        locker_identity = LockerIdentity(core.client, f"site {core.client}", nursery)
        self.locks = FileLocks(
            service, locker_identity, files, lambda s, locker: NoPages(FileLayer(s, store, files, locker))
        )
        self.locker = self.locks.locker
        self.service = self.locks.service
        self.layer = self.locks.pages.layer

    async def create(self, name=b"f", mode=0o666):
        new = sattr3(mode=mode, uid=ALICE.uid, gid=ALICE.gid)
        return (await self.service.create(SUPERUSER, ROOT, name, createmode3.GUARDED, new)).obj

    async def open(self, obj, who=ALICE):
        return await self.layer.open(obj, os.O_RDWR, who)

    async def take(self, lock, who=ALICE, **how):
        """Request a lock, and return whether it is granted."""
        return await self.locker.request(lock, who, **how).outcome() is None

    async def contents(self, obj):
        handle = await self.open(obj)
        try:
            return await self.layer.read(handle, 0, 1000)
        finally:
            await self.layer.release(handle)


@pytest.fixture
def clock(autojump_clock):
    """A short name for ``autojump_clock``. pytest-trio only sees a clock among the test's own arguments."""
    return autojump_clock


@pytest.fixture
def repeatable(monkeypatch):
    """Take the lockers' wall clocks from the simulated time, and their names from a seed."""
    monkeypatch.setattr(TrioRuntime, "now", lambda _: ClockReading(trio.current_time(), int(trio.current_time() * 1e9)))
    monkeypatch.setattr("os.urandom", random.Random(1).randbytes)


@pytest.fixture
def blocks():
    return Blocks()


@pytest.fixture
async def site(tmp_path, nursery, blocks):
    core = new_core()
    numbers = itertools.count(2)
    stores = []

    def make(client=None):
        number = next(numbers)
        own = core.other_client(number)
        own.client = client or number
        stores.append(ContentStore(tmp_path / str(number)))
        return LockClient(own, stores[-1], blocks, nursery)

    yield make
    for store in stores:
        store.close()
