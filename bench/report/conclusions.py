"""Summarize the table of fault levels in sentences and warnings, for the terminal and the HTML report."""

from collections.abc import Iterable, Sequence
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import DEAD, DEGRADED, HEALTHY, LYING, LYING_AND_DEAD, fault_of
from qunfs.bench.harness.rounds import ROUNDS_MIN, Ratio
from qunfs.bench.report.levels import (
    COMMAND,
    LATENCY,
    POSTMARK,
    FaultLevelTable,
    Figures,
    Level,
    Metric,
    counted,
    milliseconds,
    percent_range,
    precise,
    rounded,
)

_UNSTEADY: Final = "The runs differ too much to tell"
_CULPRITS: Final = {
    DEAD: "dead servers",
    LYING: "liars",
    LYING_AND_DEAD: "liars beside dead servers",
    DEGRADED: "degraded servers",
}


def sentences(table: FaultLevelTable) -> list[str]:
    """Return sentences on the cost of fault tolerance, of tolerating one more fault, and of actual faults.

    Use the results of a command or of PostMark if there are any, and otherwise the update throughput.
    """
    measure = table.lead
    levels = [level for level in table.levels if table.value(level, HEALTHY, measure) is not None]
    if not levels:
        remedy = (
            "mend the servers, measure again, and report both" if table.levels[0].cluster else "add --under healthy"
        )
        return [f"No healthy run is among the results, so there is nothing to compare with: {remedy}."]
    figures = [_figures(table, levels)] if measure is COMMAND else []
    if table.why_no_speed:
        return figures
    costs = (_tolerance(table, measure, levels), _step(table, measure, levels), _faults(table, measure, levels))
    return [*figures, *filter(None, costs)]


def warnings(table: FaultLevelTable) -> list[str]:
    """Return warnings about whatever makes the table's figures mean less than they seem to."""
    are_most = 2 * sum(table.is_disturbed(*cell) for cell in table.records) > len(table.records)
    found = ["Other programs disturbed most of these runs. Measure again on an idle machine."] if are_most else []
    found += [table.why_no_speed] if table.why_no_speed else []
    found += problems(table.records.values())
    commands = table.of(COMMAND)
    if any(map(is_nearly_idle, commands)):
        found.append("The command hardly used the mount. Check that it does its work in its working directory.")
    if any(one.get("left_running") for one in commands):
        found.append(
            '! The command left processes running, which were killed, so their work is missing. End it with "wait". '
            'In sh, "&>FILE" starts a background job: write ">FILE 2>&1".'
        )
    if any(fault_of(one) in (LYING, LYING_AND_DEAD) and not one.get("cluster") for one in commands):
        found.append("Each run has a new mount, which must find the liars anew. That weighs most on a short job.")
    return found


def problems(records: Iterable[Figures]) -> list[str]:
    """Return a line for each problem that a user's cluster had before or after its runs."""
    lines = (plain(f"In {one['cluster']}: {its['summary']}.") for one in records for its in one.get("problems", ()))
    return [*dict.fromkeys(lines)]


def in_memory(documents: Sequence[Figures]) -> list[str]:
    """Return a warning if any servers kept their data in memory."""
    records = [one for made in documents for one in (*made.get("levels", ()), *made["results"])]
    kinds = sorted({str(one["file_system"]) for one in records if one.get("in_memory") and one["b"] is not None})
    remedy = "Put them on a disk, as with --in."
    warning = f"The servers kept their data in memory ({', '.join(kinds)}), where fsync does nothing. {remedy}"
    return [warning] if kinds else []


def is_nearly_idle(one: Figures) -> bool:
    """Return whether a command gave the mount little more work than a log file would."""
    busy = one["client_cpu_us_per_op"] / 1e6 / max(1, one["seconds"])
    return bool(busy < (0.05 if one["round_trips_per_op"] < 20 else 0.01))


