"""A client that rewrites files of the benchmark's tree without a mount, so that no cache hides its latency."""

import os
import secrets
import time
from collections.abc import Iterable
from typing import Final

from qunfs.bench.workloads.scale import dumping, tree_loader
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.driver.client import open_client
from qunfs.cluster import Cluster
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.net.blocks.names import name_of
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError

_CLIENT: Final = "client-3"
_BYTES: Final = 21


async def rewrite(cluster: Cluster, numbers: Iterable[int]) -> float:
    """Replace the contents of the files with these numbers, and return the seconds that the slowest one took."""
    seal = ContentsCipher(cluster.contents_key(_CLIENT))
    blocks = BlockClient(cluster, _CLIENT)
    longest_s = 0.0
    async with open_client(cluster, _CLIENT, REGISTRY) as core, blocks.running():
        service = MetadataService(core, cluster.n, secrets.randbits)
        for number in numbers:
            began = time.monotonic()
            block = seal.seal(os.urandom(_BYTES))
            obj = ROOT
            for pattern, place in zip(dumping.NAMES, divmod(number, tree_loader.ENTRIES), strict=True):
                obj = (await service.lookup(SUPERUSER, obj, pattern % place)).object
            await blocks.put({name_of(block): block})
            # The root hash of a file with one block is the depth 0, followed by the block's name.
            done = await service.commit(
                SUPERUSER, obj, sattr3(size=_BYTES), None, b"\0" + name_of(block), time.time_ns()
            )
            if done.status is not nfsstat3.NFS3_OK:
                raise LocalError(f"the writer got {done.status.name}; see the logs of the replicas")
            longest_s = max(longest_s, time.monotonic() - began)
    return longest_s
