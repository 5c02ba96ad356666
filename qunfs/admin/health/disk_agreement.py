"""Find out whether the replicas' disks still agree, after more than t of them were not stopped properly.

Such disks may each be from another moment: after a power cut under ``async`` durability, or if they are copies of
running servers.  A history keeps only the newest versions, so an object may then have none that enough servers hold,
and every operation on it waits for ever.  No replica can see that alone, and the probe uses only two objects.

The comparison reads the list of all objects, which is too much for every check.  So a replica reports a random
``recovery`` number for its last start after such a stop, and this machine remembers the numbers of disks that agreed.

docs/internals/lost-data.md, "Disks that disagree", explains why liars and concurrent updates cause no false alarm.
"""

import os
from contextlib import suppress
from functools import partial
from itertools import batched

from qunfs.admin.health.replicas import ClusterStatus, what_is_missing
from qunfs.base.paths import make_folder, read_small
from qunfs.cluster import keys
from qunfs.maintenance.upkeep.schedule import upkeep_client_here
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of
lazy from qunfs.admin.health.status_queries import cluster_status, with_client
lazy from qunfs.client.driver.client import QuClient
lazy from qunfs.maintenance.scan.histories import TOGETHER, histories_of, is_forgotten
lazy from qunfs.maintenance.scan.object_lists import ObjectListComparison


def disks_disagree(status: ClusterStatus) -> bool:
    """Return whether the disks are found to disagree.  That takes a quorum, and a client that may act for root."""
    cluster = status.cluster
    path = cluster.run_directory / "disks-agreed"
    numbers = {server: b"%d" % one.count("recovery") for server, one in status.replicas.items()}
    agreed = [b"0"]
    with suppress(OSError):
        agreed += read_small(path).split()
    recovered = mask_of([server for server in numbers if numbers[server] not in agreed])
    if cluster.t and cluster.quorums.exceeds_faulty(recovered) and (client := upkeep_client_here(cluster)):
        with suppress(LocalError, OSError):  # The next call tries again.
            if not what_is_missing(cluster_status(cluster, client)):
                if with_client(cluster, client, _is_any_forgotten):
                    return True
                make_folder(path.parent)
                keys.replace(path, b" ".join(numbers.values()), 0o644, writer=os.urandom(4).hex())
    return False


async def _is_any_forgotten(core: QuClient) -> bool:
    """Return whether too many replicas have forgotten an established version of any object."""
    quorums = core.cluster.quorums
    unsettled: list[int] = []
    lists = ObjectListComparison(core, quorums, lambda _: None, unsettled.append, everything=True)
    await lists.take(lambda _: None)
    for batch in batched(unsettled, TOGETHER, strict=False):
        ask = partial(histories_of, core, quorums, lists.answering, batch)
        if any(map(partial(is_forgotten, quorums), await ask(), await ask(), strict=True)):
            return True
    return False
