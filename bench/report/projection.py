"""Format the estimated throughput of each fault level if every server had its own machine."""

from statistics import median
from typing import Final

from qunfs.bench.harness.result_format import HEALTHY
from qunfs.bench.harness.rounds import ROUNDS_MIN, Ratio, ratio_of
from qunfs.bench.report import published_results
from qunfs.bench.report.level_legend import DISTURBED
from qunfs.bench.report.levels import THROUGHPUT, FaultLevelTable, Level
from qunfs.bench.report.number_format import percent_range, rounded

MEASURED_TITLE: Final = "With all servers on one machine (measured)"
TITLE: Final = "Throughput with a machine for each server (a projection)"
BASELINE, _HIGHEST = (Level(b, b, 5 * b + 1, "") for b in published_results.COMPARED_LEVELS)
OF_THE_PAPER: Final = {BASELINE: 1.0, _HIGHEST: 1 - published_results.LOST["Q/U"]}
"""Throughput at b=1 and b=5 relative to b=1, as measured in the Q/U paper."""
LEGEND: Final = (
    "It is n/q divided by the busiest server's processor time for an update, because each update needs q of n servers.",
    "It leaves out the network and fsync, and assumes healthy servers and enough clients.",
)


def shares(table: FaultLevelTable) -> dict[Level, Ratio]:
    """Return each fault level's estimated throughput with one machine per server, relative to the lowest."""
    first = table.projected[min(table.projected)]
    return {level: ratio_of(rates, first) for level, rates in sorted(table.projected.items())}


def of_the_paper(table: FaultLevelTable) -> dict[Level, float]:
    """Return the Q/U paper's shares, if they are relative to the same level."""
    return OF_THE_PAPER if min(table.projected) == BASELINE else {}


def is_disturbed(table: FaultLevelTable) -> bool:
    """Return whether other programs disturbed the runs behind the projection."""
    return any(table.records.get((level, HEALTHY, THROUGHPUT), {}).get("disturbed") for level in table.projected)


def rows(table: FaultLevelTable) -> list[list[str]]:
    """Return the estimated throughputs as rows of plain-text cells, starting with the header row."""
    lines = [["level", "servers", "projected throughput", "spread", "the paper"]]
    paper = of_the_paper(table)
    disturbed = "*" if is_disturbed(table) else ""
    for index, (level, share) in enumerate(shares(table).items()):
        rate = f"{rounded(median(table.projected[level]))}/s{disturbed}"
        uncertain = "?" if index and not share.is_conclusive else ""  # The first share is 1 by definition.
        figure = f"{share.value:.0%}{uncertain} ({rate})"
        spread = "-" if share.low == share.high else percent_range(share.low, share.high)
        in_paper = f"{paper[level]:.0%}" if level in paper else "-"
        lines.append([level.name, str(level.n), figure, spread, in_paper])
    return lines


def legend(table: FaultLevelTable) -> list[str]:
    """Return the lines that explain how the throughput is estimated, and what the estimate leaves out."""
    return [*LEGEND, DISTURBED] if is_disturbed(table) else [*LEGEND]


def sentence(table: FaultLevelTable) -> str:
    """Return a summary of the projected throughput at the highest level, with the Q/U paper's result."""
    (first, _), *_, (last, share) = shares(table).items()
    if share.rounds < ROUNDS_MIN:
        return f"There are too few runs to trust the projection (each level needs {ROUNDS_MIN}; raise --repeat)."
    if not share.is_conclusive:
        return f"The runs differ too much for a projection ({percent_range(share.low, share.high)} at {last.name})."
    source = "this projection, from a disturbed run" if is_disturbed(table) else "this projection"
    return (
        f"By {source}, {last.name} has {share.value:.0%} of the throughput of {first.name}. "
        f"On separate machines, the Q/U paper's {_HIGHEST.name} had {OF_THE_PAPER[_HIGHEST]:.0%} of {BASELINE.name}."
    )
