"""Measure PostMark on a qunfs mount, a FUSE passthrough or an ordinary directory (paper, Table 4)."""

import contextlib
import os
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from qunfs.base.own_code import arguments_of
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.clocks import REAL_TIME, Clocks
from qunfs.bench.harness.cpu_usage import cpu_s, rss_bytes
from qunfs.bench.harness.latencies import summary
from qunfs.bench.harness.mounting import NOT_COUNTED, NoServers, traffic
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import WITHOUT_SERVERS, Figures, per, record
from qunfs.bench.harness.runs import (
    FaultScope,
    MeasurementInterval,
    OnProgress,
    ResourceSample,
    Servers,
    repeated,
    sample_resources,
)
from qunfs.bench.system import System, storage_of
from qunfs.bench.workloads.postmark import postmark, postmark_trace, transaction_latency
from qunfs.bench.workloads.postmark.postmark import Phase, Progress, Result
from qunfs.host.processes import children_of
from qunfs.protocol.model.errors import LocalError

NOT_SEEN: Final = ("p50", "p90", "p99", "p99.9", "deviation", "max")
"""Latency statistics that PostMark's own output does not provide."""

Watch = Callable[[Progress], object]


class _TransactionPhaseMeter:
    """A progress callback that samples server and machine statistics at the start and end of the transaction phase."""

    def __init__(self, servers: Servers, clients: Sequence[int], watch: Watch, strike: FaultScope) -> None:
        self._servers = servers
        self._clients = clients
        self._watch = watch
        self._strike = strike
        self.transactions = contextlib.ExitStack()
        """Holds the ``strike`` context, which injects any fault, from the first sample until the second."""
        self._samples: list[ResourceSample] = []
        self._cpu_s: list[float] = []

    def __call__(self, progress: Progress) -> None:
        # One sample is due when the transactions begin, and another when they end.  A short run may skip a phase here.
        wanted = {Phase.START: 0, Phase.CREATION: 0, Phase.TRANSACTIONS: 1}.get(progress.phase, 2)
        while len(self._samples) < wanted:
            self._sample()
        self._watch(progress)

    def _sample(self) -> None:
        self.transactions.close()
        statuses = self._servers.ask()
        self._samples.append(sample_resources(self._servers.pids(), statuses, [*self._clients, *_postmark_pids()]))
        self._cpu_s.append(sum(map(cpu_s, self._clients)))
        if len(self._samples) == 1:
            self.transactions.enter_context(self._strike())

    def figures(self, result: Result, latencies_ns: Sequence[int], mounts: int) -> Figures:
        """Return the measurements of the transaction phase."""
        while len(self._samples) < 2:
            self._sample()
        before, after = self._samples
        client_s = self._cpu_s[1] - self._cpu_s[0]
        memory = max(map(rss_bytes, self._clients), default=0) / 1e6
        done = result.transactions
        seconds = result.transactions_s
        counters = traffic(before, after, self._servers.q)
        window = MeasurementInterval(self._servers.n, self._servers.q, before)
        # The zeros only supply the number of operations.  The latencies are replaced below.
        figures = window.figures(after, [0] * done, seconds, client_s, memory, counters)
        latency = {
            **(summary(latencies_ns) if latencies_ns else dict.fromkeys(NOT_SEEN)),
            "mean": per(seconds * 1e6 * mounts, done),
        }
        return {**figures, "latency_us": latency, **NOT_COUNTED}


def _postmark_pids() -> list[int]:
    """Return the pids of this process's children that run PostMark."""
    return [
        pid for pid in children_of(os.getpid()) if any(Path(word).name == "postmark" for word in arguments_of(pid)[:1])
    ]


def _run_in_each(run: Callable[..., Result], directories: Sequence[Path], scratch: Path, watch: Watch) -> list[Result]:
    """Run PostMark in all directories at once, and return the results.  ``watch`` follows the first."""
    is_over = threading.Event()

    def stop_if_over(_: Progress) -> None:
        if is_over.is_set():
            raise LocalError("PostMark on the first mount has failed")

    with ThreadPoolExecutor(len(directories)) as threads:
        try:
            others = []
            for rank, directory in enumerate(directories[1:], 1):
                own = scratch / f"rank-{rank}"
                own.mkdir(exist_ok=True)
                others.append(threads.submit(run, directory, own, on_progress=stop_if_over))
            return [run(directories[0], scratch, on_progress=watch), *(future.result() for future in others)]
        finally:
            is_over.set()


