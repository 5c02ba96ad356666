"""During a resize, one file is delegated to a mount that writes back, and another one is locked."""

from functools import cache, partial
from random import Random
from typing import TYPE_CHECKING, Final

import trio

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.holder import TAKE_AFTER, Holder
from qunfs.client.delegation.object_copies import split_report
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, fattr3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.genesis import genesis_rows
from qunfs.objects.ids import ATTRIBUTES_TYPE, ROOT
from qunfs.objects.lock_names import CLIENT_BYTES, NAME_BYTES, badge_of
from qunfs.objects.locks import END, PUBLISH
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.methods import TYPE_KEY
from tests.simulation.files import CRED, Core
from tests.simulation.oracles import Violation
from tests.simulation.resizes_clients import ResizeClient, sleep
from tests.support.ledgers import pack, unpack
from tests.support.local_qu import LocalQu
from tests.support.memory_journal import MemoryJournal
from tests.support.simulated_clock import WALL_ORIGIN_NS

if TYPE_CHECKING:
    from tests.simulation.resizes import ResizeWorld

HOLDER, READER, VISITOR, *LOCKERS = range(10, 15)
_WHOLE_FILE: Final = (1, 0, END, True, 1, b"")


@cache
def two_files() -> tuple[dict[int, dict[bytes, bytes]], int, int]:
    """Return the rows that both sets begin with, and the ids of the delegated file and of the locked one."""
    core = LocalQu(REGISTRY, genesis_rows(0, 0, 0o777, WALL_ORIGIN_NS))
    service = MetadataService(core, 1, Random(0).getrandbits)

    async def create(name: bytes) -> int:
        file = (await service.create(CRED, ROOT, name, createmode3.GUARDED, sattr3(mode=0o666))).obj
        await service.setattr(CRED, file, sattr3(atime=0, mtime=0))
        return file

    files = trio.run(create, b"delegated"), trio.run(create, b"locked")
    rows = core.state.dump()
    return {obj: {**rows[obj], TYPE_KEY: core.state.get(obj, TYPE_KEY)} for obj in files}, *files


class Lease:
    """The holder counts up the mtime of its file, and a visitor the atime.  Nobody may see an outdated count."""

    def __init__(self, world: ResizeWorld) -> None:
        self._world = world
        self._file = two_files()[1]
        self._service = MetadataService(Core(), 1, world.chance.getrandbits)
        self._holder = ResizeClient(world, HOLDER, Holder)
        self._reader = ResizeClient(world, READER)
        self._visitor = ResizeClient(world, VISITOR)
        self.mounts = [self._holder, self._reader, self._visitor]
        self.counts = {"mtime": 0, "atime": 0}
        self._log: list[str] = []
        self._holder.now()
        session = world.chance.randbytes(16)
        self._holder.client.delegate(Mode.ASYNC, b"tag", Backlog(MemoryJournal()), session, self._log.append)
        self._holder.run(self._take)

    async def _take(self) -> None:
        """Write until the file is delegated."""
        client = self._holder.client
        while not client.lifecycle.copies.has(self._file) and not self._world.is_sealing:
            client._updates_of[self._file] = TAKE_AFTER - 1
            await self._count("mtime")
            await sleep(10 * self._world.delay_s)

    async def _count(self, which: str) -> None:
        least = dict(self.counts)
        result = await self._service.setattr(CRED, self._file, sattr3(**{which: least[which] + 1}))
        self.counts[which] += 1
        self._require(least, result.obj_wcc.after)

    async def _look(self) -> None:
        least = dict(self.counts)
        self._require(least, (await self._service.getattr(CRED, self._file)).obj_attributes)

    def _require(self, least: dict[str, int], seen: fattr3) -> None:
        for which, count in least.items():
            if getattr(seen, which) < count:
                raise Violation(f"stale: somebody sees {which} {getattr(seen, which)} after {count} was acknowledged")

    def stir(self) -> None:
        """The holder writes, and at once somebody else may want the file."""
        dice = self._world.chance.random()
        if not self._holder.programs:
            self._holder.run(partial(self._count, "mtime") if dice < 0.9 else self._look)
        if dice < 0.25 and not self._reader.programs:
            self._reader.run(self._look)
        elif 0.25 < dice < 0.4 and self._world.is_sealing and not self._visitor.programs:
            self._visitor.run(partial(self._count, "atime"))

    def contend(self) -> None:
        """The holder queues an update while its messages stall for a moment, and somebody else begins to wait."""
        for server in self._world.old.servers:
            self._world.old.network.block(self._holder.address, server.address, 0.05)
        if not self._holder.programs:
            self._holder.run(partial(self._count, "mtime"))
        if self._world.chance.random() < 0.5:
            self._reader.run(self._look)
        elif not self._visitor.programs:
            self._visitor.run(partial(self._count, "atime"))

    def note_seal(self) -> None:
        is_queued = bool(self._holder.client.backlog.entries)
        seen = self._world.seen
        seen["queues at the seal"] += is_queued
        seen["readers that wait at the seal"] += is_queued and self._reader.programs > 0
        seen["recalls at the seal"] += is_queued and self._visitor.programs > 0

    def is_flushed(self) -> bool:
        return not self._holder.client.backlog.entries

    def judge(self) -> None:
        if self._log:
            raise Violation(f"write-back: {self._log[0]}")
        self._holder.client.resign(self._holder.now())
        self._holder.settle()
        self._reader.run(self._look)


class Lock:
    """Two mounts claim the whole of one file.  Each keeps it until it is stirred again."""

    def __init__(self, world: ResizeWorld) -> None:
        self._world = world
        self._file = two_files()[2]
        self.mounts = [ResizeClient(world, index) for index in LOCKERS]
        self._owner: ResizeClient | None = None

    def stir(self) -> None:
        mount = self._world.chance.choice(self.mounts)
        if not mount.programs:
            mount.run(partial(self._unlock if mount is self._owner else self._try, mount))

    async def _publish(self, mount: ResizeClient, held: tuple[object, ...]) -> nfsstat3:
        index = mount.address.index
        name = index.to_bytes(CLIENT_BYTES).ljust(NAME_BYTES, b"n")
        argument = pack((name, bool(held), False, False, 0, True, b"", held, (), ()))
        call = Call(PUBLISH, ((self._file, ATTRIBUTES_TYPE),), argument, CRED, self._file, lease=badge_of(index))
        return nfsstat3(unpack(split_report(await Core().update(call))[0])[0])

    async def _try(self, mount: ResizeClient) -> None:
        if await self._publish(mount, (_WHOLE_FILE,)) is nfsstat3.NFS3_OK:
            if self._owner is not None:
                raise Violation(f"exclusion: {mount.address} gets the lock of {self._owner.address}")
            self._owner = mount

    async def _unlock(self, mount: ResizeClient) -> None:
        self._owner = None
        if await self._publish(mount, ()) is not nfsstat3.NFS3_OK:
            raise Violation(f"claims: that of {mount.address} is gone")

    def note_seal(self) -> None:
        self._world.seen["claims at the seal"] += self._owner is not None

    def judge(self) -> None:
        """The owner still has its claim, or the lock is free."""
        if self._owner is None:
            self.mounts[0].run(self._last_try)
        else:
            self._owner.run(partial(self._unlock, self._owner))

    async def _last_try(self) -> None:
        await self._try(self.mounts[0])
        if self._owner is None:
            raise Violation("claims: one that was given up is back")
