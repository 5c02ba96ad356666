"""One run of a workload with a fault in it.  Each has new clients, which know nothing of earlier liars."""

from dataclasses import replace

from qunfs.bench.harness.document import Figures
from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.runs import Strike, Tell, Timing
from qunfs.bench.levels.faults import Faults
from qunfs.bench.workloads.counters import counter
from qunfs.bench.workloads.postmark import mounted
from qunfs.bench.workloads.postmark.postmark import Progress


def counters(faults: Faults, fault: str, load: counter.Load, timing: Timing, tell: Tell) -> Figures:
    """The fault strikes after the warm-up.  Raises LocalError unless the counters have the right values afterwards."""
    once = replace(timing, repeat=1, attempts=1)
    return faults.trial(
        fault, lambda strike: counter.measure(faults.system, faults.servers, load, once, tell, strike=strike)
    )


def postmark(faults: Faults, fault: str, size: tuple[int, int], tell: Tell) -> Figures:
    """On a mount without options.  The fault strikes when the transactions have begun.  Raises LocalError."""
    system = faults.system
    made = configuration(system, "postmark", variant="fuse") | faults.described(fault)

    def watch(progress: Progress) -> None:
        tell(f"PostMark: {progress.phase}, {progress.seconds:.0f} s")

    def measure(strike: Strike) -> Figures:
        with mounted_with(system, "") as serving:
            return mounted.measure(
                made, system.mountpoint, system.scratch, size, 1, 1, watch, tell, faults.servers, lambda: serving,
                strike=strike,
            )  # fmt: skip

    return faults.trial(fault, measure)
