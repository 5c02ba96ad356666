"""A mount's handlers with empty caches, a distant namespace and a simulated program."""

import random
import stat
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pyfuse3
import pytest
import trio
import trio.testing

from qunfs.client.vfs.content_store import ContentStore
from qunfs.fuse_client import assembly, caller_syscalls, directory_pages
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from tests.support.read_leases import Leases
from tests.support.replicated_qu import Replicas, ReplicatedQu
from tests.support.simulated_clock import WALL_ORIGIN_NS

FAR_S = 0.01
NEAR_S = 0.001
OWNER = Credentials(1000, 1000)
NUMBERS = {purpose: number for number, purpose in caller_syscalls._KINDS.items()} | {
    caller_syscalls.SyscallKind.OPENS: max(caller_syscalls._FLAGS_AT, key=int)
}
STAT = NUMBERS[caller_syscalls.SyscallKind.LOOKS]
OPEN = NUMBERS[caller_syscalls.SyscallKind.OPENS]


class Distant(ReplicatedQu):
    """Answers come late by the time of their round trips."""

    round_trip_s = FAR_S

    def fastest_query_s(self):
        return self.round_trip_s

    async def query(self, *calls):
        return await self._ask("query", calls, partial(self.client.submit_query, calls))

    async def update(self, call):
        self.replicas.now += 0.001
        self.client.wall_ns = self.replicas.wall_ns
        return await self._ask("update", (call,), partial(self.client.submit_update, call))

    async def _ask(self, kind, calls, submit):
        self.calls.append((kind, calls))
        before = self.round_trips
        submit(self.replicas.now)
        answer = self.replicas.result(self.client, self.ask)
        await trio.sleep((self.round_trips - before) * self.round_trip_s)
        return answer


class ColdMount:
    """A cold mount, a program on it, and another client."""

    def __init__(self, store):
        replicas = Replicas(genesis_rows(1000, 1000, 0o777, WALL_ORIGIN_NS))
        bits = random.Random(1).getrandbits
        self.other_core = ReplicatedQu(replicas, 1)
        self.other = MetadataService(self.other_core, 6, bits)
        self.core = Distant(replicas, 2)
        self.mount = assembly.assemble(MetadataService(self.core, 6, bits), store)
        self.user = SimpleNamespace(uid=1000, gid=1000, umask=0, pid=1 << 30)
        self.call = STAT

    def grant_leases(self):
        leases = Leases(self.core, self.other_core)
        self.mount._files.leased = leases.leased
        self.mount._files.count_lease_hit = lambda: None
        return leases

    def trust_names(self):
        """As with -o nocto, except that the kernel caches none."""
        self.mount._revalidate = self.mount._name_lookup._revalidate = False

    async def file(self, directory, name):
        return (await self.other.create(OWNER, directory, name, createmode3.GUARDED, sattr3(mode=0o644))).obj

    async def tree(self, parent, name, files, widths=()):
        top = (await self.other.mkdir(OWNER, parent, name, sattr3(mode=0o755))).obj
        for number in range(files):
            await self.file(top, b"f%d" % number)
        for number in range(widths[0] if widths else 0):
            await self.tree(top, b"d%d" % number, files, widths[1:])
        return top

    async def waits(self, program):
        """Its round trips in a row."""
        self.core.calls.clear()
        began = trio.current_time()
        await program
        return round((trio.current_time() - began) / self.core.round_trip_s)

    def asked(self):
        return Counter(call.method for _, calls in self.core.calls for call in calls)

    async def stat(self, directory, name):
        """The way through the kernel takes a moment, in which the mount takes in all answers that have come.

        Without it, chance would decide whether names that came along with the last answer are at hand.
        """
        await trio.testing.wait_all_tasks_blocked()
        entry = await self.mount.lookup(directory, name, self.user)
        return entry if entry.attr_timeout else await self.mount.getattr(entry.st_ino, self.user)

    async def stat_all(self, directory, files, widths=()):
        for number in range(files):
            await self.stat(directory, b"f%d" % number)
        for number in range(widths[0] if widths else 0):
            await self.stat_all((await self.stat(directory, b"d%d" % number)).st_ino, files, widths[1:])

    async def read(self, handle, *, whole=True):
        shown = []
        await self.mount.readdir(handle, 0, shown)
        while whole:
            count = len(shown)
            await self.mount.readdir(handle, shown[-1][2], shown)
            whole = len(shown) > count
        await self.mount.releasedir(handle)
        return {name: entry for name, entry, _ in shown if name not in directory_pages.DOTS}

    async def list(self, directory, *, whole=True):
        return await self.read(await self.mount.opendir(directory, self.user), whole=whole)

    async def walk(self, directory):
        for _, entry in sorted((await self.list(directory)).items(), reverse=True):
            if stat.S_ISDIR(entry.st_mode):
                await self.walk(entry.st_ino)

    async def remove(self, parent, name, directory):
        """As rm does it."""
        await self.list(directory, whole=False)
        for inner, entry in (await self.list(directory)).items():
            if stat.S_ISDIR(entry.st_mode):
                await self.remove(directory, inner, entry.st_ino)
            else:
                await self.mount.unlink(directory, inner, self.user)
        await self.mount.rmdir(parent, name, self.user)

    async def listed_ahead(self):
        """A directory whose names are at hand, with the file f0 in it."""
        await self.tree(ROOT, b"t", 1, (2,))
        inner = await self.list((await self.stat(ROOT, b"t")).st_ino)
        await self.list(inner[b"d0"].st_ino)
        return inner[b"d1"].st_ino


@pytest.fixture
async def site(tmp_path, monkeypatch, nursery, autojump_clock):
    monkeypatch.setattr(pyfuse3, "readdir_reply", lambda shown, *entry: shown.append(entry) or True)
    monkeypatch.setattr(pyfuse3, "invalidate_inode", lambda *_, **__: None)
    monkeypatch.setattr(caller_syscalls, "call_of", lambda *_: made.call + b" 0x0 0x0 0x0")
    store = ContentStore(tmp_path)
    made = ColdMount(store)
    nursery.start_soon(made.mount.prefetcher.run)
    yield made
    store.close()
