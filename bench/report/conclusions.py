"""Put lines into sentences: what they show beyond doubt, and what makes them mean less than they seem to."""

from collections.abc import Iterator, Sequence
from typing import Final

from qunfs.base.formatting import counted, plain
from qunfs.bench.measure.summary import FIRST_LEVEL, HEALTHY, Line, Spread, grouped
from qunfs.bench.report import labels
from qunfs.bench.rows import COMMAND, Fault

_FAMILIES_MAX: Final = 3
"""Most cases and settings of a table that get sentences."""
_FAULTY_SERVERS: Final = {
    Fault.DEAD: "dead servers",
    Fault.LYING: "liars",
    Fault.LYING_AND_DEAD: "liars beside dead servers",
    Fault.DEGRADED: "degraded servers",
}


def subject(line: Line) -> str:
    """Name a line's job."""
    names = {"postmark": "PostMark", COMMAND: "the command", "counter": "the counter"}
    return plain(line.case.name or names.get(line.case.workload, line.case.workload))


def sentences(lines: Sequence[Line]) -> list[str]:
    """Return what the levels and the faults cost in the lines of one table."""
    firsts = grouped((line for line in lines if line.first and not line.part), lambda line: line.first)
    names = labels.varying([family[0] for family in firsts.values()])
    found = []
    for family in [*firsts.values()][:_FAMILIES_MAX]:
        label = labels.label(family[0], names)
        who = subject(family[0]) + f" ({label})" * bool(label)
        found += [_of_levels(who, family), of_faults(who, family)]
    return [*filter(None, [*found, of_lies(lines)])]


def _of_levels(who: str, family: Sequence[Line]) -> str:
    changes = [
        f"{_change(line.shares[FIRST_LEVEL].ratio)} at {labels.level(line, family)}"
        for line in family
        if line.cell.fault is Fault.HEALTHY and line.first is not line and not line.is_uncertain
    ]
    first = labels.level(family[0].shares[FIRST_LEVEL].baseline, family)
    return f"With all servers healthy, {who} is {' and '.join(changes)}, compared with {first}." if changes else ""


def _change(speed: Spread) -> str:
    change = speed.value - 1
    if not round(change, 2) or speed.low <= 1 <= speed.high:
        return "about as fast"
    return f"{abs(change):.0%} {'faster' if change > 0 else 'slower'}"


def of_faults(who: str, family: Sequence[Line]) -> str:
    """Return the speed under each fault whose shares are all conclusive, and the longest stall."""
    speeds = []
    highest = 0.0
    for fault, servers in _FAULTY_SERVERS.items():
        shares = [line.shares[HEALTHY] for line in family if line.cell.fault is fault and HEALTHY in line.shares]
        if shares and not any(share.is_uncertain for share in shares):
            values = sorted(share.ratio.value for share in shares)
            highest = max(highest, values[-1])
            speeds.append(f"{' to '.join(dict.fromkeys((f'{values[0]:.0%}', f'{values[-1]:.0%}')))} with {servers}")
    caveat = " (more than 100% may be chance)" if round(highest, 2) > 1 else ""
    found = [f"Against the same level when healthy, {who} runs at {' and at '.join(speeds)}{caveat}."] * bool(speeds)
    stalls = [line.stall_ms for line in family if line.stall_ms and line.cell.fault is not Fault.HEALTHY]
    if stalls and family[0].case.workload != COMMAND:
        found.append(f"The longest stall under a fault was {max(stalls):,.0f} ms.")
    return " ".join(found)


def of_lies(lines: Sequence[Line]) -> str:
    """Return how many lies the jobs have withstood, if any.  qunfs cannot check the result of a user's command."""
    lies = sum(line.lies for line in lines if not line.part)
    outcome = "The command succeeded" if lines[0].case.workload == COMMAND else "All results were right"
    return f"{outcome} despite {counted(lies, 'lie')}." if lies else ""


def warnings(lines: Sequence[Line]) -> list[str]:
    """Return each warning once."""
    found = [plain(warning) for line in lines for warning in _warnings(line)]
    if 2 * sum(line.is_disturbed for line in lines) > len(lines):
        found.append("Other programs disturbed most of these runs. Measure again on an idle machine.")
    return [*dict.fromkeys(found)]


def _warnings(line: Line) -> Iterator[str]:
    facts = line.facts
    if facts.in_memory and line.cell.b is not None:
        yield (
            f"The servers kept their data in memory ({facts.file_system}), where fsync does nothing. "
            "Put them on a disk, as with --in."
        )
    if line.origin.versions.get("compiled") is False:
        yield (
            "qunfs ran uncompiled, which is slower. "
            "To compile it, run ./scripts/setup or pip install with a C compiler and without QUNFS_PURE."
        )
    if facts.shares_hosts and line.cell.hosts:
        yield f"At {labels.level(line)}, a server shared its host with another or with the client. List more hosts."
    for problem in facts.problems:
        yield f"In {line.cell.cluster}: {problem.get('summary')}."
    if line.is_hardly_used:
        yield "The command hardly used the mount. Check that it does its work in its working directory."
    if line.figures.extra.get("left_running"):
        yield (
            '! The command left processes running, which were killed, so their work is missing. End it with "wait". '
            'In sh, "&>FILE" starts a background job: write ">FILE 2>&1".'
        )
