"""Write the legend of the table of fault levels: what its columns mean, and how far its figures can be trusted.

The terms *share*, *record* and *turn* (a time slice) are defined in :mod:`levels`.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import HEALTHY
from qunfs.bench.harness.rounds import SPREAD_MAX, ratio_of
from qunfs.bench.report.command_table import CommandTable
from qunfs.bench.report.levels import COMMAND, LATENCY, MEASURES, POSTMARK, THROUGHPUT, FaultLevelTable, Figures
from qunfs.bench.report.number_format import counted, precise

UNCERTAIN: Final = f"? Uncertain: there were too few runs, or this share varied by over {SPREAD_MAX:.0%}."
DISTURBED: Final = "* Disturbed: other programs or virtual machines used more than 5% of the processors."
_COSTS: Final = "Mount s, servers s: processor seconds of the mount, and of all servers together."


def legend(table: FaultLevelTable) -> list[str]:
    """Return the lines that explain the columns and how reliable their values are."""
    first = table.levels[0]
    has_shares = HEALTHY in table.faults(first) and not table.why_no_speed
    baseline = f"Percentages are relative to {first.name}, healthy. " if has_shares else ""
    columns = _command_columns(table) if isinstance(table, CommandTable) else _columns(table)
    spread = _spread_of_turns(table) if table.turns else _spread_of_runs(table)
    return [f"{baseline}{table.conditions}.", *columns, *spread, *_marks(table)]


def brief_legend(table: FaultLevelTable) -> list[str] | None:
    """Return the lines that replace the legend and the conclusions on a terminal, or None to show those."""
    if not isinstance(table, CommandTable):
        return None
    return [f"{table.conditions}.", *_plain_time(table), "", _COSTS, *_marks(table)]


def prediction_legend(records: Sequence[Figures]) -> list[str]:
    """Return the lines that explain the predicted shares, and why any are missing."""
    lines = []
    if any(record.get("predicted_share") for record in records):
        lines.append("Predicted: not measured. The speed with a machine for each server, +- its error.")
    reasons = dict.fromkeys(record["not_predicted"] for record in records if record.get("not_predicted"))
    lines += [f"A prediction is missing because {plain(reason)}." for reason in reasons]
    return lines


def _columns(table: FaultLevelTable) -> list[str]:
    """Explain the columns of PostMark and the counters."""
    lines = []
    if table.of(POSTMARK):
        lines.append(_postmark_workload(table))
    elif table.without_postmark:
        lines.append(f"PostMark was not run: {table.without_postmark}.")
    elif not table.missed:
        lines.append("PostMark was not run.")
    meanings = {LATENCY: "Latency: the median time of an update, with", THROUGHPUT: "Throughput: updates by"}
    loads = []
    for measure, meaning in meanings.items():
        if records := table.of(measure):
            loads.append(f"{meaning} {counted(records[0]['clients'], 'client')}.")
    if loads:
        lines.append(" ".join(loads))
    what = "PostMark's transactions" if table.waits is POSTMARK else "those updates"
    lines.append(f"p99: 99% of {what} took no longer. Stall: the longest one.")
    if table.fault_turns:
        lines.append("Speeds are those under a lasting fault. p99 and stall are from runs during which it strikes.")
    elif any(fault != HEALTHY and not level.cluster for level, fault, _ in table.records):
        lines.append("Faults strike during the run. Speeds include the stall, so short runs overstate their cost.")
    return lines


def _postmark_workload(table: FaultLevelTable) -> str:
    record = table.of(POSTMARK)[0]
    count = f"{record['transactions']:,} " if "transactions" in record and not table.turns else ""
    size = f" with {record['files']:,} files" if "files" in record else ""
    variant = "" if record["variant"] == "fuse" else f" ({record['variant']})"
    timeout_s = record.get("kernel_timeout_s", 1)
    caches = "" if timeout_s == 1 else f" with caches of {timeout_s:g} s"
    return f"PostMark: {count}transactions of a mail server{size}, on a mount{variant}{caches}."


def _command_columns(table: CommandTable) -> list[str]:
    """Explain the columns of a user's command."""
    factor = "twice" if table.is_less_better(COMMAND) else "half"
    return [
        f"Spread: the lowest and the highest run. A speed of 50% means {factor} the {table.unit(COMMAND)}.",
        "A fault lasts throughout a run. Lies: the replicas' false replies in all runs, and while setting them up.",
        _COSTS,
        "Round trips: the requests that the replicas got in a run, divided by the size of a quorum.",
        *_plain_time(table),
    ]


def _plain_time(table: CommandTable) -> list[str]:
    if table.plain_seconds is None:
        return []
    return [f"In a plain directory, the command takes {precise(table.plain_seconds)} seconds."]


def _spread_of_runs(table: FaultLevelTable) -> list[str]:
    """State how much the runs behind a cell differ."""
    spreads = []
    for cell in table.records:
        values = table.runs(*cell)
        if len(values) > 1:
            spreads.append(max(values) / min(values) - 1)
    if not spreads:
        return ["Each figure is from one run, so small differences may be chance."]
    middle = sorted(spreads)[len(spreads) // 2]
    return [f"Figures are medians. Their runs differ by {middle:.0%} as a rule, and by {max(spreads):.0%} at most."]


def _spread_of_turns(table: FaultLevelTable) -> list[str]:
    """State how many rounds of time slices there were, and how much the shares varied between them."""
    first = table.levels[0]
    shares = [ratio_of(values, table.turns[first, name]) for (_, name), values in table.turns.items()]
    shares += [ratio_of(values, [1] * len(values)) for values in table.fault_turns.values()]
    what = "Percentages are medians over at least" if table.fault_turns else "Healthy figures are medians over"
    lines = [f"{what} {min(share.rounds for share in shares)} rounds of time slices."]
    if len(table.levels) > 1 or table.fault_turns:
        lines[0] += f" They varied by up to {max(share.deviation for share in shares):.0%} during the run."
    run_counts = [len(record["runs"]) for (_, fault, _), record in table.records.items() if fault != HEALTHY]
    if run_counts and not table.fault_turns:
        runs = counted(max(run_counts), "longer run")
        lines.append(f"Each fault has {runs}, compared with its own level when healthy.")
    return lines


def _marks(table: FaultLevelTable) -> list[str]:
    """Explain the marks and dashes that occur in the table, and name what it leaves out."""
    lines = prediction_legend(list(table.records.values()))
    if any(table.is_uncertain(*cell) for cell in table.records):
        lines.append(UNCERTAIN)
    if any(table.is_disturbed(*cell) for cell in table.records):
        lines.append(DISTURBED)
    if gaps := _gaps(table):
        lines.append(f"Dashes stand for runs that were left out or not made: {'; '.join(gaps)}.")
    if table.missed:
        lines.append(f"Runs left out, being too short for their fault to show: {'; '.join(table.missed)}.")
    if table.left_out:
        lines.append(f"Results left out, being unlike the others in their column: {'; '.join(table.left_out)}.")
    return lines


def _gaps(table: FaultLevelTable) -> list[str]:
    """Return the names of the empty cells in columns that have figures."""
    names = []
    for measure in filter(table.of, MEASURES):
        for level in table.levels:
            for fault in table.faults(level):
                if (level, fault, measure) not in table.records and not table.shares_by_round(level, fault, measure):
                    names.append(f"{measure.name} at {level.name}, {table.state(level, fault)}")
    return names
