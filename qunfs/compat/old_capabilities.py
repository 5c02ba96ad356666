"""The ``Capabilities`` class of earlier releases, which identified requests by handler name.  Unused in qunfs."""

import stat
from collections.abc import Sequence
from typing import Any, Final

import pyfuse3

from qunfs.fuse_client.callers import SUPERUSER, needed_to_open
from qunfs.host.thread_status import Capability, held_by
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.permissions import READ, SEARCH, WRITE
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials

_MODE_NEEDED: Final = {
    "_lookup": SEARCH,
    "readdir": READ,
    "_getxattr": READ,
    "listxattr": READ,
    "_setxattr": WRITE,
    "removexattr": WRITE,
    "create": WRITE | SEARCH,
    "mknod": WRITE | SEARCH,
    "mkdir": WRITE | SEARCH,
    "symlink": WRITE | SEARCH,
}
"""Map from a handler's name to the permission bits that it requires on its first argument."""

_Need = tuple[fattr3, Capability]
"""An object's attributes, and the capabilities of which the caller must have at least one over that object."""


class Capabilities:
    """A check of whether the caller's Linux capabilities allow a request that the replicas have denied."""

    def __init__(self, service: MetadataService) -> None:
        self._service = service

    async def allow(
        self, request: str, arguments: Sequence[Any], status: nfsstat3, thread: int, caller: Credentials
    ) -> bool:
        """Return whether a request needs capabilities, and the calling thread has them."""
        held = held_by(thread) if caller.uid else None
        if held is None:
            return False
        try:
            needs = await self._needs(request, arguments, status, caller)
        except OperationRefused:  # This client may not query as user 0.
            return False
        return bool(needs) and all(held.over(*need) for need in needs)

    async def _needs(
        self, request: str, arguments: Sequence[Any], status: nfsstat3, caller: Credentials
    ) -> list[_Need]:
        """Return the capabilities that a request needs.  Fetch the attributes, since the kernel's may be stale."""
        if request in _MODE_NEEDED:
            return await self._by_mode(arguments[0], _MODE_NEEDED[request], caller)
        if request == "setattr":
            attributes = await self._attributes(arguments[0])
            return [] if attributes is None else [(attributes, _to_set(arguments[2], status))]
        if request == "open":
            return await self._by_mode(arguments[0], needed_to_open(arguments[1]), caller)
        if request == "link":
            return await self._by_mode(arguments[1], WRITE | SEARCH, caller)
        needs = []
        if request in ("unlink", "rmdir", "rename"):
            needs += await self._to_unbind(arguments[0], arguments[1], caller)
        if request == "rename":
            needs += await self._to_unbind(arguments[2], arguments[3], caller)
        return needs

    async def _attributes(self, obj: int) -> fattr3 | None:
        return (await self._service.getattr(SUPERUSER, obj)).obj_attributes

    async def _by_mode(self, obj: int, wanted: int, caller: Credentials) -> list[_Need]:
        attributes = await self._attributes(obj)
        if attributes is None:
            return []
        if attributes.granted_to(caller, wanted) & wanted == wanted:
            return []
        reads = Capability(0) if wanted & WRITE else Capability.DAC_READ_SEARCH
        return [(attributes, Capability.DAC_OVERRIDE | reads)]

    async def _to_unbind(self, directory: int, name: bytes, caller: Credentials) -> list[_Need]:
        """Return the capabilities that the caller needs to remove or replace a directory entry."""
        needs = await self._by_mode(directory, WRITE | SEARCH, caller)
        found = await self._service.lookup(SUPERUSER, directory, name)
        around, there = found.dir_attributes, found.obj_attributes
        if around is None or there is None or not around.mode & stat.S_ISVTX:
            return needs
        return needs if caller.uid in (around.uid, there.uid) else [*needs, (there, Capability.FOWNER)]


def _to_set(fields: pyfuse3.SetattrFields, status: nfsstat3) -> Capability:
    """Return the capability that a denied SETATTR needs.  A mode that comes with an owner only clears set-id bits."""
    if fields.update_uid or fields.update_gid:
        return Capability.CHOWN
    return Capability.FOWNER if status is nfsstat3.NFS3ERR_PERM else Capability.DAC_OVERRIDE
