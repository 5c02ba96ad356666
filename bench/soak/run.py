"""Run one soak test: create the files, keep changing them while sampling, and verify them at the end.

An aborted run still yields a record of the samples taken so far.
"""

import time
from array import array
from typing import Final, NamedTuple

from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.harness.cpu_usage import cpu_s, rss_bytes
from qunfs.bench.harness.mounting import NOT_COUNTED, traffic
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import Figures, record
from qunfs.bench.harness.runs import MeasurementInterval, OnProgress, ResourceSample, Servers, sample_resources
from qunfs.bench.soak.baseline import EVERY, PassthroughBaseline, passthrough_baseline
from qunfs.bench.soak.churn import ChurnWorkload
from qunfs.bench.soak.drift import PARTS, drift
from qunfs.bench.soak.sampling import MOUNT, Sampler
from qunfs.bench.system import System, processes_of, remount
from qunfs.cluster.times import TIME_KEYS, Times
from qunfs.protocol.model.errors import LocalError

_SAMPLES_PER_PART_MAX: Final = 20
"""Maximum number of samples in each sixth of the run.  :mod:`drift` compares these parts."""
_GRACE_MIN_S: Final = 10
"""Minimum grace period of block garbage collection.

A new block must survive until the file update that references it, even on a busy machine.
"""


def shortened_timers(seconds: float) -> Times:
    """Return maintenance timers scaled down so that a run reaches a steady state within its first sixth.

    An hour's run gets timers of one or two minutes, and shorter runs get proportionally shorter ones.
    """
    unit = min(60, max(1, round(seconds / 60)))
    # The first two are ``rest_after_s`` (until old versions are pruned) and ``bury_after_s`` (until a removed object
    # becomes a tombstone).
    return Times(unit, 2 * unit, gc_every_s=unit, gc_grace_s=max(unit, _GRACE_MIN_S), scrub_every_s=2 * unit)


class _Totals(NamedTuple):
    """The state of a run at its latest sample.  It is replaced as a whole, so an interruption leaves it consistent."""

    samples: list[Figures]
    operations: int
    resources: ResourceSample
    mount_cpu_s: float
    mount_mb: float


class Soak:
    """A soak test.  The system must already be mounted with ``options``."""

    def __init__(
        self, system: System, servers: Servers, options: str, files: int, step: OnProgress, on_progress: OnProgress
    ) -> None:
        self._system = system
        self._servers = servers
        self._options = options
        self._files = files
        self._step = step
        self._on_progress = on_progress
        self._churn = ChurnWorkload(system.mountpoint)
        self._latest: _Totals | None = None
        self._latencies_ns = array("Q")
        self._checked = False

    def run(self, seconds: float, rate: int | None = None) -> None:
        """Run the test for ``seconds``, with at most ``rate`` transactions per second.

        Raises LocalError if a file operation fails or a file is missing or has wrong contents.
        """
        try:
            self._step(f"making {self._files:,} files")
            with checked_run(self._system.mountpoint):
                for count in range(self._files):
                    self._churn.grow()
                    self._on_progress(f"{count + 1:,} of {self._files:,} files made")
                with passthrough_baseline(self._system.scratch) as baseline:
                    self._soak(seconds, rate, baseline)
            self._step("reading the live files through a new mount")
            remount(self._system, self._options)
            self._churn.check()
            self._checked = True
        except OSError as error:
            raise LocalError(f"{error.filename or self._system.mountpoint}: {error.strerror}") from error

    def _read_statistics(self, baseline: PassthroughBaseline) -> ResourceSample:
        pids = self._servers.pids()
        return sample_resources(
            pids, self._servers.ask(), list({*processes_of(self._system.directory)} - {*pids, baseline.pid})
        )

    def _soak(self, seconds: float, rate: int | None, baseline: PassthroughBaseline) -> None:
        """Run transactions for ``seconds``, and take samples at even intervals.

        Each interval has at least one transaction.  Now and then the baseline runs one too, to show how the machine's
        own speed drifts.
        """
        self._step(f"churning for {seconds / 60:g} min")
        per_part = min(_SAMPLES_PER_PART_MAX, max(1, int(seconds) // PARTS))
        sampler = Sampler(self._system, self._servers, baseline)
        latencies = self._latencies_ns
        self._first = self._read_statistics(baseline)
        mount = sampler.mount_pid
        began = time.monotonic()
        began_cpu_s = cpu_s(mount)
        samples: list[Figures] = []
        for number in range(1, PARTS * per_part + 1):
            done = len(latencies)
            until = began + seconds * number / (PARTS * per_part)
            while len(latencies) == done or time.monotonic() < until:
                if rate is not None:
                    time.sleep(max(0.0, began + len(latencies) / rate - time.monotonic()))
                if (len(latencies) - done) % EVERY == 0:
                    baseline.transaction()
                start = time.perf_counter_ns()
                self._churn.transaction()
                latencies.append(time.perf_counter_ns() - start)
            samples = [*samples, sampler.sample(time.monotonic() - began, latencies[done:])]
            last = self._read_statistics(baseline)
            self._latest = _Totals(samples, len(latencies), last, cpu_s(mount) - began_cpu_s, rss_bytes(mount) / 1e6)
            ends_part = number % per_part == 0
            show = self._step if ends_part else self._on_progress
            show(_progress_line(samples[-1], seconds))

    def record(self) -> Figures | None:
        """Return the result record up to the latest sample, or None if no sample has been taken."""
        if self._latest is None:
            return None
        samples, done, last, mount_s, mount_mb = self._latest
        cluster = self._system.cluster
        q = self._servers.q
        window = MeasurementInterval(cluster.n, q, self._first)
        counters = traffic(self._first, last, q)
        run = window.figures(last, self._latencies_ns[:done], None, mount_s, mount_mb, counters) | NOT_COUNTED
        contents = "replicated" if cluster.replicates_contents else "local"
        variant = ", ".join(filter(None, (f"{contents} contents", self._options)))
        config = configuration(self._system, "soak", operation="transaction", variant=variant, clients=1, processes=1)
        times = {key: cluster.times.text_of(key) for key in TIME_KEYS}
        more = {"files": self._files, "times": times, "checked": self._checked}
        return record(config, [run], **more, drift=drift(samples), samples=samples)


def _progress_line(sample: Figures, seconds: float) -> str:
    each = sample["processes"]
    disk_mb = sum(process["disk_mb"] or 0 for process in each.values())
    return (
        f"{sample['at_s'] / 60:.1f} of {seconds / 60:g} min: {sample['ops_per_s']:.0f} ops/s, "
        f"mount {each[MOUNT]['memory_mb']:.0f} MB, disks {disk_mb:.0f} MB"
    )
