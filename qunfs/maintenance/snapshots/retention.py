"""Extend a snapshot's expiry date, or prepare to drop the oldest snapshots.

``prolong`` pins a snapshot's blocks until the new date, and then adds it to the catalogs again.  An intruder can extend
just the catalog rows.  So a snapshot is reliable beyond its promised date only if a scrub or ``prolong`` has pinned it
in time.

Servers cannot tell which snapshots share a pin.  So ``drop --before`` reads their clocks, sends RETAIN for every block
of the remaining snapshots, and only then writes the order (see :mod:`pinning`).  No client can undo a RETAIN.  A
snapshot that is taken in between is protected by its catalog row.  A server that missed that row counts among the t
faulty ones until a scrub.
"""

from collections.abc import Container

from qunfs.maintenance.snapshots.catalog import Catalog, Snapshot
from qunfs.maintenance.snapshots.pinning import SnapshotPinner
from qunfs.maintenance.snapshots.scrubbing import pin_snapshots
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.server_group import BlockServerGroup
from qunfs.net.blocks.names import HOLE
from qunfs.protocol.model.errors import LocalError


async def prolong(survey: ReferenceScan, snapshot: Snapshot, keep_s: float) -> tuple[Snapshot, bool]:
    """Keep a snapshot for at least ``keep_s`` seconds from now.

    Return the updated snapshot and whether it is damaged.  Raises LocalError.
    """
    holders = survey.holders
    name = snapshot.listing.name
    pinner = await _begin(holders, keep_s)
    keep_max_s = holders.blocks.cluster.times.keep_max_s
    now_ns = pinner.clock.now()
    until_ns = max(snapshot.until_ns, now_ns + int(keep_s * 1e9))
    longer = snapshot._replace(listing=snapshot.listing._replace(until_ns=until_ns))
    done = await pin_snapshots(survey, pinner, [longer])
    (head,) = await holders.read([name])
    if head.sealed is None or name not in [one.name for one in await Catalog(holders, survey.seal).listings()]:
        raise LocalError(f"snapshot {snapshot} has expired or was dropped meanwhile")
    granted_ns = min(until_ns, now_ns + int(keep_max_s * 1e9))  # keep_max may have been lowered.
    for server in await pinner.enter(name, bytes(head.sealed), granted_ns, range(holders.quorums.n), is_copy=True):
        holders.exclude(server, "its catalog is full, or it has dropped snapshots meanwhile")
    holders.require_enough()
    return longer, bool(done.damaged_snapshots)


async def prepare_drop(survey: ReferenceScan, going: Container[bytes]) -> tuple[int, ...]:
    """Exempt the blocks of all other snapshots from the coming drop of those whose header blocks are in ``going``.

    This sends RETAIN.  Return the cutoff time for the drop order by each server's own clock, or 0 for an excluded
    server.  Raises LocalError.
    """
    holders = survey.holders
    catalog = Catalog(survey.holders, survey.seal)
    pinner = await _begin(holders, retain=True)
    await pinner.pin([HOLE], 0)  # Send one RETAIN even if no snapshot stays, or the servers would keep all pins.
    found = await catalog.snapshots()
    done = await pin_snapshots(survey, pinner, [one for one in found if one.listing.name not in going])
    if holders.left_out and (done.damaged_snapshots or catalog.headless):
        raise LocalError(f"a snapshot lacks blocks that absent servers may have ({holders.reasons()}); start them")
    # A server that was excluded for a while and has returned has missed a RETAIN, so it is excluded again.
    for server, why in list(holders.left_out.items()):
        holders.exclude(server, why)
    holders.require_enough()
    known = {one.listing.name for one in found}
    window_ns = holders.blocks.cluster.limits.client_time_window_ns

    def began_ns(server: int) -> int:
        """Return a server's cutoff time, moved back before any recent snapshot that may still be in progress."""
        now_ns = pinner.conditions[server].now_ns
        rows = catalog.rows[server]
        return min([now_ns, *(row.at_ns for row in rows if row.head not in known and row.at_ns > now_ns - window_ns)])

    return tuple(0 if server in holders.left_out else began_ns(server) for server in range(holders.quorums.n))


async def _begin(holders: BlockServerGroup, keep_s: float = 0.0, retain: bool = False) -> SnapshotPinner:
    # Extend the surplus pins too: a drop of recent snapshots would end the younger pins that have replaced them.
    pinner = SnapshotPinner(holders, retain, everywhere=True)
    await pinner.begin_checked(keep_s)
    return pinner
