"""Single benchmark runs with an injected fault.

Each run starts new clients, so they do not remember which servers lied in earlier runs.
"""

from dataclasses import replace

from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.runs import OnProgress, Timing
from qunfs.bench.levels.faults import FaultInjector
from qunfs.bench.levels.faulty_mounts import under
from qunfs.bench.workloads.counters import counter
from qunfs.bench.workloads.postmark.comparison import run_once
from qunfs.bench.workloads.postmark.postmark import Progress


def counters(faults: FaultInjector, fault: str, load: counter.Load, timing: Timing, on_progress: OnProgress) -> Figures:
    """Run the counter benchmark once, injecting the fault after the warm-up, and return the result record.

    Raises LocalError if the counters have wrong values afterwards.
    """
    once = replace(timing, repeat=1, attempts=1)
    return faults.trial(
        fault, lambda strike: counter.measure(faults.system, faults.servers, load, once, on_progress, strike=strike)
    )


def postmark(faults: FaultInjector, fault: str, size: tuple[int, int], on_progress: OnProgress) -> Figures:
    """Run PostMark once on a default mount, injecting the fault in the transaction phase, and return the record.

    Raises LocalError.
    """
    (target,) = under(faults, [fault], {"fuse": ""}, with_waits=False)

    def watch(progress: Progress) -> None:
        on_progress(f"PostMark: {progress.phase}, {progress.seconds:.0f} s")

    return run_once(target, faults.system.scratch, size=size, watch=watch, on_progress=on_progress)
