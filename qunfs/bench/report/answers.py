"""What terminal and page say of the levels: what tolerance, one more level and faults cost, and what to beware of."""

from collections.abc import Sequence

from qunfs.bench.harness.document import DEAD, HEALTHY, LYING
from qunfs.bench.report.levels import (
    LATENCY,
    POSTMARK,
    THROUGHPUT,
    Figures,
    Level,
    Measure,
    Table,
    counted,
    milliseconds,
    rounded,
)

Place = tuple[Level, str]


def sentences(table: Table) -> list[str]:
    """By PostMark where it has run, and otherwise by the throughput."""
    measure = POSTMARK if table.of(POSTMARK) else THROUGHPUT
    levels = [level for level in table.levels if table.value(level, HEALTHY, measure)]
    if not levels:
        return ["No healthy run is among the results, so there is nothing to compare with: add --under healthy."]
    return [_tolerance(table, measure, levels), _step(table, measure, levels), _faults(table, measure, levels)]


def warnings(table: Table) -> list[str]:
    """Return the reasons to distrust a whole table."""
    are_most = 2 * sum(one["disturbed"] for one in table.records.values()) > len(table.records)
    return ["Other programs disturbed most of these runs. Measure again on an idle machine."] if are_most else []


def uncompiled(documents: Sequence[Figures]) -> list[str]:
    """Return a note if any of the documents was measured without compiled code."""
    names = sorted({one["workload"] for one in documents if one.get("versions", {}).get("compiled") is False})
    remedy = "To compile qunfs, run ./scripts/setup or pip install with a C compiler and without QUNFS_PURE."
    return [f"These benchmarks ran uncompiled, which is slower: {', '.join(names)}. {remedy}"] if names else []


def for_want_of_time(documents: Sequence[Figures]) -> list[str]:
    """Return a sentence on the levels at which ``compare`` has skipped some of the paper's benchmarks, if any."""
    names = ", ".join(dict.fromkeys(f"b={b}" for one in documents for b in one.get("left_out") or ()))
    return [f"For want of time only counters were measured at {names}, of the paper's benchmarks."] if names else []


def _subject(measure: Measure) -> str:
    return "PostMark" if measure is POSTMARK else "updating"


def _tolerance(table: Table, measure: Measure, levels: list[Level]) -> str:
    first, *others = levels
    if not others:
        rate = rounded(table.value(first, HEALTHY, measure) or 0)
        done = f"PostMark makes {rate} transactions" if measure is POSTMARK else f"clients make {rate} updates"
        return f"At {first.name}, with all servers healthy, {done} a second."
    ends = list(dict.fromkeys((others[0], others[-1])))
    speeds = " and ".join(f"{_change(table, measure, (one, HEALTHY), (first, HEALTHY))} at {one.name}" for one in ends)
    told = f"With all servers healthy, {_subject(measure)} is {speeds}, compared with {first.name}"
    low, high = (table.value(one, HEALTHY, LATENCY) for one in (first, ends[-1]))
    if low and high:
        told += f"; one update takes {milliseconds(low)} at {first.name} and {milliseconds(high)} at {ends[-1].name}"
    return f"{told}."


def _step(table: Table, measure: Measure, levels: list[Level]) -> str:
    """Between the lowest two levels that can have liars, if there are two."""
    if len(levels) < 2:
        return "Only one level was measured: give --faults 0-3, or report the results of several clusters together."
    with_liars = [level for level in levels if level.b]
    low, high = with_liars[:2] if len(with_liars) > 1 else levels[-2:]
    servers = "as many servers" if high.n == low.n else f"{high.servers} instead of {low.n}"
    changes = []
    if low != levels[0]:  # The first sentence has the healthy step from the first level.
        changes.append(_change(table, measure, (high, HEALTHY), (low, HEALTHY)))
    if all(table.value(level, LYING, measure) for level in (low, high)):
        lying = _change(table, measure, (high, LYING), (low, LYING))
        changes.append(f"{lying} with liars ({high.b} lying against {low.b})")
    speed = f", and {_subject(measure)} is {' without a liar and '.join(changes)}" if changes else ""
    return f"Going from {low.name} to {high.name} takes {servers}{speed}."


def _faults(table: Table, measure: Measure, levels: list[Level]) -> str:
    costs, most = [], 0.0
    for fault, who in ((DEAD, "dead servers"), (LYING, "liars")):
        kept = [
            value / (table.value(level, HEALTHY, measure) or 1)
            for level in levels
            if (value := table.value(level, fault, measure)) is not None
        ]
        if kept:
            most = max(most, *kept)
            costs.append(f"{' to '.join(dict.fromkeys((f'{min(kept):.0%}', f'{max(kept):.0%}')))} with {who}")
    if not costs:
        return "No server died or lied in these runs: qunfs bench compare measures that on temporary clusters."
    told = f"Against the same level when healthy, {_subject(measure)} runs at {' and at '.join(costs)}"
    if round(most, 2) > 1:
        told += " (more than 100% may be chance)"
    stalls = [ms for level in levels for fault in (DEAD, LYING) if (ms := table.stall_ms(level, fault))]
    if stalls:
        told += f"; it stalled for {milliseconds(max(stalls))} at most"
    runs = {id(run): run for one in table.records.values() for run in one["runs"]}.values()
    lies = sum(int(run.get("lies", 0) + run.get("block_lies", 0)) for run in runs)
    return f"{told}, and all results were right despite {counted(lies, 'lie')}." if lies else f"{told}."


def _change(table: Table, measure: Measure, ours: Place, theirs: Place) -> str:
    """How much slower or faster, and whether the runs bear that out."""
    change = (table.value(*ours, measure) or 0) / (table.value(*theirs, measure) or 1) - 1
    if not round(change, 2):
        return "as fast"
    told = f"{abs(change):.0%} {'faster' if change > 0 else 'slower'}"
    one, other = table.runs(*ours, measure), table.runs(*theirs, measure)
    overlap = one and other and min(one) <= max(other) and min(other) <= max(one)
    return f"{told} (which may be chance)" if overlap else told
