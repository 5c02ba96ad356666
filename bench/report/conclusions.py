"""Summarize the table of fault levels in sentences and warnings, for the terminal and the HTML report.

A sentence states a ratio only if it is *conclusive*: it rests on enough rounds, and they agree (see
:class:`qunfs.bench.harness.rounds.Ratio`).  Otherwise the sentence names the question that the runs leave open.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import DEAD, DEGRADED, HEALTHY, LYING, LYING_AND_DEAD, fault_of
from qunfs.bench.harness.rounds import ROUNDS_MIN, Ratio
from qunfs.bench.report.levels import COMMAND, LATENCY, POSTMARK, FaultLevelTable, Figures, Level, Metric
from qunfs.bench.report.number_format import counted, milliseconds, percent_range, precise, rounded

_UNSTEADY: Final = "The runs differ too much to tell"
_FAULTY_SERVERS: Final = {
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
        remedy = "add --under healthy"
        if table.levels[0].cluster:
            remedy = "mend the servers, measure again, and report both"
        return [f"No healthy run is among the results, so there is nothing to compare with: {remedy}."]
    figures = [_command_figures(table, levels)] if measure is COMMAND else []
    if table.why_no_speed:
        return figures
    costs = (
        _cost_of_tolerance(table, measure, levels),
        _cost_of_next_level(table, measure, levels),
        _cost_of_faults(table, measure, levels),
    )
    return [*figures, *filter(None, costs)]


def warnings(table: FaultLevelTable) -> list[str]:
    """Return warnings about whatever makes the table's figures mean less than they seem to."""
    lines = []
    disturbed = sum(table.is_disturbed(*cell) for cell in table.records)
    if 2 * disturbed > len(table.records):
        lines.append("Other programs disturbed most of these runs. Measure again on an idle machine.")
    if table.why_no_speed:
        lines.append(table.why_no_speed)
    lines += problems(table.records.values())
    commands = table.of(COMMAND)
    if any(map(is_nearly_idle, commands)):
        lines.append("The command hardly used the mount. Check that it does its work in its working directory.")
    if any(record.get("left_running") for record in commands):
        lines.append(
            '! The command left processes running, which were killed, so their work is missing. End it with "wait". '
            'In sh, "&>FILE" starts a background job: write ">FILE 2>&1".'
        )
    if any(fault_of(record) in (LYING, LYING_AND_DEAD) and not record.get("cluster") for record in commands):
        lines.append("Each run has a new mount, which must find the liars anew. That weighs most on a short job.")
    return lines


def problems(records: Iterable[Figures]) -> list[str]:
    """Return a line for each problem that a user's cluster had before or after its runs."""
    lines = [
        plain(f"In {record['cluster']}: {problem['summary']}.")
        for record in records
        for problem in record.get("problems", ())
    ]
    return list(dict.fromkeys(lines))


def in_memory(documents: Sequence[Figures]) -> list[str]:
    """Return a warning if any servers kept their data in memory."""
    records = [record for document in documents for record in (*document.get("levels", ()), *document["results"])]
    kinds = sorted(
        {str(record["file_system"]) for record in records if record.get("in_memory") and record["b"] is not None}
    )
    remedy = "Put them on a disk, as with --in."
    warning = f"The servers kept their data in memory ({', '.join(kinds)}), where fsync does nothing. {remedy}"
    return [warning] if kinds else []


def is_nearly_idle(record: Figures) -> bool:
    """Return whether a command gave the mount little more work than a log file would."""
    busy_share = record["client_cpu_us_per_op"] / 1e6 / max(1, record["seconds"])
    has_few_requests = record["round_trips_per_op"] < 20
    return bool(busy_share < (0.05 if has_few_requests else 0.01))


def uncompiled(documents: Sequence[Figures]) -> list[str]:
    """Return a note if any of the results were measured in pure Python, without qunfs's compiled modules."""
    names = {document["workload"] for document in documents if document.get("versions", {}).get("compiled") is False}
    if not names:
        return []
    remedy = "To compile qunfs, run ./scripts/setup or pip install with a C compiler and without QUNFS_PURE."
    return [f"These benchmarks ran uncompiled, which is slower: {', '.join(sorted(names))}. {remedy}"]


