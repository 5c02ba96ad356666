"""Parts of a mount that had names of their own.  Nothing in this project uses them."""

import functools
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

import pyfuse3

from qunfs.fuse_client.attribute_requests import AttributeReader, require_served
from qunfs.fuse_client.binding.attributes import unknown_entry, void_in_kernel
from qunfs.fuse_client.binding.handlers import P, T, fuse_error
from qunfs.fuse_client.callers import CredentialCache
from qunfs.fuse_client.dentries import JUST_NOW_S
from qunfs.fuse_client.directories import Directories, OpenDirectory
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import RENAME_EXCHANGE, RENAME3res, SETXATTRres
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files
from qunfs.vfs.namespace import KernelNames, Name, Namespace


def prompt_handler(body: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Do what :func:`handler` does for a body that never waits, with one coroutine less."""

    @functools.wraps(body)
    async def guarded(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return body(*args, **kwargs)
        except Exception as error:
            raise fuse_error(body.__name__, error) from None

    return guarded


class LastLookup:
    """An open went by the latest LOOKUP or GETATTR if that had come just before it."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now, self._last = now, (0, 0, 0.0)

    def record(self, inode: int, pid: int, asked: float) -> None:
        self._last = inode, pid, asked

    def was_just_now(self, inode: int, pid: int) -> bool:
        return self._last[:2] == (inode, pid) and self._now() - self._last[2] < JUST_NOW_S


class DirectoryReader:
    """It fills the kernel's buffer with entries, whose names the kernel does not keep."""

    def __init__(self, directories: Directories, attributes: AttributeReader, *_: object) -> None:
        self._directories, self._attributes = directories, attributes

    async def readdir(self, listing: OpenDirectory, start_id: int, token: pyfuse3.ReaddirToken) -> None:
        entries, asked = await self._directories.after(listing, start_id)
        for entry in entries:
            if (found := entry.name_attributes) is None:
                shown = unknown_entry(entry.fileid, entry.type)
            else:
                shown = self._attributes.entry(*self._attributes.newest(found, asked))
            if not pyfuse3.readdir_reply(token, entry.name, shown, entry.cookie):
                return


class _Voiding(KernelNames):
    def doubt(self, obj: int) -> None:
        void_in_kernel(obj)


async def _at_once(_who: Credentials, _obj: int, _replaces: bool) -> None:
    """Callers committed their files themselves."""


class CacheUpdates(Namespace):
    """Only the caches followed an update; its caller had sent it."""

    def __init__(self, files: Files, directories: Directories) -> None:
        super().__init__(files, _at_once, _Voiding(), directories.changed)

    def renamed(self, source: Name, target: Name, flags: int, result: RENAME3res, asked: float) -> None:
        super().renamed(source, target, bool(flags & RENAME_EXCHANGE), result, asked)


class ExtendedAttributes:
    """The four requests about extended attributes."""

    def __init__(self, service: MetadataService, files: Files, credentials: CredentialCache, caches: Namespace) -> None:
        self._service, self._files, self._credentials, self._caches = service, files, credentials, caches

    async def getxattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> bytes:
        result = await self._service.getxattr(self._credentials.of(ctx), inode, name)
        self._files.check(result.status, inode)
        return result.value

    async def listxattr(self, inode: int, ctx: pyfuse3.RequestContext) -> Sequence[bytes]:
        result = await self._service.listxattr(self._credentials.of(ctx), inode)
        self._files.check(result.status, inode)
        return result.names

    async def setxattr(self, inode: int, name: bytes, value: bytes, ctx: pyfuse3.RequestContext) -> None:
        require_served(name)
        with self._caches.changing(objects=(inode,)) as asked:
            self._learn(inode, await self._service.setxattr(self._credentials.of(ctx), inode, name, value), asked)

    async def removexattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        require_served(name)
        with self._caches.changing(objects=(inode,)) as asked:
            self._learn(inode, await self._service.removexattr(self._credentials.of(ctx), inode, name), asked)

    def _learn(self, inode: int, result: SETXATTRres, asked: float) -> None:
        self._files.check(result.status, inode)
        self._caches.attributes_changed(inode, result.obj_wcc, asked)
