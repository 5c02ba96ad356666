"""The metrics of the upkeep process, which runs maintenance tasks such as gc and scrub."""

import time
from collections.abc import Callable, Iterator, Mapping

from prometheus_client import Metric

from qunfs.admin.metrics import address, endpoint
from qunfs.cluster import Cluster
from qunfs.maintenance.upkeep.schedule import JobRecord


def serve(cluster: Cluster, where: str, jobs: Callable[[], Mapping[str, tuple[JobRecord, float, bool]]]) -> None:
    """Serve the upkeep metrics at the address ``where``.

    ``jobs`` returns, for each task, its status record, its period in seconds, and whether this machine fails to run it.
    """
    make = endpoint.MetricFactory("qunfs_upkeep", cluster.identity)

    def collect() -> Iterator[Metric]:
        failing = {}
        late = {}
        ended = {}
        took = {}
        for job, (record, every_s, is_stuck) in jobs().items():
            failing[job] = is_stuck or record.failures > 0
            late[job] = time.time() > record.late(every_s)
            ended[job] = record.since if record.has_run else 0
            took[job] = record.took_s
        yield make.by("task", "failing", "1 if the last run failed or left something undone.", failing)
        yield make.by("task", "late", "1 if no run has succeeded for three periods.", late)
        yield make.by("task", "last_success_seconds", "Time of the last successful run on any machine, or 0.", ended)
        yield make.by("task", "duration_seconds", "How long the last run took.", took)

    endpoint.serve(*address.parse(where), collect)