def skipped_levels_note(documents: Sequence[Figures]) -> list[str]:
    """Return a note naming the fault levels at which ``compare`` ran out of time and skipped benchmarks, if any."""
    names = dict.fromkeys(f"b={b}" for document in documents for b in document.get("left_out") or ())
    if not names:
        return []
    return [f"Time ran out, so the paper's benchmarks measured only counters at {', '.join(names)}."]


def _subject(table: FaultLevelTable) -> str:
    """Name what was measured, as the subject of a sentence."""
    if table.unit(table.lead) != table.lead.unit:
        return f"the command (by its {table.unit(table.lead)})"
    return {POSTMARK: "PostMark", COMMAND: "the command"}.get(table.lead, "updating")


def _command_figures(table: FaultLevelTable, levels: list[Level]) -> str:
    """Give a command's own figure, or its seconds, at each healthy level."""
    figures = []
    for level in levels:
        if figure := table.absolute(level, HEALTHY, COMMAND):
            mark = "?" if table.is_uncertain(level, HEALTHY, COMMAND) else ""
            figures.append(f"{precise(figure.value)}{mark} at {level.name}")
    return f"The command's {table.unit(COMMAND)} on healthy servers: {'; '.join(figures)}."


def _too_few(question: str) -> str:
    return f"There are too few runs to tell {question} (each level needs {ROUNDS_MIN}; raise --repeat)."


def _doubt(ratio: Ratio, question: str) -> str:
    """Return a sentence that explains why a ratio is inconclusive: too few runs, or too much variation."""
    return _too_few(question) if ratio.is_steady else f"{_UNSTEADY} {question}."


def _cost_of_tolerance(table: FaultLevelTable, measure: Metric, levels: list[Level]) -> str:
    """Describe the speed without faults of the second and the highest fault level (b), relative to the lowest.

    With only one level, give its absolute rate.
    """
    first, *others = levels
    if not others:
        return _absolute_rate(table, measure, first)
    highest = others[-1]
    speeds = []
    doubts = {}
    for level in dict.fromkeys((others[0], highest)):
        ratio = table.ratio(measure, (level, HEALTHY), (first, HEALTHY))
        if ratio is None:
            continue
        if ratio.is_conclusive:
            speeds.append(f"{_change(ratio)} at {level.name}")
        else:
            doubts[level.name] = ratio
    phrases = []
    if speeds:
        text = f"With all servers healthy, {_subject(table)} is {' and '.join(speeds)}, compared with {first.name}"
        phrases.append(f"{text}{_latency_clause(table, first, highest)}.")
    if doubts:
        question = f"the speed of {_subject(table)} at {' and '.join(doubts)}"
        if any(ratio.rounds < ROUNDS_MIN for ratio in doubts.values()):
            phrases.append(_too_few(question))
        else:
            spreads = " and ".join(percent_range(ratio.low, ratio.high) for ratio in doubts.values())
            phrases.append(f"{_UNSTEADY} {question} ({spreads} of that at {first.name}).")
    return " ".join(phrases)


def _absolute_rate(table: FaultLevelTable, measure: Metric, level: Level) -> str:
    if measure is COMMAND:  # _command_figures() has given it.
        return ""
    rate = rounded(table.value(level, HEALTHY, measure) or 0)
    work = f"clients make {rate} updates"
    if measure is POSTMARK:
        work = f"PostMark makes {rate} transactions"
    return f"At {level.name}, with all servers healthy, {work} a second."


def _latency_clause(table: FaultLevelTable, first: Level, highest: Level) -> str:
    """Return a clause with the latency of an update at two levels, or "" if their ratio is not conclusive."""
    ratio = table.estimate(highest, HEALTHY, LATENCY)
    first_ms = table.value(first, HEALTHY, LATENCY)
    highest_ms = table.value(highest, HEALTHY, LATENCY)
    if not (first_ms and highest_ms and ratio and ratio.is_conclusive):
        return ""
    at_first = f"{milliseconds(first_ms)} at {first.name}"
    at_highest = f"{milliseconds(highest_ms)} at {highest.name}"
    return f"; one update takes {at_first} and {at_highest}"


