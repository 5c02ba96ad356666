"""A site is a running cluster whose snapshots the tests take, attack and read."""

import os
import secrets
import shutil
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

import trio

from qunfs import cluster
from qunfs.admin.contents import open_catalog
from qunfs.client.blocks.draft import ContentsVersion, FileDraft
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.cluster import config_updates
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.catalog import choose
from qunfs.maintenance.snapshots.tree_diff import SubtreeCopy
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import ftype3, sattr3
from qunfs.objects.acl import as_xattrs
from qunfs.objects.ids import ROOT
from qunfs.server.blocks.supervisor import block_pid
from tests.support.clusters import temporary_replicas
from tests.support.programs import eventually
from tests.support.upkeep_cluster import UpkeepCluster, User

NEVER = 1 << 62
LARGE = bytes(range(256)) * 2500


async def picture(core, store: EncryptedStore, n: int) -> dict:
    """Return all that a user sees of a tree, by path.  Files with several names show which those are."""
    found = {}
    paths = {}
    with SubtreeCopy(core, n, lambda _: None) as tree:
        await tree.read(ROOT)
        waiting = [("", ROOT)]
        while waiting:
            path, obj = waiting.pop()
            waiting += [(f"{path}/{os.fsdecode(name)}", child) for name, child in tree.entries(obj)]
            a, what, xattrs = tree.item(obj)
            if a.type == ftype3.NF3REG:
                (draft := FileDraft(store)).begin_at(ContentsVersion(what, a.size))
                what = await draft.read(0, a.size)
            xattrs += tuple(as_xattrs(a.mode, a.acl, a.default_acl).items())
            paths.setdefault(obj, set()).add(path)
            found[path] = (what, a.type, a.mode, a.uid, a.gid, a.rdev, path and a.mtime, xattrs, paths[obj])
    return found


async def plant(user: User) -> None:
    """Make a tree with something of each kind."""
    service = user.service
    mine = sattr3(mode=0o2750, uid=5, gid=6)
    top = (await service.mkdir(SUPERUSER, ROOT, b"d", mine)).obj
    below = (await service.mkdir(SUPERUSER, top, b"\xff\n", sattr3(mode=0o500))).obj
    for where, name, data in ((top, b"large", LARGE), (below, b"small", os.urandom(99)), (top, b"empty", b"")):
        await user.write(name, data)
        await service.rename(SUPERUSER, ROOT, name, where, name)
    large = (await service.lookup(SUPERUSER, top, b"large")).object
    await service.setattr(SUPERUSER, large, sattr3(mode=0o6755, uid=7, gid=8, mtime=12345))
    await service.link(SUPERUSER, large, below, b"link")
    await service.link(SUPERUSER, (await service.lookup(SUPERUSER, top, b"empty")).object, top, b"empty too")
    await service.symlink(SUPERUSER, top, b"soft", sattr3(uid=5), b"large")
    await service.mknod(SUPERUSER, top, b"device", ftype3.NF3CHR, sattr3(mode=0o606), (1, 3))
    for obj in (top, large):
        await service.setxattr(SUPERUSER, obj, b"user.note", b"kept")


async def remove_all(user: User, where: int = ROOT) -> None:
    for entry in (await user.service.readdir(SUPERUSER, where, 0, bytes(8), 1 << 16)).entries:
        if entry.name not in (b".", b".."):
            if entry.type is ftype3.NF3DIR:
                await remove_all(user, entry.fileid)
            remove = user.service.rmdir if entry.type is ftype3.NF3DIR else user.service.remove
            await remove(SUPERUSER, where, entry.name)


async def destroy(user: User) -> int:
    """Send each verb with each kind of time for all blocks, and return how many copies went."""
    blocks = user.blocks
    gone = 0
    for server in range(blocks.cluster.n):
        try:
            names = [listed.name for listed in await blocks.listing(server)]
            for at in (0, 1, time.time_ns()):
                for row in await blocks.catalog(server):
                    await blocks.enter(server, row.head, at, (await blocks.condition(server)).dropped)
                await blocks.pin(server, names, at)
            await blocks.pin(server, [], 0)
            await blocks.condemn(server, names, time.time_ns())
            for at in (1, time.time_ns(), NEVER):
                gone += sum(await blocks.delete(server, names, at))
        except OSError:
            continue
    return gone


class SnapshotCluster(UpkeepCluster):
    def take(self, *more: object, code: int = 0) -> str:
        return self.json("snapshot take", *more, code=code)["id"]

    def listed(self) -> list[str]:
        return [one["id"] for one in self.json("snapshot list")["snapshots"]]

    def live(self) -> dict:
        return self.do(lambda user: picture(user.survey.core, user.encrypted_store, self.cluster.n))

    def then(self, name: str) -> dict:
        """Return the picture of a snapshot, for which no replica is asked."""

        async def read() -> dict:
            async with open_catalog(self.cluster, "client-1", 60) as catalog:
                frozen = catalog.open(choose(await catalog.snapshots(), name))
                assert (await MetadataService(frozen, 1, secrets.randbits).getattr(SUPERUSER, ROOT)).obj_attributes
                return await picture(frozen, EncryptedStore(frozen._servers, frozen._seal), self.cluster.n)

        return trio.run(read)

    def planted(self) -> dict:
        self.do(plant)
        return self.live()

    def wreck(self) -> int:
        self.do(remove_all)
        return self.do(destroy)

    def reread(self) -> None:
        self.cluster = cluster.load(self.cluster.directory)

    def clear(self) -> None:
        self.cluster = config_updates.drop_snapshots(self.cluster.directory, 0)
        self.wreck()

    def lose_disk(self, server: int) -> None:
        pid = block_pid(self.cluster, server)
        folder = self.cluster.blocks_directory(server)
        os.kill(pid, signal.SIGSTOP)
        shutil.rmtree(folder)
        os.kill(pid, signal.SIGKILL)
        eventually(lambda: block_pid(self.cluster, server) not in (None, pid))


@contextmanager
def running(b: int = 1, **more: object) -> Iterator[SnapshotCluster]:
    with temporary_replicas(b, "async", contents="replicated", **more) as system:
        yield SnapshotCluster(system.cluster)
