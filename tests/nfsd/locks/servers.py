"""NFS servers and mounts that share a namespace, without sockets."""

import contextlib
import math
import time
from dataclasses import dataclass, replace
from ipaddress import ip_address
from random import Random

import pytest
import trio

from qunfs.admin.locks import LockAdmin
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.locks.claims import ClaimClient
from qunfs.client.locks.ranges import END, Lock, LockKind
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.replication import RunningBlockAccess
from qunfs.nfs.service import MetadataService
from qunfs.nfsd.access import ExportChecker
from qunfs.nfsd.file_data import FileData
from qunfs.nfsd.locks.cluster_locking import ServerLocks
from qunfs.nfsd.locks.manager import LockManager
from qunfs.nfsd.locks.owners import address_of
from qunfs.nfsd.rpc import Peer
from qunfs.nfsd.server import NfsServer
from qunfs.nfsd.xdr import Reader
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from tests.nfsd.in_process import OPEN, exports_of
from tests.support.file_layers import SEAL, Blocks
from tests.support.local_qu import LocalQu
from tests.support.metadata import ROOT_USER, house_on
from tests.support.nfs_caller import Caller
from tests.support.nlm_client import Client
from tests.support.rfc1813 import FILE_SYNC

GRACE_S = 45


@dataclass(frozen=True)
class Program(Client):
    """A client whose calls go straight to a server."""

    at: NfsServer | None = None

    async def call(self, program, procedure, arguments=b""):
        message = self.message(program, procedure, arguments)
        peer = Peer(ip_address(self.address), 700)
        return Reader((await self.at.dispatcher.answer_untrusted(message, peer))[24:])

    @property
    def nfs(self):
        return Caller(self.at, self.uid, self.uid, address=self.address)

    async def save(self, data):
        return (await self.nfs.put(self.file, data, how=FILE_SYNC)).status

    async def read(self):
        return await self.nfs.contents(self.file)


class Daemons:
    """Stands in for the callbacks: clients take every offer."""

    def __init__(self):
        self.offered = []
        self.on_restart = {}
        self.deaf = set()
        self.lockers = set()
        self.slow_s = {}

    async def granted(self, waiter):
        self.offered.append(str(address_of(waiter.lock)))
        return True

    def has_address(self, _local):
        return True

    async def state_of(self, link):
        await trio.sleep(self.slow_s.get(str(link.address), 0))
        return None if str(link.address) in self.deaf else 3

    async def lockd_port(self, link, _last_port):
        return 4045 if str(link.address) in self.lockers else None

    async def runs_portmapper(self, link):
        return str(link.address) not in self.deaf

    async def restarted(self, link, _state):
        if reclaim := self.on_restart.pop(str(link.address), None):
            await reclaim()
        return True


@contextlib.asynccontextmanager
async def until_killed(service, client, store, make_data=FileData):
    async with trio.open_nursery() as tasks:
        yield ServerLocks(service, client, store, make_data, tasks)
        tasks.cancel_scope.cancel()


@contextlib.asynccontextmanager
async def cancelled_at_the_end():
    async with trio.open_nursery() as tasks:
        yield tasks
        tasks.cancel_scope.cancel()


class Cluster:
    def __init__(self, folder):
        self.folder = folder
        self.blocks = Blocks()
        self.daemons = Daemons()
        self.house = house_on(LocalQu(REGISTRY, genesis_rows(0, 0, 0o777, time.time_ns())))
        self.house.core.state.now = time.time_ns()
        self.cores = {number: self.house.core.other_client(number) for number in (2, 3, 4)}
        self.access = ExportChecker(exports_of(OPEN), bytes(32))
        self.opens_at = -math.inf

    def service(self, number):
        return MetadataService(self.cores[number], 6, Random().getrandbits)

    @contextlib.asynccontextmanager
    async def serving(self, number=2, callbacks=None, incarnation=until_killed):
        """One run of a server; gives the clients ann and bob."""
        folder = self.folder / str(number)

        def make_data(service, store):
            return FileData(
                service,
                store,
                replication=RunningBlockAccess(EncryptedStore(self.blocks, SEAL), lambda: None, background),
            )

        with contextlib.closing(ContentStore(folder)) as store:
            async with (
                cancelled_at_the_end() as background,
                incarnation(self.service(number), number, store, make_data) as locks,
                trio.open_nursery() as tasks,
            ):
                self.manager = LockManager(locks.locker, ROOT_USER, folder, callbacks or self.daemons, GRACE_S)
                server = NfsServer(locks.service, self.access, locks.data, ROOT_USER, locks=self.manager)
                tasks.start_soon(self.manager.run, lambda _: True, lambda _: self.opens_at)
                tasks.start_soon(locks.data.report_idle)
                ann = Program(0, self.access.handles.make(b"/", ROOT, self.obj), at=server)
                yield ann, replace(ann, address="127.0.21.3", name=b"bob")
                tasks.cancel_scope.cancel()

    def whole(self, kind=LockKind.FLOCK):
        return Lock(self.obj, "a program", 0, END, True, kind, pid=77)

    async def mount_gets(self, kind=LockKind.FLOCK):
        return await self.mount.request(self.whole(kind), ROOT_USER).outcome() is None

    def admin(self):
        house = self.house
        return LockAdmin(house.service, ClaimClient(house.core, 1), {2: "two", 3: "three", 4: "four"}, lambda _: None)


@pytest.fixture
async def cluster(tmp_path):
    """With a file, and the locker of a mount that writes nothing."""
    made = Cluster(tmp_path)
    made.obj = await made.house.make(await made.house.make_dir(ROOT, b"d"), b"file", mode=0o666)
    with contextlib.closing(ContentStore(tmp_path / "mount")) as store:
        async with until_killed(made.service(4), 4, store) as locks:
            made.mount = locks.locker
            yield made
