"""The parent side of the MetadataService benchmarks: start client processes and build records (paper section 4.4)."""

from dataclasses import asdict
from typing import Final

from qunfs.bench.harness.clients import single_run
from qunfs.bench.harness.metered_service import Task
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import Figures, medians_of_parts, record
from qunfs.bench.harness.runs import OnProgress, repeated
from qunfs.bench.system import System
from qunfs.bench.workloads.postmark import postmark_trace
from qunfs.protocol.model.errors import LocalError

MODULE: Final = "qunfs.bench.workloads.metadata.service_client"


def nfs(system: System, count: int, repeat: int, attempts: int, on_progress: OnProgress) -> Figures:
    """Call every NFS procedure ``count`` times, and return a record with one entry in ``parts`` per procedure."""
    runs = runs_of(system, task_of(system, "nfs", count=count), repeat, attempts, on_progress)
    parts = medians_of_parts([run.pop("parts") for run in runs])
    config = configuration(system, "nfs", operation="all procedures", clients=1, processes=1)
    return record(config, runs, count=count, parts=parts)


def direct_postmark(
    system: System, files: int, transactions: int, repeat: int, attempts: int, on_progress: OnProgress
) -> Figures:
    """Replay PostMark against MetadataService, and return the record.  Raises LocalError if the counts are wrong."""
    task = task_of(system, "postmark", files=files, transactions=transactions)
    expected = asdict(postmark_trace.counts(files, transactions))
    runs = runs_of(system, task, repeat, attempts, on_progress)
    for run in runs:
        counted = {name: run[name] for name in expected}
        if counted != expected:
            raise LocalError(f"counts are {counted}; expected {expected}")
    config = configuration(system, "postmark", operation="transaction", variant="direct", clients=1, processes=1)
    more = {"files": files, "transactions": transactions}
    result = record(config, runs, **more)
    return {**result, "transactions_per_s": result["ops_per_s"]}


def task_of(system: System, work: str, **numbers: int) -> Task:
    """Return the parameters for a client process that runs the workload named ``work``."""
    return Task(str(system.cluster.directory), system.cluster.clients[-1].name, work, **numbers)


def runs_of(system: System, task: Task, repeat: int, attempts: int, on_progress: OnProgress) -> list[Figures]:
    """Run the task ``repeat`` times, each time in a new client process, and return the results."""

    def once(number: int) -> Figures:
        def on_step(text: str) -> None:
            on_progress(f"b={system.cluster.b}, run {number} of {repeat}: {text or 'starting'}")

        return dict(single_run(MODULE, asdict(task), system.scratch, on_step))

    return repeated(once, repeat, attempts, on_progress)
