"""Find out whether the replicas' disks still agree, after more than t of them were not stopped properly.

Such disks may each be from another moment: after a power cut under ``async`` durability, or if they are copies of
running servers.  A history keeps only the newest versions, so an object may then have none that enough servers hold,
and every operation on it waits for ever.  No replica can see that alone, and the probe uses only two objects.

The comparison reads the list of all objects, which is too much for every check.  So a replica reports a random
``recovery`` number for its last start after such a stop, and this machine remembers the numbers of disks that agreed.

docs/internals/lost-data.md, "Disks that disagree", explains why liars and concurrent updates cause no false alarm.
"""

import os
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from itertools import batched

from qunfs.admin.health.replicas import ClusterStatus, what_is_missing
from qunfs.admin.health.status_queries import cluster_status, with_client
from qunfs.base.paths import make_folder, read_small
from qunfs.client.driver.client import QuClient
from qunfs.cluster import keys
from qunfs.maintenance.scan.histories import TOGETHER, histories_of
from qunfs.maintenance.scan.object_lists import GapSearch
from qunfs.maintenance.upkeep.schedule import upkeep_client_here
from qunfs.protocol.client.loss_check import is_forgotten
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of


def disks_disagree(status: ClusterStatus, on_progress: Callable[[str], None] = lambda _: None) -> bool:
    """Return whether the disks are found to disagree.  That takes a quorum, and a client that may act for root."""
    cluster = status.cluster
    path = cluster.run_directory / "disks-agreed"
    numbers = _recovery_numbers(status, status.replicas)
    agreed = []
    with suppress(OSError):
        agreed = read_small(path).split()
    recovered = mask_of([server for server in numbers if numbers[server] not in (b"0", *agreed)])
    # Disks that agreed may still disagree with one whose server was not yet back.
    is_due = cluster.quorums.exceeds_faulty(recovered) or (recovered and 0 < len(agreed) < len(_ready(status)))
    if cluster.t and is_due and (client := upkeep_client_here(cluster)):
        with suppress(LocalError, OSError):  # The next call tries again.
            status = cluster_status(cluster, client)  # This waits for replicas that have only just started.
            if not what_is_missing(status):
                if with_client(cluster, client, partial(_is_any_forgotten, on_progress)):
                    return True
                numbers = _recovery_numbers(status, _ready(status))
                make_folder(path.parent)
                keys.replace(path, b" ".join(numbers.values()), 0o644, writer=os.urandom(4).hex())
    return False


def _ready(status: ClusterStatus) -> list[int]:
    return status.those(lambda one: one.is_ready)


def _recovery_numbers(status: ClusterStatus, servers: Iterable[int]) -> dict[int, bytes]:
    return {server: b"%d" % status.replicas[server].count("recovery") for server in servers}


async def _is_any_forgotten(on_progress: Callable[[str], None], core: QuClient) -> bool:
    """Return whether too many replicas have forgotten an established version of any object."""
    quorums = core.cluster.quorums
    suspects: list[int] = []
    lists = GapSearch(core, quorums, lambda text: on_progress(f"comparing the servers' disks: {text}"))
    await lists.take(suspects.extend)
    for batch in batched(suspects, TOGETHER, strict=False):
        ask = partial(histories_of, core, quorums, lists.answering, batch)
        if any(map(partial(is_forgotten, quorums), await ask(), await ask(), strict=True)):
            return True
    return False