def _cost_of_next_level(table: FaultLevelTable, measure: Metric, levels: list[Level]) -> str:
    """Describe the cost of moving to the next higher fault tolerance that was measured.

    Compare the two lowest levels with b > 0 if there are two, and otherwise the two highest levels.
    """
    if len(levels) < 2:
        return "Only one level was measured: give --faults 0-3, or report the results of several clusters together."
    with_liars = [level for level in levels if level.b]
    low, high = with_liars[:2] if len(with_liars) > 1 else levels[-2:]
    servers = "as many servers" if high.n == low.n else f"{high.servers} instead of {low.n}"
    ratios = {}
    if low != levels[0]:  # If ``low`` is the first level, _cost_of_tolerance() has reported this ratio.
        ratios[""] = table.ratio(measure, (high, HEALTHY), (low, HEALTHY))
    # If only the healthy clusters took time slices, a run with liars is compared only with its own level.
    if table.fault_turns or not table.turns:
        ratios[f" with liars ({high.b} lying against {low.b})"] = table.ratio(measure, (high, LYING), (low, LYING))
    changes = [_change(ratio) + when for when, ratio in ratios.items() if ratio and ratio.is_conclusive]
    speed = ""
    if changes:
        speed = f", and {_subject(table)} is {' without a liar and '.join(changes)}"
    doubts = [
        _doubt(ratio, f"what that costs{when}") for when, ratio in ratios.items() if ratio and not ratio.is_conclusive
    ]
    return " ".join([f"Going from {low.name} to {high.name} takes {servers}{speed}.", *doubts[:1]])


def _cost_of_faults(table: FaultLevelTable, measure: Metric, levels: list[Level]) -> str:
    """Describe the slowdown that dead and lying servers cause, the longest stall, and the number of lies."""
    phrases = _slowdowns(table, measure, levels)
    if not phrases:
        if any(fault != HEALTHY for _, fault, _ in table.records):
            return "A level with faulty servers has no healthy run to compare with."
        return "No server died or lied in these runs: qunfs bench compare measures that on temporary clusters."
    stalls = [ms for level in levels for fault in _FAULTY_SERVERS if (ms := table.stall_ms(level, fault))]
    if stalls:
        phrases.append(f"The longest stall under a fault was {milliseconds(max(stalls))}.")
    # One record can be in two columns, so count each run only once.
    runs = {id(run): run for record in table.records.values() for run in record["runs"]}
    lies = sum(int(run.get("lies", 0) + run.get("block_lies", 0)) for run in runs.values())
    if lies:
        outcome = "The command succeeded" if measure is COMMAND else "All results were right"
        phrases.append(f"{outcome} despite {counted(lies, 'lie')}.")
    return " ".join(phrases)


def _slowdowns(table: FaultLevelTable, measure: Metric, levels: list[Level]) -> list[str]:
    """Return sentences that compare the speed under each fault with that of the same level when healthy."""
    speeds = []
    unsteady = []
    with_too_few_runs = []
    highest_share = 0.0
    for fault, who in _FAULTY_SERVERS.items():
        ratios = [ratio for level in levels if (ratio := table.ratio(measure, (level, fault), (level, HEALTHY)))]
        if not ratios:
            continue
        if min(ratio.rounds for ratio in ratios) < ROUNDS_MIN:
            with_too_few_runs.append(who)
        elif not all(ratio.is_steady for ratio in ratios):
            spread = percent_range(min(ratio.low for ratio in ratios), max(ratio.high for ratio in ratios))
            unsteady.append(f"{_UNSTEADY} what {who} cost ({spread} of the healthy speed).")
        else:
            shares = [ratio.value for ratio in ratios]
            highest_share = max(highest_share, *shares)
            speeds.append(f"{percent_range(min(shares), max(shares))} with {who}")
    phrases = []
    if speeds:
        listed = " and at ".join(speeds)
        caveat = " (more than 100% may be chance)" if round(highest_share, 2) > 1 else ""
        phrases.append(f"Against the same level when healthy, {_subject(table)} runs at {listed}{caveat}.")
    phrases += unsteady
    if with_too_few_runs:
        phrases.append(_too_few(f"what {' and '.join(with_too_few_runs)} cost"))
    return phrases


def _change(speed: Ratio) -> str:
    """Format a speed ratio as, for example, "12% slower" or "about as fast"."""
    change = speed.value - 1
    if not round(change, 2) or speed.low <= 1 <= speed.high:
        return "about as fast"
    return f"{abs(change):.0%} {'faster' if change > 0 else 'slower'}"
