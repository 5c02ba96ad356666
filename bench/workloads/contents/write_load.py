"""Measure metadata latency and the mount's memory use while a mount writes at full speed."""

import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from qunfs.bench.harness.cpu_usage import rss_bytes
from qunfs.bench.harness.latencies import summary
from qunfs.bench.harness.result_format import Figures, per, significant
from qunfs.bench.workloads.contents import files
from qunfs.bench.workloads.contents.round_context import RoundContext
from qunfs.host import mounts

_PAUSE_S: Final = 0.002
"""Pause between getattr calls.  Without it they would slow the writer, and most would hit its idle periods."""
_IDLE_S_PER_MIB: Final = 0.002
"""Idle measuring time per MiB of the file, so that the baseline lasts about as long as the write."""
_WARM_UP: Final = 50


def latency(context: RoundContext) -> list[Figures]:
    """Measure a second client's uncached getattr latency during a large write, compared with an idle cluster."""
    pieces = list(files.noise(context.plan.file_mib))
    write = partial(files.write, context.replicated.mountpoint / "load", pieces)
    stay_idle = partial(time.sleep, len(pieces) * _IDLE_S_PER_MIB)
    with context.other_mount("attr_timeout=0") as top, (top / "watched").open("wb") as file:
        for _ in range(_WARM_UP):
            os.fstat(file.fileno())
        sides = {
            "beside a writer": partial(_getattrs, context, file.fileno(), len(pieces), write),
            "idle": partial(_getattrs, context, file.fileno(), 0, stay_idle),
        }
        runs = context.in_turns("getattr", sides)
    busy, idle = runs.values()
    busy["ratio"] = per(busy["figure"], idle["figure"])
    return context.records("getattr", "us, p50", runs)


def _getattrs(context: RoundContext, fd: int, mib: int, meanwhile: Callable[[], None]) -> Figures:
    """Time fstat calls on ``fd`` for as long as ``meanwhile`` runs in another thread."""
    latencies_ns: list[int] = []

    def watch() -> None:
        with ThreadPoolExecutor(1) as pool:
            work = pool.submit(meanwhile)
            while not latencies_ns or not work.done():
                time.sleep(_PAUSE_S)
                began = time.perf_counter_ns()
                os.fstat(fd)
                latencies_ns.append(time.perf_counter_ns() - began)
            work.result()

    run = context.timed(mib, watch)
    percentiles = summary(latencies_ns)
    return {**run, "latency_us": percentiles, "figure": percentiles["p50"]}


def memory(context: RoundContext) -> list[Figures]:
    """Measure the mount's peak memory while writing a very large file, compared with its peak in the first tenth."""
    system = context.replicated
    mib = context.plan.stream_mib
    (mount,) = mounts.records(system.cluster)
    peaks = [0.0] * 10

    def watched() -> Iterator[bytes]:
        for done, piece in enumerate(files.noise(mib)):
            yield piece
            tenth = done * 10 // mib
            peaks[tenth] = max(peaks[tenth], significant(rss_bytes(mount.pid) / 1e6))
            if done % 64 == 0:
                context.progress(f"{done:,} of {mib:,} MiB written; the mount takes {peaks[tenth]:.0f} MB")

    context.step(f"writing {mib:,} MiB")
    run = context.timed(mib, partial(files.write, system.mountpoint / "stream", watched()))
    whole = {**run, "figure": max(peaks), "ratio": per(max(peaks), peaks[0]), "peaks_mb": peaks}
    first = {"figure": peaks[0], "disturbed": run["disturbed"]}
    return context.records("memory of the mount", "MB, peak", {"whole file": whole, "first tenth": first})
