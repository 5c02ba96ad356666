"""Single benchmark runs with an injected fault.

Each run starts new clients, so they do not remember which servers lied in earlier runs.
"""

from dataclasses import replace

from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.runs import FaultScope, Tell, Timing
from qunfs.bench.levels.faults import FaultInjector
from qunfs.bench.workloads.counters import counter
from qunfs.bench.workloads.postmark import mounted
from qunfs.bench.workloads.postmark.postmark import Progress


def counters(faults: FaultInjector, fault: str, load: counter.Load, timing: Timing, tell: Tell) -> Figures:
    """Run the counter benchmark once, injecting the fault after the warm-up, and return the result record.

    Raises LocalError if the counters have wrong values afterwards.
    """
    once = replace(timing, repeat=1, attempts=1)
    return faults.trial(
        fault, lambda strike: counter.measure(faults.system, faults.servers, load, once, tell, strike=strike)
    )


def postmark(faults: FaultInjector, fault: str, size: tuple[int, int], tell: Tell) -> Figures:
    """Run PostMark once on a default mount, injecting the fault in the transaction phase, and return the record.

    Raises LocalError.
    """
    system = faults.system
    made = configuration(system, "postmark", variant="fuse") | faults.described(fault)

    def watch(progress: Progress) -> None:
        tell(f"PostMark: {progress.phase}, {progress.seconds:.0f} s")

    def measure(strike: FaultScope) -> Figures:
        with mounted_with(system, "") as serving:
            return mounted.measure(
                made, system.mountpoint, system.scratch, size, 1, 1, watch, tell, faults.servers, lambda: serving,
                strike=strike,
            )  # fmt: skip

    return faults.trial(fault, measure)
