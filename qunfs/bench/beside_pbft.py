"""The same load on counters for Q/U and for the PBFT baseline, in turns."""

from dataclasses import replace

from qunfs.bench import counter
from qunfs.bench.baselines.pbft import runner as pbft
from qunfs.bench.counter import Load, Tell
from qunfs.bench.measuring.document import Figures
from qunfs.bench.measuring.rounds import over_rounds, set_ratio
from qunfs.bench.measuring.runs import Servers, Timing
from qunfs.bench.system import System


def in_turns(
    system: System, servers: Servers, group: pbft.Group, load: Load, timing: Timing, tell: Tell
) -> list[Figures]:
    """Our record, with ``share_of_pbft``, and the baseline's."""
    once = replace(timing, repeat=1)
    rounds = []
    for _ in range(timing.repeat):
        ours, theirs = counter.measure(system, servers, load, once, tell), pbft.measure(group, load, once, tell)
        set_ratio("share_of_pbft", ours["runs"][0], theirs)
        rounds.append([ours, theirs])
    return over_rounds(rounds)