def together(results: Sequence[Result]) -> Result:
    """Merge runs that began at once.  The merged transaction phase lasts from the earliest start to the latest end."""
    began_s = min(result.creation_s for result in results)
    ended_s = max(result.creation_s + result.transactions_s for result in results)
    transactions = sum(result.transactions for result in results)
    return replace(results[0], transactions=transactions, creation_s=began_s, transactions_s=ended_s - began_s)


def measure(
    config: Figures,
    directory: Path,
    scratch: Path,
    size: tuple[int, int],
    repeat: int,
    attempts: int,
    watch: Watch,
    on_progress: OnProgress,
    servers: Servers | None = None,
    clients: Callable[[], Sequence[int]] = tuple,
    judge: Callable[[Figures], Figures] = dict,
    strike: FaultScope = contextlib.nullcontext,
    settings: Sequence[str] = (),
    clocks: Clocks = REAL_TIME,
    beside: Sequence[Path] = (),
) -> Figures:
    """Run PostMark in a directory, and at once in those ``beside`` it on other mounts, and return the record.

    ``config`` holds the record's configuration fields.  ``clients`` returns the pids of the processes that serve the
    directory.  ``judge`` may amend a run's results before they are checked for interference from other programs.
    With a user's ``settings``, the counts and latencies are unknown.  Raises LocalError for errors or wrong counts.

    ``size`` is the numbers of files and transactions.  ``watch`` receives PostMark's progress, and ``strike`` wraps the
    transaction phase to inject a fault.
    """
    files, transactions = size
    expected = None if settings else postmark_trace.counts(files, transactions)
    run = partial(postmark.run, files=files, transactions=transactions, settings=settings, clocks=clocks)
    directories = [directory, *beside]

    def once(_number: int) -> Figures:
        os.sync()  # Flush earlier writes, so that their disk I/O does not fall into this run.
        meter = _TransactionPhaseMeter(servers or NoServers(), clients(), watch, strike)
        timing: contextlib.AbstractContextManager[Sequence[int]] = contextlib.nullcontext([])
        if "fault" in config:
            timing = transaction_latency.changes_of(directory)
        with contextlib.ExitStack() as checks:
            for top in directories:
                checks.enter_context(checked_run(top, stores_all=True))
            with meter.transactions, timing as times:
                results = _run_in_each(run, directories, scratch, meter)
            for result in results:
                check(result, expected or result.counts)
        result = together(results)
        latencies_ns = transaction_latency.latencies_ns(times, files, transactions) if expected else []
        return judge({**meter.figures(result, latencies_ns, len(results)), **as_fields(result)})

    runs = repeated(once, repeat, attempts, on_progress)
    load = dict.fromkeys(("clients", "processes"), len(directories))
    measured = record({**config, "workload": "postmark", "operation": "transaction", **load}, runs)
    return {**measured, "files": files, "transactions": transactions} | (
        {"config": "; ".join(settings)} if settings else {}
    )


def on_mount(system: System, servers: Servers, variant: str = "fuse", **run_options: Any) -> Figures:
    """Measure PostMark on the system's existing mount, and return the record, labeled with ``variant``."""
    config = configuration(system, "postmark", variant=variant, clients=1, processes=1)
    return measure(config, system.mountpoint, system.scratch, servers=servers, clients=system.mount_pids, **run_options)


def on_directory(
    directory: Path, scratch: Path, variant: str, clients: Sequence[int] = (), **run_options: Any
) -> Figures:
    """Measure PostMark in a directory that is not backed by replicas, and return the record."""
    config = {"workload": "postmark", "operation": "transaction", "variant": variant, **WITHOUT_SERVERS}
    config |= storage_of(directory)
    run_in = directory / "run"
    run_in.mkdir()
    try:
        result = measure(config, run_in, scratch, clients=lambda: clients, **run_options)
    finally:
        with contextlib.suppress(OSError):
            run_in.rmdir()
    return {**result, "projected_ops_per_s": None, "directory": str(directory)}


def check(result: Result, expected: postmark.Counts) -> None:
    """Raise LocalError if PostMark reported errors or its counts differ from ``expected``."""
    complaints = result.complaints(expected)
    if complaints:
        raise LocalError("; ".join(complaints))


def as_fields(result: Result) -> Figures:
    """Convert a result to the fields of a JSON record, with times in seconds."""
    return {
        "transactions_per_s": round(result.transactions_per_s, 1),
        **asdict(result.counts),
        "creation_s": round(result.creation_s, 3),
        "transactions_s": round(result.transactions_s, 3),
        "deletion_s": round(result.deletion_s, 3),
    }
