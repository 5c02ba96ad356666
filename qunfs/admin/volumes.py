"""Create the volumes to which clients are confined, and find their paths.

A volume is a directory tree outside which the replicas refuse a confined client all access.  cluster.toml names it by
the id of its top directory, so its path has to be looked up.
"""

import os
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from qunfs.admin.session import run_as
from qunfs.client.driver.client import QuClient, no_quorum, open_client
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Client, Cluster
from qunfs.cluster.credentials import credentials_of
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep.schedule import upkeep_client_here
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, ftype3, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.codes import NAME_MAX
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.model.errors import LocalError, QunfsError
from qunfs.protocol.model.operation import Credentials

_WAIT_S: Final = 15.0
_PATHS_WAIT_S: Final = 3.0
_REASONS: Final = {
    nfsstat3.NFS3ERR_NOTEMPTY: "is not empty; give a new directory, and move the files into it afterwards",
    nfsstat3.NFS3ERR_NOSPC: "cannot be created, because the replicas' disks are full; free space there",
}


def make_volume(cluster: Cluster, path: str, client: Client, print_message: Callable[[str], None]) -> int:
    """Return the id of the volume at a path, after creating it if necessary.  Raises LocalError.

    New directories get the same owner as the root directory, because that user may have no way to act as user 0 on a
    mount.  The exception is the volume's top directory: if ``client`` may not act for that user, it goes to a user for
    whom ``client`` may act.
    """
    names = [name for name in path.split("/") if name not in ("", ".")]
    if not path.startswith("/") or ".." in names:
        raise LocalError("--volume: give a path from the root of the file system without '..', such as /teams/ann")
    if not names:
        raise LocalError("--volume: the root cannot be a volume; give a directory below it, or omit --volume")
    if any(len(os.fsencode(name)) > NAME_MAX for name in names):
        raise LocalError(f"--volume: a name has {NAME_MAX} bytes at most; choose a shorter one")
    if (admin := upkeep_client_here(cluster)) is None:
        raise LocalError(
            "--volume needs the keys of an unconfined client that may write as root; run it where they are"
        )

    async def make(_core: QuClient, service: MetadataService) -> int:
        obj = service.root
        walked = ""
        got = await service.getattr(SUPERUSER, obj)
        if (root := got.obj_attributes) is None:
            raise _error(path, got.status)
        owner = credentials_of(client, root.uid, root.gid)
        for depth, name in enumerate(names, 1):
            walked = f"{walked}/{name}"
            is_top = depth == len(names)
            found = await _ensure_directory(service, obj, walked, owner if is_top else Credentials(root.uid, root.gid))
            if found.extension.volume and not is_top:
                raise LocalError(f"--volume: {walked} is a volume, and volumes do not nest; give it, or a path outside")
            obj = found.fileid
        status = (await service.make_volume(SUPERUSER, obj)).status
        if status is not nfsstat3.NFS3_OK:
            raise _error(walked, status)
        print_message(f"volume {obj} is {walked}, with owner {found.uid}:{found.gid} and mode {found.mode:o}")
        if credentials_of(client).uid and client.rights == "rw":
            print_message(f"to let other users write there, run chown or chmod on it in a mount of {admin}")
        return obj

    volume = run_as(cluster, admin, _WAIT_S, print_message, make, View.PRESENT)
    if volume is None:
        raise LocalError("interrupted; no client was added or changed")
    return volume


def volume_paths(cluster: Cluster) -> dict[int, str | None]:
    """Return the paths of the clients' volumes, with None for removed ones.  Omit those that cannot be found soon."""
    volumes = {one.volume for one in cluster.clients if one.volume}
    paths = dict[int, str | None]()

    async def find(admin: str) -> None:
        with move_on_if_stalled(_PATHS_WAIT_S):
            async with open_client(cluster, admin, REGISTRY, follows=False) as core:
                service = MetadataService(core, cluster.n, secrets.randbits)
                names = dict[int, str]()
                if no_quorum(cluster.quorums, core.why_unreached()) is None:
                    for volume in volumes:
                        paths[volume] = await _path_of(service, volume, names)

    admin = upkeep_client_here(cluster) if volumes else None
    if admin:
        with suppress(QunfsError, OSError, KeyError):  # KeyError: a directory was moved meanwhile.
            trio.run(find, admin)
    return paths


async def _path_of(service: MetadataService, obj: int, names: dict[int, str]) -> str | None:
    """Return a directory's path, or None if it was removed.  ``names`` caches the entries of listed directories."""
    path = ""
    while obj != service.root:
        parent = await service.lookup(SUPERUSER, obj, b"..")
        if parent.status:
            return None
        if obj not in names:
            names |= {one.fileid: os.fsdecode(one.name) async for one in service.entries(SUPERUSER, parent.object)}
        path = f"/{names[obj]}{path}"
        obj = parent.object
    return path


async def _ensure_directory(service: MetadataService, parent: int, path: str, owner: Credentials) -> fattr3:
    """Return the attributes of the last directory of a path, after creating it in ``parent`` if it is missing."""
    name = os.fsencode(os.path.basename(path))
    made = await service.mkdir(SUPERUSER, parent, name, sattr3(mode=0o755, uid=owner.uid, gid=owner.gid))
    found = await service.lookup(SUPERUSER, parent, name)
    if found.obj_attributes is None:
        raise _error(path, made.status or found.status)
    if found.obj_attributes.type is ftype3.NF3LNK:
        raise LocalError(f"--volume: {path} is a symbolic link; give the path that it leads to")
    if found.obj_attributes.type is not ftype3.NF3DIR:
        raise LocalError(f"--volume: {path} is not a directory; choose another path")
    return found.obj_attributes


def _error(path: str, status: nfsstat3) -> LocalError:
    return LocalError(f"--volume: {path} " + _REASONS.get(status, f"cannot be set up ({status.name}); try again"))
