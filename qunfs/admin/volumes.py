"""Create the volumes to which clients are confined."""

import os
from collections.abc import Callable
from typing import Final

from qunfs.admin.session import run_as
from qunfs.cluster import Cluster
from qunfs.cluster.credentials import superuser_of
from qunfs.driver.client import QuClient
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.protocol_numbers import SHARING
from qunfs.scan.walk import SUPERUSER

_WAIT_S: Final = 30.0


def make_volume(cluster: Cluster, path: str, on_progress: Callable[[str], None]) -> int:
    """Return the id of the volume at a path, after creating it if necessary.  Raises LocalError."""

    async def make(_core: QuClient, service: MetadataService) -> int:
        obj = service.root
        for name in filter(None, os.fsencode(path).split(b"/")):
            await service.mkdir(SUPERUSER, obj, name, sattr3(mode=0o755))
            obj = (await service.find(SUPERUSER, obj, name)).object
        if (await service.make_volume(SUPERUSER, obj)).status is not nfsstat3.NFS3_OK:
            raise LocalError(f"--volume: {path} must be a new or empty directory outside all volumes")
        return obj

    if cluster.protocol < SHARING:
        raise LocalError(f"volumes need protocol {SHARING}; first finish the upgrade: qunfs upgrade DIR --finish")
    volume = run_as(cluster, superuser_of(cluster, None, True).name, _WAIT_S, on_progress, make, View.REPLICAS)
    if volume is None:
        raise LocalError("interrupted; no client was added")
    return volume
