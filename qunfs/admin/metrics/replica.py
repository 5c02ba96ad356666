"""The metrics of a replica and its block server."""

import time
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from prometheus_client import Metric

from qunfs.admin.metrics import address, endpoint
from qunfs.cluster import Cluster
from qunfs.host.metrics_channel import MetricsChannel, answer
from qunfs.maintenance.scan.replica_status import UPDATES, ReplicaStatus

if TYPE_CHECKING:
    from qunfs.server.service import Service

_REPLICA: Final[endpoint.Table] = {
    "queries_total": ("queries", "Queries answered."),
    "outdated_requests_total": ("fails", "Requests rejected because a later one had been accepted."),
    "object_syncs_total": ("syncs", "Versions fetched from other replicas."),
    "read_leases": ("read_leases", "Read leases that clients hold."),
    "read_lease_recalls_total": ("lease_recalls", "Read leases recalled, or freed because their reader has left."),
    "updates_delayed_by_leases_total": (
        "updates_delayed_by_leases",
        "Times an update or repair waited for read leases.",
    ),
    "fsyncs_total": ("fsyncs", "Flushes to disk."),
    "network_bytes_total": ("wire_bytes", "Bytes sent and received."),
    "strangers_refused_total": ("strangers_refused", "Connections refused for lack of a key of the cluster."),
    "connections": ("connections", "Open connections."),
    "damaged_objects": ("damaged_objects", "Objects whose stored data is damaged."),
    "repairs_since_empty": (
        "repairs_since_empty",
        "Repairs of damaged data since the replica was last empty.  Above 0, its disk may be failing.",
    ),
    "files_deleted": ("files_deleted", "1 if its database or log was deleted while it runs."),
    "live_objects": ("live_objects", "Files, directories and other objects that exist."),
    "dead_objects": ("dead_objects", "Removed objects that are not yet tombstones."),
    "tombstones": ("tombstones", "Removed objects of which only the id is kept."),
    "resting_objects": ("resting_objects", "Idle objects that are stored compactly, without old versions."),
    "used_bytes": ("bytes_used", "Size of the database pages that are in use."),
    "disk_bytes": ("bytes_on_disk", "Disk space of the replica's data, including unused pages."),
    "rewrites_total": ("rewrites", "Rewrites of the database, which release unused disk space."),
    "sweep_passes_total": ("sweep_passes", "Sweep passes, which prune the old versions of idle objects."),
    "longest_stall_seconds": ("stall_s_max", "Longest pause for a checkpoint or a sweep step since startup."),
    "unnoted": (
        "unnoted",
        "1 while the replica serves although too few others have acknowledged how recent its data is.",
    ),
    "config_version": ("file_version", "The version of cluster.toml in use."),
    "protocol": ("protocol", "The protocol of its cluster.toml."),
    "newest_protocol": ("newest_protocol", "The latest protocol that its release speaks."),
}
_BLOCKS: Final[endpoint.Table] = {
    "stored": ("blocks", "Blocks on the disk."),
    "stored_bytes": ("bytes", "Disk space of the blocks."),
    "free_bytes": ("free", "Free space for blocks, excluding the reserve."),
    "losses": ("losses", "Damaged copies and lost files that wait for a scrub."),
    "capacity_bytes": ("total", "Size of the disk, excluding the reserve."),
}


class ReplicaMetrics:
    """The metrics endpoint of a replica and its block server, which starts when it is created.

    The block server must reply to statistics requests on the channel ``blocks``.
    """

    def __init__(self, cluster: Cluster, server: int, where: str) -> None:
        self._channel = MetricsChannel()
        self.blocks = MetricsChannel()
        self._server = server
        self._service: Service | None = None
        self._of_replica = endpoint.MetricFactory("qunfs_replica", cluster.identity, server=str(server))
        self._of_blocks = endpoint.MetricFactory("qunfs_blocks", cluster.identity, server=str(server))
        endpoint.serve(*address.parse(where, server), self._collect)

    def follow(self, service: Service) -> None:
        """Take the replica's statistics from ``service`` from now on."""
        self._service = service
        service.add_reader(self._channel.far_end.fileno(), partial(answer, self._channel.far_end, service.status))

    def _collect(self) -> Iterator[Metric]:
        """Yield the metrics for one scrape.  This runs in an HTTP thread, so it gets the figures over a channel."""
        figures = self._channel.ask()
        make = self._of_replica
        if figures is None or self._service is None:
            raise endpoint.MetricsUnavailable
        cluster = self._service.cluster
        status = ReplicaStatus(figures)
        yield from make.of(_REPLICA, figures)
        yield make.one("updates_total", "Updates run.", sum(figures.get(kind, 0) for kind in UPDATES))
        repairs = {kind: figures.get(kind, 0) for kind in ("barrier", "copy", "adopted")}
        yield make.by("kind", "repairs_total", "Repairs accepted.", repairs)
        names = {client.index: client.name for client in cluster.clients}
        abandoned_records = {
            names[client]: objects for client, objects, _ in status.abandoned_records if client in names
        }
        yield make.by(
            "client", "littered_ids", "Unused object ids on which a client has abandoned a record.", abandoned_records
        )
        yield make.one("ready", "1 unless the replica is starting or rebuilding.", status.is_ready)
        reached = {peer: peer not in status.unreached for peer in range(cluster.n) if peer != self._server}
        yield make.by("peer", "reaches", "1 if it is connected to the other replica.", reached)
        yield make.one("disk_full", "1 while the replica has no disk space for new objects.", status.is_full)
        yield make.one("disk_nearly_full", "1 while its disk has little space left.", status.is_nearly_full)
        yield make.one("lacks_data", "1 while it waits for its disk, or to be rebuilt.", status.lacks_data is not None)
        yield make.one("lacks_registers", "1 while it lacks registers.", status.lacks_registers is not None)
        types = {f"{name}:{version:x}": 1 for name, version in status.types.items() if version}
        yield make.by("type", "has_type", "1 for each type of yours that it serves, with its file hash.", types)
        least = {name: status.programs_min[client] for client, name in names.items()}
        yield make.by("client", "programs_min", "Connections of a client that are surely not for registers.", least)
        most = {name: status.programs_max[client] for client, name in names.items()}
        yield make.by("client", "programs_max", "Connections of a client that may not be for registers.", most)
        yield make.one("in_drill", "1 while it is faulty on purpose, in a drill.", bool(status.drill))
        yield make.one("clock_seconds", "The time by the replica's clock.", time.time_ns() / 1e9)
        yield make.one("cluster_size", "Replicas in the cluster: n.", cluster.n)
        yield make.one("faults_tolerated", "Replicas that may fail, whichever they are: t.", cluster.t)
        if cluster.replicates_contents:
            yield from self._collect_blocks()

    def _collect_blocks(self) -> Iterator[Metric]:
        figures = self.blocks.ask()
        make = self._of_blocks
        yield make.one("up", "1 if the block server answers.", figures is not None)
        if figures is not None:
            yield from make.of(_BLOCKS, figures)
            yield make.by("kind", "requests_total", "Requests served.", figures["requests"])
