"""Format the estimated throughput of each fault level if every server had its own machine."""

from statistics import median
from typing import Final

from qunfs.bench.harness.rounds import Ratio, ratio_of
from qunfs.bench.report import published_results
from qunfs.bench.report.levels import DISTURBED, FaultLevelTable, Level, percent_range, rounded

MEASURED_TITLE: Final = "With all servers on one machine (measured)"
TITLE: Final = "With a machine for each server (a projection)"
YARDSTICK, _HIGHEST = (Level(b, b, 5 * b + 1, "") for b in published_results.COMPARED_LEVELS)
OF_THE_PAPER: Final = {YARDSTICK: 1.0, _HIGHEST: 1 - published_results.LOST["Q/U"]}
"""Throughput at b=1 and b=5 relative to b=1, as measured in the Q/U paper."""
LEGEND: Final = (
    "It is calculated as n/q divided by one replica's time for an update, because each update needs q of n servers.",
    "It leaves out the network and fsync, and assumes healthy servers and enough clients.",
    "The timed replicas share caches of parsed messages, which makes the rates too high and may shift the shares.",
)


def shares(table: FaultLevelTable) -> dict[Level, Ratio]:
    """Return each fault level's estimated throughput with one machine per server, relative to that of b=1."""
    return {level: ratio_of(rates, table.projected[YARDSTICK]) for level, rates in sorted(table.projected.items())}


def rows(table: FaultLevelTable) -> list[list[str]]:
    """Return the estimated throughputs as rows of plain-text cells, starting with the header row."""
    found = [["level", "servers", "projected throughput", "spread", "the paper"]]
    for level, share in shares(table).items():
        rate = f"{rounded(median(table.projected[level]))}/s{'*' * table.are_turns_disturbed}"
        figure = f"{share.value:.0%}{'?' * (not share.is_steady)} ({rate})"
        theirs = f"{OF_THE_PAPER[level]:.0%}" if level in OF_THE_PAPER else "-"
        spread = "-" if level == YARDSTICK else percent_range(share.low, share.high)
        found.append([level.name, str(level.n), figure, spread, theirs])
    return found


def legend(table: FaultLevelTable) -> list[str]:
    """Return the lines that explain how the throughput is estimated, and what the estimate leaves out."""
    return [*LEGEND, DISTURBED] if table.are_turns_disturbed else [*LEGEND]


def sentence(table: FaultLevelTable) -> str:
    """Return a summary that compares the projected throughput at b=5, relative to b=1, with the Q/U paper's result."""
    share = shares(table)[_HIGHEST]
    if not share.is_steady:
        return f"The runs differ too much for a projection ({percent_range(share.low, share.high)} at {_HIGHEST.name})."
    source = "this projection" + ", from a disturbed run" * table.are_turns_disturbed
    return (
        f"By {source}, {_HIGHEST.name} has {share.value:.0%} of the throughput of {YARDSTICK.name}. "
        f"The Q/U paper measured {OF_THE_PAPER[_HIGHEST]:.0%}, on separate machines."
    )
