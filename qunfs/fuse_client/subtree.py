"""``-o subdir``: a mount whose top is a directory below the root.  The kernel calls the top inode 1 all the same."""

import functools
import inspect
import os
from collections.abc import Awaitable, Callable
from typing import Any, Final

import pyfuse3

from qunfs.fuse_client.credentials import CredentialCache
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import ftype3, nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError

_REASONS: Final = {
    nfsstat3.NFS3ERR_NOENT: "does not exist; make it on a mount of the whole tree",
    nfsstat3.NFS3ERR_ACCES: "is in a directory that you may not search; mount as a user who may",
    nfsstat3.NFS3ERR_NAMETOOLONG: "has a name of more than 255 bytes; correct the path",
}


async def find_top(service: MetadataService, subdir: str) -> int:
    """The directory at a path from the root.  Raises LocalError."""
    obj, path, own = ROOT, "", CredentialCache().of_process(os.getpid(), os.getuid(), os.getgid())
    for name in (part for part in subdir.split("/") if part not in ("", ".")):
        found, path = await service.lookup(own, obj, os.fsencode(name)), f"{path}/{name}"
        if found.obj_attributes is None:
            reason = _REASONS.get(found.status, f"cannot be looked up ({found.status.name}); try again")
        elif found.obj_attributes.type is ftype3.NF3LNK:
            reason = "is a symbolic link; give the path that it leads to"
        elif found.obj_attributes.type is not ftype3.NF3DIR:
            reason = "is not a directory; give the path of one"
        else:
            obj = found.object
            continue
        raise LocalError(f"-o subdir={subdir}: {path} {reason}")
    return obj


def confine(operations: pyfuse3.Operations, top: int) -> None:
    """Put ``top`` for inode 1 in all requests.  The handlers of other mounts stay as they are, and pay nothing."""
    for name, handler in inspect.getmembers(operations, inspect.ismethod):
        if not name.startswith("_"):
            parameters = inspect.signature(handler).parameters
            inodes = [at for at, word in enumerate(parameters) if "inode" in word and word != "inode_list"]
            if inodes:
                setattr(operations, name, _translating(handler, inodes, top))
    lookup: Callable[..., Awaitable[pyfuse3.EntryAttributes]] = operations.lookup

    async def lookup_within(parent: int, name: bytes, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        """The kernel asks for dots only to open a file by its handle."""
        entry = await lookup(parent, b"." if parent == ROOT and name == b".." else name, ctx)
        if entry.st_ino == top:
            entry.st_ino = ROOT
        return entry

    operations.lookup = lookup_within  # type: ignore[method-assign, assignment]


def _translating(handler: Callable[..., Any], inodes: list[int], top: int) -> Callable[..., Any]:
    @functools.wraps(handler)
    def translated(*arguments: Any) -> Any:
        given = list(arguments)
        for at in inodes:
            if given[at] == ROOT:
                given[at] = top
        return handler(*given)

    return translated