def uncompiled(documents: Sequence[Figures]) -> list[str]:
    """Return a note if any of the results were measured in pure Python, without qunfs's compiled modules."""
    names = sorted({one["workload"] for one in documents if one.get("versions", {}).get("compiled") is False})
    remedy = "To compile qunfs, run ./scripts/setup or pip install with a C compiler and without QUNFS_PURE."
    return [f"These benchmarks ran uncompiled, which is slower: {', '.join(names)}. {remedy}"] if names else []


def skipped_levels_note(documents: Sequence[Figures]) -> list[str]:
    """Return a note naming the fault levels at which ``compare`` ran out of time and skipped benchmarks, if any."""
    names = ", ".join(dict.fromkeys(f"b={b}" for one in documents for b in one.get("left_out") or ()))
    return [f"Time ran out, so the paper's benchmarks measured only counters at {names}."] if names else []


def _subject(table: FaultLevelTable) -> str:
    if table.unit(table.lead) != table.lead.unit:
        return f"the command (by its {table.unit(table.lead)})"
    return {POSTMARK: "PostMark", COMMAND: "the command"}.get(table.lead, "updating")


def _figures(table: FaultLevelTable, levels: list[Level]) -> str:
    """Give a command's own figure, or its seconds, at each healthy level."""
    figures = [
        f"{precise(found.value)}{'?' * table.is_uncertain(level, HEALTHY, COMMAND)} at {level.name}"
        for level in levels
        if (found := table.absolute(level, HEALTHY, COMMAND))
    ]
    return f"The command's {table.unit(COMMAND)} on healthy servers: {'; '.join(figures)}."


def _too_few(question: str) -> str:
    return f"There are too few runs to tell {question} (each level needs {ROUNDS_MIN}; raise --repeat)."


def _doubt(ratio: Ratio, question: str) -> str:
    """Return a sentence that explains why a ratio is inconclusive: too few runs, or too much variation."""
    return _too_few(question) if ratio.is_steady else f"{_UNSTEADY} {question}."


def _tolerance(table: FaultLevelTable, measure: Metric, levels: list[Level]) -> str:
    """Describe the speed without faults of the second and the highest fault level (b), relative to the lowest.

    With only one level, give its absolute rate.
    """
    first, *others = levels
    if not others and measure is COMMAND:
        return ""
    if not others:
        rate = rounded(table.value(first, HEALTHY, measure) or 0)
        done = f"PostMark makes {rate} transactions" if measure is POSTMARK else f"clients make {rate} updates"
        return f"At {first.name}, with all servers healthy, {done} a second."
    ends = {one: table.ratio(measure, (one, HEALTHY), (first, HEALTHY)) for one in (others[0], others[-1])}
    speeds = [f"{_change(ratio)} at {one.name}" for one, ratio in ends.items() if ratio and ratio.is_conclusive]
    phrases = []
    if speeds:
        text = f"With all servers healthy, {_subject(table)} is {' and '.join(speeds)}, compared with {first.name}"
        latency = table.estimate(others[-1], HEALTHY, LATENCY)
        low, high = (table.value(one, HEALTHY, LATENCY) for one in (first, others[-1]))
        if low and high and latency and latency.is_conclusive:
            text += f"; one update takes {milliseconds(low)} at {first.name}"
            text += f" and {milliseconds(high)} at {others[-1].name}"
        phrases.append(f"{text}.")
    if doubts := {one.name: ratio for one, ratio in ends.items() if ratio and not ratio.is_conclusive}:
        question = f"the speed of {_subject(table)} at {' and '.join(doubts)}"
        if any(ratio.rounds < ROUNDS_MIN for ratio in doubts.values()):
            phrases.append(_too_few(question))
        else:
            spreads = " and ".join(percent_range(ratio.low, ratio.high) for ratio in doubts.values())
            phrases.append(f"{_UNSTEADY} {question} ({spreads} of that at {first.name}).")
    return " ".join(phrases)


