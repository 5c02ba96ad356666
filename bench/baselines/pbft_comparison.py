"""Run the same counter workload on Q/U and on the PBFT baseline, alternating between them."""

from dataclasses import replace

from qunfs.bench.baselines.pbft import runner as pbft
from qunfs.bench.harness.replicas import ReplicaMonitor
from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.rounds import Turn, in_rounds, set_ratio
from qunfs.bench.harness.runs import OnProgress, Servers, Timing
from qunfs.bench.system import System
from qunfs.bench.workloads.counters import counter
from qunfs.bench.workloads.counters.counter import Load


def in_turns(
    system: System, servers: Servers, group: ReplicaMonitor, load: Load, timing: Timing, on_progress: OnProgress
) -> list[Figures]:
    """Measure Q/U and PBFT alternately, and return both result records.

    Q/U's record also has ``share_of_pbft``, its throughput divided by PBFT's.
    """
    once = replace(timing, repeat=1)
    turns: list[tuple[str, Turn]] = [
        ("Q/U", lambda _: [counter.measure(system, servers, load, once, on_progress)]),
        ("PBFT", lambda _: [pbft.measure(group, load, once, on_progress)]),
    ]
    return in_rounds(
        timing.repeat, turns, on_progress, lambda both: set_ratio("share_of_pbft", both[0]["runs"][0], both[1])
    )
