"""NFS servers in the test's own process, on one namespace, with a disk that can fail and lose power."""

import contextlib
import os
import stat
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
import trio

from qunfs.client.driver.wall_clock import WALL
from qunfs.client.vfs.content_store import ContentStore
from qunfs.nfs.service import MetadataService
from qunfs.nfsd import nfs_updates
from qunfs.nfsd.access import ExportChecker
from qunfs.nfsd.connections import DEFAULT_BOUNDS
from qunfs.nfsd.exports import Exports, parse_line
from qunfs.nfsd.file_data import FileData
from qunfs.nfsd.server import NfsServer
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.objects.state import AFTER_RECEIPT_ROWS, RECEIPTS_ROW
from qunfs.protocol.model.operation import Credentials
from tests.support.local_qu import LocalQu
from tests.support.nfs_caller import Caller
from tests.support.rfc1813 import FIFO, FILE_SYNC, GUARDED

OPEN = "/ localhost(rw,no_root_squash,insecure)"
SHARED_ACL = [(1, 0, 7), (2, 2000, 7), (4, 0, 4), (16, 0, 7), (32, 0, 0)]
"""``tests.support.acls.SHARED`` as NFSACL has it."""


def exports_of(*lines):
    return Exports(export for line in lines for export in parse_line(line))


class Disk:
    """Stands in for fsync.  Each hook in ``while_syncing`` runs once, in its thread."""

    def __init__(self, folder):
        self._folder = folder
        self._synced = {}
        self.while_syncing = []

    def fsync(self, fd):
        status = os.fstat(fd)
        if stat.S_ISDIR(status.st_mode):
            return
        if self.while_syncing:
            self.while_syncing.pop(0)()
        self._synced[status.st_ino] = status.st_size

    def files(self):
        return list(self._folder.glob("*/data/*/*"))

    def lose_power(self):
        for path in self.files():
            os.truncate(path, self._synced.get(path.stat().st_ino, 0))
            path.chmod(0o600)

    def descriptors(self):
        """How many content files are open."""
        targets = []
        for link in Path("/proc/self/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                targets.append(link.readlink())
        inside = [target for target in targets if target.is_relative_to(self._folder)]
        return len({target for target in inside if target.name != "store" and target.parent != self._folder})


class Server:
    def __init__(self, core, seed, folder, access, bounds, replication=None):
        self.core = core
        self.folder = folder
        self._store = ContentStore(folder)
        service = MetadataService(core, 6, Random(seed).getrandbits)
        self.data = FileData(service, self._store, replication=replication)
        whole = NfsServer(service, access, self.data, Credentials(0, 0), bounds)
        self.dispatcher = whole.dispatcher
        self.connections = whole.connections
        self.serve = whole.serve

    def kill(self):
        if self._store is not None:
            for file in self.data._files.all():
                file.local.close()
            self._store.close()
            self._store = None


class InProcessServers:
    def __init__(self, folder):
        self._folder = folder
        self.servers = []
        self.disk = Disk(folder)
        self.core = LocalQu(REGISTRY, genesis_rows(0, 0, 0o777, WALL.now()))
        self.replication = None
        """For the servers that start from now on."""
        self.state = self.core.state
        self.state.now = WALL.now()

    def start(self, *lines, exports=None, core=None, folder=None, key=b"k" * 32, bounds=DEFAULT_BOUNDS):
        """The superuser at one more server."""
        number = 10 + len(self.servers)
        access = ExportChecker(exports or exports_of(*lines or [OPEN]), key)
        core = core or self.core.other_client(number)
        folder = folder or self._folder / str(number)
        self.servers.append(Server(core, number, folder, access, bounds, self.replication))
        return Caller(self.servers[-1])

    def restart(self, caller, *lines):
        caller.server.kill()
        return caller.but(server=self.start(*lines, folder=caller.server.folder).server)


@pytest.fixture
def site(tmp_path, monkeypatch):
    made = InProcessServers(tmp_path)
    monkeypatch.setattr(os, "fsync", made.disk.fsync)
    monkeypatch.setattr(nfs_updates, "WALL", SimpleNamespace(now=lambda: made.state.now))
    yield made
    for server in made.servers:
        server.kill()


@pytest.fixture
def nfs(site):
    return site.start()


@pytest.fixture
async def top(nfs):
    return await nfs.top()


async def together(*awaitables):
    results = [None] * len(awaitables)

    async def run(place):
        results[place] = await awaitables[place]

    async with trio.open_nursery() as nursery:
        for place in range(len(awaitables)):
            nursery.start_soon(run, place)
    return results


async def furnish(caller, where):
    """Make a file f, a directory d and a symlink l; arguments with which each procedure succeeds then."""
    file = await caller.file(where, data=b"abc")
    await caller.folder(where)
    return arguments_for(where, file, (await caller.symlink(where, b"l", {}, b"f")).handle)


def arguments_for(where, file, symlink):
    return {
        "getattr": (file,),
        "setattr": (file, {"mode": 0o640, "size": 2}),
        "lookup": (where, b"f"),
        "access": (file, 0x3F),
        "readlink": (symlink,),
        "read": (file, 0, 10),
        "write": (file, 0, 1, FILE_SYNC, b"x"),
        "create": (where, b"new", (GUARDED, {})),
        "mkdir": (where, b"new"),
        "symlink": (where, b"new", {}, b"target"),
        "mknod": (where, b"new", (FIFO, {})),
        "remove": (where, b"f"),
        "rmdir": (where, b"d"),
        "rename": (where, b"f", where, b"new"),
        "link": (file, where, b"new"),
        "readdir": (where, 0, 0, 4096),
        "readdirplus": (where, 0, 0, 4096, 4096),
        "fsstat": (where,),
        "fsinfo": (where,),
        "pathconf": (where,),
        "commit": (file,),
        "getacl": (file, 0xF),
        "setacl": (file, 1, SHARED_ACL),
    }


WITH_HANDLES = list(arguments_for(b"", b"", b""))
NAMING = ["create", "mkdir", "symlink", "mknod", "remove", "rmdir", "rename", "link"]
CHANGING = [*NAMING, "setattr", "write", "commit", "setacl"]


def rows_of(state, directory=ROOT):
    return list(state.views((directory,))[directory].scan(RECEIPTS_ROW, AFTER_RECEIPT_ROWS))
