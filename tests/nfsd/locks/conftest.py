"""An in-process NFS server with a lock manager, and two fake client machines that receive its callbacks."""

import contextlib
import math
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from qunfs.client.vfs.content_store import ContentStore
from qunfs.nfsd.access import ExportChecker
from qunfs.nfsd.connections import Connections
from qunfs.nfsd.exports import Exports, parse_line
from qunfs.nfsd.file_data import FileData
from qunfs.nfsd.locks.callbacks import Callbacks
from qunfs.nfsd.locks.cluster_locking import server_locks
from qunfs.nfsd.locks.manager import LockBounds, LockManager
from qunfs.nfsd.rpc import Dispatcher, Program, RpcCall
from qunfs.nfsd.server import NfsServer, listen
from qunfs.nfsd.xdr import opaque, uints
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from tests.support.local_qu import START_NS, LocalQu
from tests.support.metadata import ROOT_USER, house_on
from tests.support.nlm_client import GRANTED, NLM, NSM, PORTMAP, TIMEOUT_S, Client
from tests.support.programs import until

EXPORTS = (
    "/ localhost(rw,no_root_squash,insecure)",
    "/ro localhost(insecure)",
    "/secure localhost(rw,no_root_squash)",
    "/far 192.0.2.1(rw,insecure)",
)


class Daemons:
    """Fakes of a client machine's portmapper, lockd and statd, all on one port."""

    def __init__(self, port: int) -> None:
        self.told_port = port
        self.state = 3
        self.callers = set()
        self.answer = opaque(b"") + uints(GRANTED)
        self.heard: list[tuple[int, bytes]] = []
        programs = [
            Program(*PORTMAP, {3: self._getport}),
            Program(*NLM, dict.fromkeys((5, 11, 12, 13, 14), self._hear)),
            Program(*NSM, {1: self._stat, 6: self._hear}),
        ]
        self.serve = Connections(Dispatcher(programs), lambda _: True).serve

    async def next(self) -> tuple[int, bytes]:
        await until(lambda: self.heard)
        return self.heard.pop(0)

    async def _getport(self, call: RpcCall) -> bytes:
        return uints(self.told_port)

    async def _stat(self, call: RpcCall) -> bytes:
        return uints(0, self.state)

    async def _hear(self, call: RpcCall) -> bytes:
        self.callers.add(str(call.peer.address))
        self.heard.append((call.procedure, call.arguments.rest()))
        return self.answer


class LockServer:
    def __init__(self, folder: Path, portmap_port: int) -> None:
        self.folder = folder
        self._portmap_port = portmap_port
        self.house = house_on(LocalQu(REGISTRY, genesis_rows(0, 0, 0o777, START_NS)))
        self.access = ExportChecker(Exports([one for line in EXPORTS for one in parse_line(line)]), bytes(32))
        self.anns = Daemons(portmap_port)
        self.bobs = Daemons(portmap_port)
        self.obj = 0

    def handle(self, export: bytes = b"/") -> bytes:
        return self.access.handles.make(export, ROOT, self.obj)

    @contextlib.asynccontextmanager
    async def serving(self, grace_s: float = math.inf, host: str = "127.0.0.1", **bounds: tuple[int, int]):
        """Run the server for the duration of the block, and yield two clients, ann and bob."""
        with contextlib.closing(ContentStore(self.folder)) as store, listen(host, 0) as listener:
            callbacks = Callbacks(host, self._portmap_port)
            async with server_locks(self.house.service, self.house.core.client, store, FileData) as locks:
                self.service = locks.service
                self.locks = LockManager(locks.locker, ROOT_USER, self.folder, callbacks, grace_s, LockBounds(**bounds))
                self.server = NfsServer(locks.service, self.access, locks.data, ROOT_USER, locks=self.locks)
                async with _running(partial(self.server.serve, listener)):
                    ann = Client(listener.getsockname()[1], self.handle())
                    yield ann, replace(ann, address="127.0.21.3", name=b"bob")


@contextlib.asynccontextmanager
async def _running(*tasks):
    async with trio.open_nursery() as nursery:
        for task in tasks:
            nursery.start_soon(task)
        yield
        nursery.cancel_scope.cancel()


def _listeners_on_one_port():
    """Return listeners on the same port at ann's and bob's addresses.

    This retries, because a port that is free at ann's address may still be held at bob's by an earlier test's
    connection.
    """
    for _ in range(100):
        hers = listen("127.0.21.2", 0)
        with contextlib.suppress(LocalError):
            return hers, listen("127.0.21.3", hers.getsockname()[1])
        hers.close()
    pytest.fail("no port is free at both addresses")


@pytest.fixture
async def site(tmp_path, monkeypatch):
    monkeypatch.setattr("qunfs.nfsd.locks.callbacks.TIMEOUT_S", TIMEOUT_S)
    monkeypatch.setattr("qunfs.nfsd.locks.monitor.RECLAIM_S", 0.01)
    hers, his = _listeners_on_one_port()
    with hers, his:
        made = LockServer(tmp_path, hers.getsockname()[1])
        made.obj = await made.house.make(ROOT, b"file")
        async with _running(partial(made.anns.serve, hers), partial(made.bobs.serve, his)):
            yield made
