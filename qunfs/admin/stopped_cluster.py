"""Judge from this machine's files whether a stopped cluster could rebuild a server, before it is replaced.

This is the rule of :mod:`qunfs.admin.health.stop_safety`: fewer than t other servers may be faulty.  No replica can be
asked, so their databases are read instead.  A server whose data is on another machine counts as faulty.
"""

import signal
from concurrent.futures.process import ProcessPoolExecutor
from enum import Enum
from multiprocessing import get_context
from typing import Final, NamedTuple

from qunfs.admin.health import proofs
from qunfs.admin.health.replicas import has_data
from qunfs.admin.health.view import ClusterView
from qunfs.admin.salvage import StoreOrigin, dated, origin_of
from qunfs.base import lookups
from qunfs.base.formatting import named, quoted
from qunfs.cluster import Cluster
from qunfs.host.processes import log_directory
from qunfs.maintenance.dump.version_choice import Disk
from qunfs.net.addresses import is_loopback
from qunfs.objects.genesis import genesis_rows
from qunfs.protocol.model.errors import DataLost, LocalError
from qunfs.protocol.replica import startup_state
from qunfs.server import store as stores
from qunfs.upgrade.database import open_unconverted
from qunfs.upgrade.objects import recovered_store

_READ_S_MAX: Final = 120
_VERIFIED_BYTES_MAX: Final = 256 << 20
"""Disk space up to which all rows of a database are verified.  In a larger one, only known damage counts."""


class _Fault(Enum):
    """Why a server may be of no use for a rebuild, in the order in which such servers are rebuilt."""

    UNREADABLE = "cannot use its data"
    EMPTY = "may have no data"
    PARTIAL = "has outdated or incomplete data"
    LIES = "was proven to lie"
    DAMAGED = "has damaged data"
    ELSEWHERE = "cannot be checked from here"


class _Store(NamedTuple):
    """The state of a stopped server's store, as far as a replacement depends on it."""

    origin: StoreOrigin
    is_damaged: bool
    empty_in: int
    """The incarnation in which the server last started without data.  Proofs against earlier ones no longer hold."""


def require_rebuildable(view: ClusterView, server: int) -> None:
    """Raise LocalError unless the files show that the other servers could rebuild a server."""
    cluster = view.cluster
    used = [one for one in range(cluster.n) if cluster.is_here(one) and has_data(cluster, one)]
    is_new = not used and not any(lookups.glob(log_directory(cluster), "mount-*.log"))
    if is_new and all(is_loopback(one.host) and cluster.has_keys(one.index) for one in cluster.servers):
        return  # The cluster has never run.
    faults = _faults(view, used, is_new)
    order = list(_Fault)
    first = min(faults, key=lambda one: (order.index(faults[one]), one), default=None)
    # If several servers need a rebuild, each would wait for the others.  So the worst one may go first.
    excused = (_Fault.LIES, _Fault.DAMAGED) if server == first else ()
    others = {one: fault for one, fault in sorted(faults.items()) if one != server and fault not in excused}
    where = quoted(cluster.directory)
    if len(others) >= cluster.t:
        why = "; ".join(
            f"{named('server', [one for one in others if others[one] is fault])} {fault.value}"
            for fault in dict.fromkeys(others.values())
        )
        raise LocalError(
            f"no server answers, and a new server {server} might not be rebuilt: {why}. Start the servers with "
            f"qunfs up {where}, and see: qunfs status {where}. If more disks are lost than t, bring the data back; "
            "--force does it anyway"
        )
    if cluster.replicates_contents:
        raise LocalError(f"no server answers, so the others may lack blocks; give --force, or first: qunfs up {where}")


def _faults(view: ClusterView, used: list[int], is_new: bool) -> dict[int, _Fault]:
    """Return each server's worst fault.

    ``used`` lists this machine's servers that have a database.  ``is_new`` is true if nothing here shows that the
    cluster has ever run.
    """
    cluster = view.cluster
    stores_read = dict[int, _Store]()
    faults = dict.fromkeys(view.unreadable, _Fault.UNREADABLE)
    for server in used:
        try:
            # Read in a child process: the database may be so damaged that reading it crashes.
            with ProcessPoolExecutor(1, get_context("fork")) as child:
                if store := child.submit(_read, cluster, server).result():
                    stores_read[server] = store
        except Exception:  # Damaged data can cause any error.
            faults[server] = _Fault.UNREADABLE
    disks = dated(cluster.quorums, [(Disk(server, server), one.origin) for server, one in stores_read.items()])
    current = {disk.owner for disk in disks if disk.is_current}
    empty_in = [stores_read[server].empty_in if server in stores_read else 0 for server in range(cluster.n)]
    liars = {one["server"] for one in proofs.load(cluster, empty_in)}
    # If all folders are here and unused, qunfs init has left them, and the servers run elsewhere or have never run.
    expects_data = not is_new or not all(map(cluster.is_here, range(cluster.n)))
    for server, entry in enumerate(cluster.servers):
        is_here = cluster.is_here(server)
        store = stores_read.get(server)
        has_run = any(any(one.origin.known[server]) for one in stores_read.values())
        should_have_data = has_run or entry.replacement or (expects_data and server not in used)
        applies = {
            _Fault.EMPTY: server in view.missing_disks or (is_here and not store and should_have_data),
            _Fault.ELSEWHERE: not cluster.has_keys(server) or (not is_here and (not is_new or entry.replacement)),
            _Fault.PARTIAL: store and server not in current,
            _Fault.LIES: server in liars,
            _Fault.DAMAGED: store and store.is_damaged,
        }
        if fault := next((fault for fault, holds in applies.items() if holds), None):
            faults.setdefault(server, fault)
    return faults


def _read(cluster: Cluster, server: int) -> _Store | None:
    """Read a server's store, or return None if it is unused.  Raise an error if the server could not start on it."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.alarm(_READ_S_MAX)
    directory = cluster.data_directory(server)
    root = cluster.genesis
    file = (directory / "data.mdb").stat()
    if not file.st_size:
        return None
    stores.refuse_loss(directory, stores.current_boot())
    with open_unconverted(directory) as rows:
        is_damaged = file.st_blocks * 512 <= _VERIFIED_BYTES_MAX and not rows.skip_damage().is_sound
        store = recovered_store(rows, genesis_rows(root.uid, root.gid, root.mode, root.time_ns))
        if startup_state.is_unused(store) and not rows.lacks_rows:
            return None
        origin = origin_of(store, cluster.n)
        is_own = origin.owner in (None, server) and not lookups.exists(directory / stores.MOVING)
        is_replaced = cluster.servers[server].replacement not in (b"", store.note(stores.REPLACEMENT))
        if rows.log_damage or rows.lacks_rows or is_replaced or not is_own:
            raise DataLost(f"server {server} cannot use {directory}")
        empty_in, _ = startup_state.read_since_empty(store) or origin.start
        is_damaged |= bool(store.damaged_objects() or store.lost_ranges())
        return _Store(origin, origin.is_repairing or is_damaged, empty_in)
