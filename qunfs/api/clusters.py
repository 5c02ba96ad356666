"""Start and stop a cluster from a program, as ``qunfs up`` and ``qunfs down`` do."""

import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Literal

from qunfs.admin.server_start import has_lost_data, start
from qunfs.admin.servers import of_this_machine, start_upkeep, stop_here
from qunfs.api.arguments import as_cluster
from qunfs.api.own_types.installed import install
from qunfs.api.own_types.object_type import ObjectType
from qunfs.base.formatting import quoted
from qunfs.cluster import Cluster, fork_check, load
from qunfs.host import processes
from qunfs.net.version_negotiation import require_spoken
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import require_running

log = logging.getLogger(__name__)


def start_cluster(
    cluster: Cluster, *, types: Iterable[ObjectType] = (), durability: Literal["sync", "async"] = "sync"
) -> None:
    """Start this machine's replicas that are not running, and return when they listen.  They outlive the program.

    From now on they serve ``types``, in addition to the types installed earlier.  Those that run already load them, one
    at a time.  Raise LocalError on failure.
    """
    kinds = list(types)
    if durability not in ("sync", "async"):
        raise LocalError(f"durability {durability!r}: choose sync or async")
    if not all(isinstance(kind, ObjectType) for kind in kinds):
        raise TypeError("types takes instances of qunfs.ObjectType")
    loaded = fork_check.checked(load(as_cluster(cluster).directory))
    require_spoken(loaded.protocol, str(loaded.directory))
    here, running = of_this_machine(loaded)
    missing = [server for server in here if server not in running]
    install(loaded, here, kinds)
    for server in start(loaded, missing, ["--durability", durability], lambda _: None):
        log.warning("%s", has_lost_data(loaded.directory, server))
    if loaded.replicates_contents:
        require_running(loaded, missing)
    if (hindrance := start_upkeep(loaded)) is not None:
        log.warning("%s", hindrance)


def stop_cluster(cluster: Cluster) -> None:
    """Stop this machine's replicas, and return when they have exited.

    Raise LocalError on failure, and if a replica's files are gone, so that it would lose its data.
    """
    directory = as_cluster(cluster).directory

    def refuse(loss: str, safe_way: str) -> None:
        raise LocalError(f"{loss}; {safe_way}; to go ahead anyway: qunfs down {quoted(directory)} --yes")

    with suppress(LocalError):  # Reload, because a resize may have changed the servers.
        cluster = load(directory)
    stop_here(cluster, processes.without_records(directory), refuse)
