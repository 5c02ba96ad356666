"""The metrics of a mount or an NFS server."""

import os
import time
from collections.abc import Iterator
from typing import Final

from prometheus_client import Histogram, Metric

from qunfs.admin.metrics import address, endpoint
from qunfs.client.driver.client import QuClient
from qunfs.host.mounts import FOLDER_FULL, MountRecord

_STALE_S: Final = 15.0
"""Age at which the process's latest statistics count as stale.  They are refreshed every second unless it hangs."""
_BUCKETS_S: Final = (0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 30.0)
_LOCAL_COUNTERS: Final = {"query": ("queries answered here", "read lease hits"), "update": ("updates gathered",)}
"""Map from kind of operation to the statistics that count those served without asking the replicas."""
_COUNTERS: Final[endpoint.Table] = {
    "round_trips_total": ("round_trips", "Rounds of requests to replicas."),
    "retries_total": ("retries", "Updates retried."),
    "repairs_total": ("repairs", "Repairs of objects."),
    "refused_updates_total": ("updates refused", "Updates acknowledged with -o writeback, then refused by replicas."),
    "overtakes_total": (
        "holders overtaken",
        "Times this client stopped waiting for another client's write-back queue.",
    ),
    "overtaken_total": ("leases overtaken", "Times another client stopped waiting for this write-back queue."),
    "read_lease_hits_total": ("read lease hits", "Queries answered from the cache under a read lease."),
    "read_lease_recalls_total": ("read lease recalls", "Read leases recalled, counted once for each replica."),
    "network_bytes_total": ("wire_bytes", "Bytes to and from replicas."),
    "block_network_bytes_total": ("block_wire_bytes", "Bytes to and from block servers."),
    "blocks_written_total": ("blocks_put", "Blocks stored."),
    "blocks_read_total": ("blocks_got", "Blocks fetched."),
}


class ClientMetrics:
    """The metrics endpoint of a mount or an NFS server.  It starts when created, and serves the latest status."""

    def __init__(self, core: QuClient, record: MountRecord, where: str) -> None:
        self._core = core
        mount = os.fsencode(record.mountpoint).decode(errors="backslashreplace")
        self._make = endpoint.MetricFactory("qunfs_client", core.cluster.identity, client=record.client, mount=mount)
        labels = self._make.labels
        about = "Latency of operations. Those served locally count as instant."
        self._seconds = Histogram(
            "qunfs_client_operation_seconds", about, [*labels, "kind"], registry=None, buckets=_BUCKETS_S
        )
        self._kinds = {kind: self._seconds.labels(**labels, kind=kind) for kind in _LOCAL_COUNTERS}
        self.note(record)
        if endpoint.serve(*address.parse(where), self._collect):
            core.on_waited = self._observe

    def note(self, record: MountRecord) -> None:
        """Use this status record for all later scrapes."""
        self._record = record
        self._recorded_at = time.monotonic()

    def _observe(self, kind: str, seconds: float) -> None:
        self._kinds[kind].observe(seconds)

    def _durations(self) -> Iterator[Metric]:
        """Yield the latency histogram.  Locally served operations count as instant, since timing them would be slow."""
        counts = self._record.statistics
        local = {kind: sum(counts.get(name, 0) for name in names) for kind, names in _LOCAL_COUNTERS.items()}
        for metric in self._seconds.collect():
            for index, sample in enumerate(metric.samples):
                if sample.name.endswith(("_bucket", "_count")):
                    metric.samples[index] = sample._replace(value=sample.value + local[sample.labels["kind"]])
            yield metric

    def _collect(self) -> Iterator[Metric]:
        if time.monotonic() - self._recorded_at > _STALE_S:
            raise endpoint.MetricsUnavailable
        record = self._record
        make = self._make
        servers = range(self._core.cluster.n)
        yield from make.of(_COUNTERS, record.statistics)
        yield from self._durations()
        yield make.one("waiting", "1 while an operation has waited for seconds.", record.waiting is not None)
        is_full = record.statistics.get(FOLDER_FULL, 0)
        yield make.one("folder_full", "1 if the contents folder is out of space or inodes.", is_full)
        yield make.one("config_version", "The version of cluster.toml in use.", record.file_version)
        reached = {server: server not in record.unreached for server in servers}
        yield make.by("server", "reaches", "1 if this client is connected to the replica.", reached)
        evidence = dict.fromkeys(servers, 0)
        # Just after a move to fewer servers, the list of suspects may name servers that no longer exist.
        for suspect in [one for one in record.suspects if one["server"] in servers]:
            evidence[suspect["server"]] = max(evidence[suspect["server"]], 2 if suspect["proof"] else 1)
        yield make.by("server", "evidence", "Evidence against the server: 0 none, 1 suspicion, 2 proof.", evidence)
        if record.nfs_clients is None:
            yield make.one("open_files", "Files that programs have open.", record.statistics.get("open files", 0))
        else:
            connections = sum(one["connections"] for one in record.nfs_clients)
            yield make.one("nfs_connections", "Connections of NFS clients.", connections)
