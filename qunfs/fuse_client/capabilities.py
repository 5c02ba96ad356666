"""What somebody who is not user 0 may do by a capability, and in whose name that reaches the replicas.

The kernel lets pass what a capability allows over an object whose owner and group exist in the caller's user namespace:
the root of a rootless container changes what its users own, and a backup program with CAP_DAC_READ_SEARCH reads all.
Replicas know users and groups only, and refuse it.  Then the mount asks once more, as user 0, if such a capability is
what the request needs.  Whether this client may is for the cluster's file to say (``uids`` and ``squash``).
"""

import os
import stat
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntFlag
from pathlib import Path
from typing import Any, Final

import pyfuse3

from qunfs.fuse_client.credentials import SUPERUSER
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.permissions import READ, SEARCH, WRITE, granted
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials

_PROC: Final = Path("/proc")


class Capability(IntFlag):
    """Those of capabilities(7) that are about the permissions of files, as /proc/PID/status shows them."""

    CHOWN = 1 << 0
    DAC_OVERRIDE = 1 << 1
    DAC_READ_SEARCH = 1 << 2
    FOWNER = 1 << 3


_ANY: Final = Capability.CHOWN | Capability.DAC_OVERRIDE | Capability.DAC_READ_SEARCH | Capability.FOWNER


@dataclass(frozen=True, slots=True)
class Held:
    """The capabilities of a thread, and the users and groups over whose objects it has them."""

    capabilities: int
    users: Sequence[range]
    groups: Sequence[range]

    def over(self, attributes: fattr3, one_of: Capability) -> bool:
        """Whether one of these capabilities is there, and holds over an object."""
        return (
            bool(self.capabilities & one_of)
            and any(attributes.uid in users for users in self.users)
            and any(attributes.gid in groups for groups in self.groups)
        )


def held_by(thread: int, proc: Path = _PROC) -> Held | None:
    """What a thread has; None if that is nothing, or cannot be seen."""
    folder = proc / str(thread)
    try:
        lines = (folder / "status").read_bytes().split(b"\n")
        effective = next((int(line[7:], 16) for line in lines if line.startswith(b"CapEff:")), 0) & _ANY
        if not effective:
            return None
        return Held(effective, _ids(folder / "uid_map"), _ids(folder / "gid_map"))
    except OSError:
        return None


def _ids(table: Path) -> list[range]:
    """The ids that a user namespace has, as this process calls them."""
    rows = [[int(field) for field in line.split()] for line in table.read_bytes().split(b"\n") if line]
    return [range(outside, outside + count) for _, outside, count in rows]


@dataclass(frozen=True, slots=True)
class AsSuperuser:
    """Who makes a request, in place of pyfuse3's context, when it is made again as user 0."""

    original: pyfuse3.RequestContext
    caller: Credentials
    """Whose what it makes is going to be, and who writes what it opens."""
    uid: int = 0

    @property
    def gid(self) -> int:
        """The caller's group, which what it makes gets."""
        return self.original.gid

    @property
    def pid(self) -> int:
        """The thread that waits."""
        return self.original.pid


def caller_of(context: pyfuse3.RequestContext | AsSuperuser, credentials: Credentials) -> Credentials:
    """Who is behind a request that has these credentials."""
    return context.caller if isinstance(context, AsSuperuser) else credentials


def owner_of_new(context: pyfuse3.RequestContext | AsSuperuser) -> int | None:
    """Whom to name as the owner of what a request makes; None if it goes without saying."""
    return context.caller.uid if isinstance(context, AsSuperuser) else None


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
"""What the mode of the object must grant that a handler's first argument names."""

_Need = tuple[fattr3, Capability]
"""An object, and capabilities of which one must hold over it."""


def owns_by_capability(context: pyfuse3.RequestContext | AsSuperuser, attributes: fattr3) -> bool:
    """Whether somebody may change the mode and times of an object as its owner does."""
    held = held_by(context.pid)
    return held is not None and held.over(attributes, Capability.FOWNER)


class Capabilities:
    """Finds out whether a request that was refused is one that a capability allows."""

    def __init__(self, service: MetadataService) -> None:
        self._service = service

    async def allow(
        self, request: str, arguments: Sequence[Any], status: nfsstat3, thread: int, caller: Credentials
    ) -> bool:
        """Whether a handler's request needs a capability of its caller's, and that is there."""
        held = held_by(thread) if caller.uid else None
        if held is None:
            return False
        try:
            needs = await self._needs(request, arguments, status, caller)
        except OperationRefused:  # this client may not look as user 0
            return False
        return bool(needs) and all(held.over(*need) for need in needs)

    async def _needs(
        self, request: str, arguments: Sequence[Any], status: nfsstat3, caller: Credentials
    ) -> list[_Need]:
        """The objects are asked for: what the kernel went by may be old."""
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
        if granted(attributes.mode, attributes.uid, attributes.gid, caller) & wanted == wanted:
            return []
        reads = Capability(0) if wanted & WRITE else Capability.DAC_READ_SEARCH
        return [(attributes, Capability.DAC_OVERRIDE | reads)]

    async def _to_unbind(self, directory: int, name: bytes, caller: Credentials) -> list[_Need]:
        """A name is to go, or to be another object's."""
        needs = await self._by_mode(directory, WRITE | SEARCH, caller)
        found = await self._service.lookup(SUPERUSER, directory, name)
        around, there = found.dir_attributes, found.obj_attributes
        if around is None or there is None or not around.mode & stat.S_ISVTX:
            return needs
        return needs if caller.uid in (around.uid, there.uid) else [*needs, (there, Capability.FOWNER)]


def needed_to_open(flags: int) -> int:
    """What a file's mode must grant."""
    wanted = {os.O_RDONLY: READ, os.O_WRONLY: WRITE}.get(flags & os.O_ACCMODE, READ | WRITE)
    return wanted | WRITE if flags & os.O_TRUNC else wanted


def _to_set(fields: pyfuse3.SetattrFields, status: nfsstat3) -> Capability:
    """What SETATTR needs.  A mode that comes with an owner is not the caller's: set-id bits go then."""
    if fields.update_uid or fields.update_gid:
        return Capability.CHOWN
    return Capability.FOWNER if status is nfsstat3.NFS3ERR_PERM else Capability.DAC_OVERRIDE
