"""The same load on counters for Q/U and for the PBFT baseline, in turns."""

from dataclasses import replace

from bench import counter
from bench.baselines.pbft import runner as pbft
from bench.counter import Load, Tell
from bench.measuring.document import Figures
from bench.measuring.rounds import over_rounds, set_ratio
from bench.measuring.runs import Servers, Timing
from bench.system import System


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
