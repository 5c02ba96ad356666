"""Run a replica until it stops, and start it again within the same process after the errors that allow that.

Each run opens the store anew and has a new ``Service``, so no half-finished change outlives an error:

    error            cause                                    before the next run
    ---------------  ---------------------------------------  ----------------------------------------
    HandlerFailed    a message has hit a bug                  its sender is blocked for a while
    Outdated         the data is an old copy, or replaced     the data is set aside, to be rebuilt
    RowDamaged       a row or a page is damaged               the whole database is checked and repaired

Any other storage error ends the process.
"""

import logging
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from qunfs.base import garbage_collection
from qunfs.base.formatting import quoted
from qunfs.base.system_errors import explained
from qunfs.cluster import Cluster
from qunfs.host import disks
from qunfs.net.stop_signals import StopSignals
from qunfs.net.tls import Peer
from qunfs.objects.genesis import genesis_rows
from qunfs.protocol.model.errors import DataLost, StorageError
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.state_machine import Replica
from qunfs.server.checksums import RowDamaged
from qunfs.server.lmdb_rows import Durability
from qunfs.server.service import HandlerFailed, ReplicaFactory, Service
from qunfs.server.store import open_store, set_aside

log = logging.getLogger("qunfs.server")

BLOCKED_S: Final = 60.0
"""Time for which a peer is blocked after its message crashed the replica, or it could keep all servers restarting."""


@contextmanager
def advising_rebuild(cluster: Cluster, server: int) -> Iterator[None]:
    """Add the command that rebuilds a server from its peers to a DataLost that ends the block."""
    try:
        yield
    except RowDamaged:
        raise
    except DataLost as lost:
        command = f"qunfs rebuild {quoted(cluster.directory)} --server {server} --from-nothing"
        raise type(lost)(f"{lost}; to rebuild, run: {command}") from lost


class _RestartState:
    """The state that survives when a replica restarts within the same process."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        """The latest configuration that was applied.  The initial one may contain keys that have since been revoked."""
        self.shunned: dict[Peer, float] = {}
        """Map from each peer whose message has hit a bug to the monotonic time until which it is blocked."""
        self.reads = 0
        """Reload count.  It must not reset, because the process that requests a reload waits for it to increase."""
        self.stopping = StopSignals()
        """The signals received, also between two runs."""
        self.verifies = False
        """True if the store must be verified when it is next opened."""
        self.on_service: Callable[[Service], None] | None = None
        self.on_reload: Callable[[Cluster], None] | None = None


def run(
    cluster: Cluster,
    server: int,
    *,
    durability: Durability = "sync",
    accept_loss: bool = False,
    replica_factory: ReplicaFactory = Replica,
    on_reload: Callable[[Cluster], None] | None = None,
    on_service: Callable[[Service], None] | None = None,
) -> int:
    """Run a replica until it stops.  Return the exit code: 0 after SIGTERM or SIGINT, 1 after a storage error.

    ``replica_factory`` takes the same arguments as :class:`Replica`.  ``on_reload`` is called with each new
    cluster.toml that is applied.  ``on_service`` is called with the service before it runs, and again whenever the
    replica restarts within this process.

    Raises QunfsError if the replica cannot start.
    """
    disks.track_mount(cluster.data_directory(server), accept_loss)
    state = _RestartState(cluster)
    state.on_reload = on_reload
    state.on_service = on_service
    while True:
        try:
            with advising_rebuild(cluster, server):
                return _run_once(state, server, durability, accept_loss, replica_factory)
        except HandlerFailed as error:
            bug = error.__cause__ or error.__context__  # mypyc drops the "from" clause of a raise.
            log.error("%s: server %d starts again and blocks the sender; this is a bug", error, server, exc_info=bug)
            state.shunned[error.peer] = time.monotonic() + BLOCKED_S
        except Outdated as why:
            kept = set_aside(cluster.data_directory(server))
            log.error("%s; server %d fetches it from the others, and the old data is kept in %s", why, server, kept)
        except RowDamaged:
            log.error("server %d has met a damaged row or page, so it checks its database and starts again", server)
            state.verifies = True


def _run_once(
    state: _RestartState,
    server: int,
    durability: Durability,
    accept_loss: bool,
    replica_factory: ReplicaFactory,
) -> int:
    """Open the store, serve until the replica stops or must restart, and close the store."""
    cluster = state.cluster
    genesis = cluster.genesis
    rows = genesis_rows(genesis.uid, genesis.gid, genesis.mode, genesis.time_ns)
    disks.require_present(cluster, cluster.data_directory(server))
    store = open_store(
        cluster.data_directory(server),
        rows,
        durability,
        accept_loss,
        verify=state.verifies,
        can_repair=cluster.t > 0,
    )
    state.verifies = False
    clean = True  # False while the store may hold a half-handled message, which a clean close would make durable.
    service = None
    closing = ExitStack()
    try:
        service = Service(cluster, server, store, durability, replica_factory, state.shunned, state.reads)
        closing.callback(service.registers.close)
        closing.callback(service.compaction.close)
        if accept_loss:
            service.catch_up.accept_loss(time.monotonic())
        service.config.on_reload = state.on_reload
        service.stopping = state.stopping
        if state.on_service is not None:
            state.on_service(service)
        service.begin()
        service.listen()
        garbage_collection.collect_rarely()
        clean = False
        service.run()
        clean = True
    except Outdated, HandlerFailed, RowDamaged:
        clean = clean and store.disk.table.failure is None
        if service is not None:
            state.cluster = service.cluster
            state.reads = service.config.reads
            service.close()
        raise
    except DataLost:
        raise
    except StorageError as error:
        log.error("server %d stops: %s", server, explained(error) or error)
        return 1
    finally:
        closing.close()
        store.close(clean=clean)
    return 0