def _step(table: FaultLevelTable, measure: Metric, levels: list[Level]) -> str:
    """Describe the cost of moving to the next higher fault tolerance that was measured.

    Compare the two lowest levels with b > 0 if there are two, and otherwise the two highest levels.
    """
    if len(levels) < 2:
        return "Only one level was measured: give --faults 0-3, or report the results of several clusters together."
    with_liars = [level for level in levels if level.b]
    low, high = with_liars[:2] if len(with_liars) > 1 else levels[-2:]
    servers = "as many servers" if high.n == low.n else f"{high.servers} instead of {low.n}"
    ratios = {}
    if low != levels[0]:  # If ``low`` is the first level, _tolerance() has already reported this ratio.
        ratios[""] = table.ratio(measure, (high, HEALTHY), (low, HEALTHY))
    # If only the healthy clusters took time slices, a run with liars is compared only with its own level.
    if table.fault_turns or not table.turns:
        ratios[f" with liars ({high.b} lying against {low.b})"] = table.ratio(measure, (high, LYING), (low, LYING))
    changes = [_change(ratio) + when for when, ratio in ratios.items() if ratio and ratio.is_conclusive]
    speed = f", and {_subject(table)} is {' without a liar and '.join(changes)}" if changes else ""
    doubts = [_doubt(one, f"what that costs{when}") for when, one in ratios.items() if one and not one.is_conclusive]
    return " ".join([f"Going from {low.name} to {high.name} takes {servers}{speed}.", *doubts[:1]])


def _faults(table: FaultLevelTable, measure: Metric, levels: list[Level]) -> str:
    """Describe the slowdown that dead and lying servers cause, the longest stall, and the number of lies."""
    costs = []
    doubts = []
    scarce = []
    most = 0.0
    for fault, who in _CULPRITS.items():
        kept = [ratio for level in levels if (ratio := table.ratio(measure, (level, fault), (level, HEALTHY)))]
        if not kept:
            continue
        values = [one.value for one in kept]
        rounds = min(one.rounds for one in kept)
        if rounds < ROUNDS_MIN:
            scarce.append(who)
        elif not all(one.is_steady for one in kept):
            spread = percent_range(min(one.low for one in kept), max(one.high for one in kept))
            doubts.append(f"{_UNSTEADY} what {who} cost ({spread} of the healthy speed).")
        else:
            most = max(most, *values)
            costs.append(f"{percent_range(min(values), max(values))} with {who}")
    phrases = [*doubts, _too_few(f"what {' and '.join(scarce)} cost")] if scarce else doubts
    if not costs and not phrases:
        if any(fault != HEALTHY for _, fault, _ in table.records):
            return "A level with faulty servers has no healthy run to compare with."
        return "No server died or lied in these runs: qunfs bench compare measures that on temporary clusters."
    if costs:
        chance = " (more than 100% may be chance)" * (round(most, 2) > 1)
        speeds = " and at ".join(costs)
        phrases.insert(0, f"Against the same level when healthy, {_subject(table)} runs at {speeds}{chance}.")
    stalls = [ms for level in levels for fault in _CULPRITS if (ms := table.stall_ms(level, fault))]
    if stalls:
        phrases.append(f"The longest stall under a fault was {milliseconds(max(stalls))}.")
    runs = {id(run): run for one in table.records.values() for run in one["runs"]}.values()
    if lies := sum(int(run.get("lies", 0) + run.get("block_lies", 0)) for run in runs):
        outcome = "The command succeeded" if measure is COMMAND else "All results were right"
        phrases.append(f"{outcome} despite {counted(lies, 'lie')}.")
    return " ".join(phrases)


def _change(speed: Ratio) -> str:
    """Format a speed ratio as, for example, "12% slower" or "about as fast"."""
    change = speed.value - 1
    if not round(change, 2) or speed.low <= 1 <= speed.high:
        return "about as fast"
    return f"{abs(change):.0%} {'faster' if change > 0 else 'slower'}"
