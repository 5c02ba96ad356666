"""Summarize rows into lines.  This is the only place that computes a median, a ratio, a spread or a doubt.

A *line* has the rows of one case on one cell.  Its *shares* are its speed divided by that of other lines, its
*baselines*.  A ratio between two builds, machines or workloads would pass for the cost of a fault level.  So lines are
divided only within a *comparison* (:func:`_comparisons`), and only if they differ in nothing but what the share is
about (:data:`_BASELINES`).

The speed of a machine drifts, so a share is the median of the ratios within rounds.  Time slices are much closer to
each other than longer runs, and give the share wherever all levels have them.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence, Set
from dataclasses import asdict, dataclass, field
from functools import cached_property
from statistics import median
from typing import Any, Final, NamedTuple

from msgspec import Struct, structs

from qunfs.bench.rows import COMMAND, Case, Cell, Facts, Fault, Figures, Kind, Origin, Row, significant

ROUNDS_MIN: Final = 3
"""Fewest rounds for a conclusive share.  Fewer may agree by chance."""
SPREAD_MAX: Final = 0.15
"""How far any fifth of the rounds may be from a conclusive share, and how much a fixed amount of work may vary."""
FIRST_LEVEL: Final = "share_of_first_level"
HEALTHY: Final = "share_of_healthy"
_GROUPS: Final = 5
_STRAY_CALLS: Final = 20
"""Reads and writes by which even a tiny job varies, as when a pipe delivers its bytes in other pieces."""
_TELLING_CALLS: Final = 1000
"""Fewer reads and writes may be only those of the programs' starts."""
_EXACT: Final = 1.01
_STRAY_CPU_S: Final = 0.05
_SLEEP_MIN_S: Final = 0.2
"""A shorter command is not taken to sleep, since starting its programs may take that long."""
_SLOWDOWN_MIN: Final = 1.5
"""A command whose healthy runs differ by this factor does not run for a set time."""


class Spread(NamedTuple):
    """The median of a figure over some rounds, and how far it has varied."""

    value: float
    low: float
    high: float
    rounds: int


class Share(NamedTuple):
    """A line's figure divided by that of its baseline."""

    ratio: Spread
    baseline: Line
    is_uncertain: bool
    by_round: Mapping[int, float]
    """The ratio in each round, or nothing if the two did not take turns."""


@dataclass(eq=False, kw_only=True)
class Line:
    """All rows of a case, or of one part of it, on a cell."""

    origin: Origin
    case: Case
    cell: Cell
    part: str
    facts: Facts
    runs: Sequence[Row]
    slices: Sequence[Row]
    figures: Figures
    """The medians of the longer runs, or of the slices if all those were left out."""
    comparison: Origin
    """The first origin of the lines with which this one may be compared."""
    plain: Line | None = None
    """A user's command in a plain directory."""
    is_sliced: bool = False
    """Whether ``value`` and the shares come from the slices."""
    value: Spread | None = None
    """The command's metric or seconds, or else the operations per second."""
    shares: dict[str, Share] = field(default_factory=dict)
    """The shares by their names in the JSON."""
    why_no_share: str = ""
    added_ms: float | None = None
    """How much longer a PostMark transaction takes than at the first level."""
    is_peak: bool = False
    """Whether it is the fastest of several numbers of clients."""

    @property
    def first(self) -> Line | None:
        """The healthy line of the lowest level, if this one has a share of it."""
        return self.shares[FIRST_LEVEL].baseline if FIRST_LEVEL in self.shares else None

    @property
    def is_uncertain(self) -> bool:
        """Whether its share of the first level rests on too few rounds, or varies too much."""
        return FIRST_LEVEL in self.shares and self.shares[FIRST_LEVEL].is_uncertain

    @property
    def is_disturbed(self) -> bool:
        """Whether other programs disturbed any of its rows."""
        return any(row.figures.disturbed for row in (*self.runs, *self.slices))

    @property
    def unit(self) -> Hashable:
        """A key that is equal for lines whose values have the same unit."""
        if (metric := self.figures.metric) is None:
            return None
        # Releases that did not record the unit still made sure that it was the same in all runs of a command.
        return metric.name, metric.less_is_better, self.origin if metric.unit is None else metric.unit

    @property
    def stall_ms(self) -> float | None:
        """The longest operation of any run."""
        each = (row.figures.stall_ms or (row.figures.latency_us.max or 0) / 1000 for row in self.runs)
        return max(each, default=0) or None

    @property
    def lies(self) -> int:
        """The false replies of replicas and block servers in all runs."""
        return int(sum((row.figures.lies or 0) + (row.figures.block_lies or 0) for row in self.runs))

    @property
    def is_hardly_used(self) -> bool:
        """Whether a user's command gave the mount little more work than a log file would."""
        figures = self.figures
        if self.case.workload != COMMAND or self.cell.b is None or figures.round_trips_per_op is None:
            return False
        mount_us = figures.mount_cpu_us_per_op or figures.client_cpu_us_per_op or 0
        return mount_us / 1e6 / max(1, figures.seconds or 0) < (0.05 if figures.round_trips_per_op < 20 else 0.01)

    @cached_property
    def conditions(self) -> Mapping[str, object]:
        """All that decides the speed, by name.  A user's cluster stands for its durability and contents."""
        own = asdict(self.case) | structs.asdict(self.cell) | {"is_temporary": not self.cell.cluster}
        own |= dict.fromkeys(("durability", "contents") if self.cell.cluster else ())
        return own | {"settings": None} | {f"settings.{name}": value for name, value in self.case.settings.items()}


def grouped[T, K](items: Iterable[T], key: Callable[[T], K]) -> dict[K, list[T]]:
    """Return the items by their keys, in the order in which those first occur."""
    groups: dict[K, list[T]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return groups


def summarize(rows: Sequence[Row]) -> list[Line]:
    """Return the lines of the measured rows, those with servers first."""
    lines = [*map(_line, grouped(rows, _identity).values())]
    plain = {(line.origin, line.case): line for line in lines if _is_plain(line)}
    lines = [line for line in lines if not _is_plain(line)]
    lines.sort(key=lambda line: [*Kind].index(line.cell.kind) if line.cell.b is None else -1)
    for line in lines:
        line.plain = plain.get((line.origin, line.case))
    for comparison in _comparisons(lines):
        for line in comparison:
            line.comparison = comparison[0].origin
        for of_part in grouped(comparison, lambda line: line.part).values():
            _compare(sorted(of_part, key=_rank))
    return lines


def _identity(row: Row) -> Hashable:
    """Return a key that is equal for the rows of a line.  A user's cluster may have any number of dead servers."""
    metric = row.figures.metric and structs.replace(row.figures.metric, value=0)
    return row.origin, row.case, row.cell, row.part, metric, len(row.facts.struck) if row.cell.cluster else 0


def _is_plain(line: Line) -> bool:
    return line.case.workload == COMMAND and line.cell.kind is Kind.DIRECTORY and not line.cell.directory


def _line(rows: Sequence[Row]) -> Line:
    runs = [row for row in rows if not row.is_slice]
    worst = max(rows, key=lambda row: len(row.facts.struck))
    problems = {(str(one.get("code")), str(one.get("server"))): one for row in rows for one in row.facts.problems}
    return Line(
        origin=worst.origin,
        case=worst.case,
        cell=worst.cell,
        part=worst.part,
        facts=structs.replace(worst.facts, problems=(*problems.values(),)),
        runs=runs,
        slices=[row for row in rows if row.is_slice],
        figures=_middle([row.figures for row in runs or rows]),
        comparison=worst.origin,
    )


def _middle(values: Sequence[Any]) -> Any:
    """Return the medians of figures, field by field.  A flag is set if it ever was, and text stays if it is alike."""
    known = [value for value in values if value is not None]
    match known[0] if known else None:
        case Struct() as first:
            return structs.replace(first, **_middle([*map(structs.asdict, known)]))
        case Mapping():
            names = dict.fromkeys(name for figures in known for name in figures)
            return frozendict({name: _middle([figures.get(name) for figures in known]) for name in names})
        case bool():
            return any(known)
        case int() | float():
            return significant(median(value for value in known if not isinstance(value, str)))
    return known[0] if len(set(known)) == 1 else None


def _comparisons(lines: Sequence[Line]) -> list[list[Line]]:
    """Join the origins that have the same build, machine, disk and transport, unless one measures a cell again."""

    def surroundings(some: Sequence[Line]) -> Hashable:
        temporary = [line for line in some if line.cell.b is not None and not line.cell.cluster and line.runs]
        places = {(one.facts.file_system, one.facts.in_memory, one.figures.unix_connections == 0) for one in temporary}
        return some[0].origin.details, frozenset(places)

    def cells(some: Sequence[Line]) -> set[Hashable]:
        return {(line.case, line.cell, len(line.facts.struck)) for line in some}

    comparisons: list[list[Line]] = []
    for own in grouped(lines, lambda line: line.origin).values():
        for others in comparisons:
            if surroundings(others) == surroundings(own) and cells(others).isdisjoint(cells(own)):
                others += own
                break
        else:
            comparisons.append(own)
    return comparisons


def _value_of(row: Row) -> float | None:
    if row.figures.metric:
        return row.figures.metric.value
    return row.figures.seconds if row.case.workload == COMMAND else row.figures.ops_per_s


def _speed_of(row: Row) -> float | None:
    """Return a row's value such that more is better, or None if it cannot be divided."""
    value = _value_of(row)
    if not row.figures.metric and row.case.workload != COMMAND:
        return value
    if value is None or value <= 0:
        return None
    return value if row.figures.metric and not row.figures.metric.less_is_better else 1 / value


class _Baseline(NamedTuple):
    """How to find a line's baseline: it is the first line, in the order of :func:`_rank`, that fits."""

    may_differ: Set[str]
    fits: Callable[[Line, Line], bool]
    """Takes the line and the candidate."""
    may_be_itself: bool = False


def _is_healthy(_: Line, theirs: Line) -> bool:
    return theirs.cell.b is not None and theirs.cell.fault is Fault.HEALTHY


def _other_file_system(name: str) -> _Baseline:
    def fits(ours: Line, theirs: Line) -> bool:
        is_compared = ours.cell.b is not None or bool(ours.cell.rival and theirs.cell.rival)
        has_delay = theirs.cell.delay_ms in (0, ours.cell.delay_ms)
        return is_compared and has_delay and (theirs.cell.rival or theirs.cell.kind) == name

    return _Baseline({*Cell.__struct_fields__, "is_temporary"} - {"mounts"}, fits)


def _named_variant(line: Line) -> _Baseline:
    """Return the rule for ``Case.baseline``.  A setting may differ only if the baseline lacks it, or has it as 0."""

    def fits(ours: Line, theirs: Line) -> bool:
        settings = {(name, value) for name, value in theirs.case.settings.items() if value}
        return theirs.case.variant == ours.case.baseline and settings <= ours.case.settings.items()

    return _Baseline({"variant", "baseline", *(f"settings.{name}" for name in line.case.settings)}, fits, True)


_BASELINES: Final = {
    FIRST_LEVEL: _Baseline({"b", "t", "fault", "cluster"}, _is_healthy, may_be_itself=True),
    HEALTHY: _Baseline({"fault"}, _is_healthy),
    "share_of_async": _Baseline({"durability"}, lambda _, theirs: theirs.cell.durability == "async"),
    "share_of_local": _Baseline({"contents"}, lambda _, theirs: theirs.cell.contents == "local"),
    "share_of_least_delay": _Baseline({"delay_ms"}, lambda _, theirs: theirs.cell.b is not None),
    "share_of_pbft": _Baseline({"kind", "contents"}, lambda _, theirs: theirs.cell.kind is Kind.PBFT),
    "share_of_passthrough": _other_file_system(Kind.PASSTHROUGH),
    "share_of_directory": _other_file_system(Kind.DIRECTORY),
    "speedup": _Baseline(
        {"clients", "processes", "mounts", "settings.connections"},
        lambda ours, theirs: theirs is ours or theirs.case.clients < ours.case.clients,
        may_be_itself=True,
    ),
}
OF_A_VARIANT: Final[Mapping[str, Callable[[Row], float | None]]] = {
    "goodput_share": _speed_of,
    "p99_share": lambda row: row.figures.latency_us.p99,
    "longest_wait_share": lambda row: row.figures.latency_us.max,
}
"""The shares of a case that names its baseline, with the figures that they divide."""


def _rank(line: Line) -> tuple[float | str, ...]:
    """Order lines from the easiest to the hardest.  But another file system comes first with its longest delay."""
    cell = line.cell
    delay_ms = -cell.delay_ms if cell.b is None else cell.delay_ms
    return cell.b or 0, cell.t or 0, delay_ms, line.case.clients, cell.cluster or ""


def _compare(lines: Sequence[Line]) -> None:
    """Set the values and shares of the lines of a comparison, which are ordered by their rank."""
    rules = _BASELINES | {f"share_of_{name}": _other_file_system(name) for one in lines if (name := one.cell.rival)}
    baselines = {line: _baselines_of(line, lines, rules) for line in lines}
    for family in grouped(lines, lambda line: baselines[line].get(FIRST_LEVEL, line)).values():
        is_sliced = all(line.slices and line.origin == family[0].origin for line in family)
        for line in family:
            line.is_sliced = is_sliced or not line.runs
            line.value = _value(line)
    for same in grouped(lines, lambda line: (line.case, line.cell.mounts, line.unit)).values():
        why_not = _why_seconds_tell_nothing(same)
        for line in same:
            line.why_no_share = why_not
    divisible = [line for line in lines if not line.why_no_share]
    for name in (*rules, *OF_A_VARIANT):  # The shares of the first level come first, since others may need them.
        for line in divisible:
            baseline = baselines[line].get(name)
            if baseline in divisible and (share := _share(line, baseline, OF_A_VARIANT.get(name, _speed_of))):
                line.shares[name] = share
    for line in divisible:
        if line.first:
            _derive(line, line.first)
        elif line.cell.b is not None and line.value:
            line.why_no_share = _why_no_share(line, baselines[line].get(FIRST_LEVEL))
    scaling = [line for line in lines if "speedup" in line.shares]
    for loads in grouped(scaling, lambda line: line.shares["speedup"].baseline).values():
        # Where clients were measured with and without connections of their own, the peak is one of those with them.
        by_clients = grouped(loads, lambda line: (line.case.clients, line.cell.mounts)).values()
        most = [max(same, key=lambda line: int(line.case.settings.get("connections") or 0)) for same in by_clients]
        max(most, key=lambda line: line.shares["speedup"].ratio.value).is_peak = True


def _baselines_of(line: Line, lines: Sequence[Line], rules: Mapping[str, _Baseline]) -> dict[str, Line]:
    differences = {other: {name for name, _ in line.conditions.items() ^ other.conditions.items()} for other in lines}
    named = dict.fromkeys(OF_A_VARIANT if line.case.baseline else (), _named_variant(line))
    found = {}
    for name, rule in {**rules, **named}.items():
        alike = [other for other in lines if differences[other] <= rule.may_differ]
        baseline = next((other for other in alike if rule.fits(line, other)), None)
        is_trivial = name == "speedup" and all(one.case.clients <= line.case.clients for one in alike)
        if baseline and (baseline is not line or (rule.may_be_itself and not is_trivial)):
            found[name] = baseline
    return found


def _why_seconds_tell_nothing(lines: Sequence[Line]) -> str:
    """Return why the times of a user's command must not be divided, if they must not.

    A command that runs for a set time does less work where it is slower.  A build does the same work everywhere, even
    if no level slows it down.
    """
    if lines[0].case.workload != COMMAND or lines[0].figures.metric:
        return ""
    plain = [line.plain for line in lines if line.plain and line.plain.cell.mounts == line.cell.mounts]
    # A stall can prolong any run.
    healthy = [line for line in (*lines, *plain) if line.cell.fault is Fault.HEALTHY]
    seconds = [line.figures.seconds or 0 for line in healthy]
    shortest_s, longest_s = min(seconds, default=0), max(seconds, default=0)
    calls = _calls([*lines, *plain])
    if not calls:  # Unlike times rule out a set time, but like times show nothing.
        unknown = "these results do not show whether the command runs for a fixed time. Measure again, or use --metric"
        return unknown if longest_s < _SLOWDOWN_MIN * shortest_s else ""
    # Another file system has another block size, so the same bytes take another number of calls.  But a command that
    # works until its time is up does not make the very same number in all runs on qunfs.
    ours = _calls([line for line in lines if line.cell.b is not None])
    is_exact = len(ours) > 1 and max(ours) <= _EXACT * min(ours)
    is_counted = min(calls) >= _TELLING_CALLS
    if max(calls) > (1 + SPREAD_MAX) * min(calls) + _STRAY_CALLS and not is_exact:
        work = f"its runs made from {min(calls):,.0f} to {max(calls):,.0f} reads and writes"
    elif any(_has_waited_instead(line, line.plain) for line in lines if line.plain and line.plain in plain):
        work = "in the same time, it used far less processor time than in a plain directory"
    elif not is_counted and _only_waits(healthy, shortest_s, longest_s):
        work = "it hardly reads, writes or computes, and takes the same time everywhere"
    else:
        return ""
    return f"the command may run for a fixed time: {work}. Compare a figure that it prints, with --metric"


def _calls(lines: Sequence[Line]) -> list[float]:
    """Return the reads and writes of each run, or nothing unless all were counted."""
    calls = [row.figures.system_calls for line in lines for row in line.runs]
    return [] if None in calls else [count or 0 for count in calls]


def _cpu_s(line: Line) -> tuple[float, float]:
    """Return the processor time of a user's command, and that of its mounts."""
    mount_s = (line.figures.mount_cpu_us_per_op or 0) / 1e6
    return (line.figures.client_cpu_us_per_op or 0) / 1e6 - mount_s, mount_s


def _has_waited_instead(line: Line, plain: Line) -> bool:
    """Return whether a command did less on a mount in the same time.  This shows work such as stat and mkdir too."""
    is_as_long = (line.figures.seconds or 0) < _SLOWDOWN_MIN * (plain.figures.seconds or 0)
    return is_as_long and _cpu_s(plain)[0] > 2 * _cpu_s(line)[0] + _STRAY_CPU_S


def _only_waits(lines: Sequence[Line], shortest_s: float, longest_s: float) -> bool:
    """Return whether a command sleeps, perhaps beside a process that it then kills, whose work nothing counts."""
    used = [_cpu_s(line) for line in lines if line.cell.b is not None]
    # A mount may have to finish what the killed process has begun, which only the plain directory can show.
    finishing_s = [mount_s / 2 for _, mount_s in used if len(used) < len(lines)]
    added_s = max([SPREAD_MAX * shortest_s, *finishing_s])
    is_idle = shortest_s > _SLEEP_MIN_S and all(own_s < mount_s + _STRAY_CPU_S for own_s, mount_s in used)
    return len(lines) > 1 and is_idle and longest_s - shortest_s < added_s


def _why_no_share(line: Line, first: Line | None) -> str:
    if first is None:
        return "no run with sound servers is among the results. Measure one too, and report both"
    if first.unit != line.unit:
        return "the first level's figure has another unit, or one that was not recorded"
    return "a figure is missing, or not above 0"


def _value(line: Line) -> Spread | None:
    values = [value for row in (line.slices if line.is_sliced else line.runs) if (value := _value_of(row)) is not None]
    if not values:
        return None
    return _spread(values) if line.is_sliced else Spread(median(values), min(values), max(values), len(values))


def _spread(values: Sequence[float]) -> Spread:
    """Return the median, with the lowest and highest median of five consecutive groups, which one outlier leaves be."""
    count = len(values)
    cuts = min(_GROUPS, count)
    groups = [median(values[count * group // cuts : count * (group + 1) // cuts]) for group in range(cuts)]
    return Spread(median(values), min(groups), max(groups), count)


def _widest(ours: Spread, theirs: Spread) -> Spread:
    """Divide figures that were not measured in turns."""
    rounds = min(ours.rounds, theirs.rounds)
    return Spread(ours.value / theirs.value, ours.low / theirs.high, ours.high / theirs.low, rounds)


def _share(line: Line, baseline: Line, figure: Callable[[Row], float | None]) -> Share | None:
    """Divide a figure of two lines.  Return None if their units differ, or any row lacks a figure."""
    is_sliced = line.is_sliced and baseline.is_sliced
    our_rows, their_rows = (one.slices if is_sliced else one.runs for one in (line, baseline))
    ours = [(row.round, value) for row in our_rows if (value := figure(row)) is not None and value >= 0]
    theirs = [(row.round, value) for row in their_rows if (value := figure(row)) is not None and value > 0]
    if line.unit != baseline.unit or not (0 < len(ours) == len(our_rows) and 0 < len(theirs) == len(their_rows)):
        return None
    beside = dict(theirs if line.origin == baseline.origin else ())
    by_round = {round_: value / beside[round_] for round_, value in ours if round_ in beside}
    # Runs that were stored without their rounds count from 1 even if one was left out, so all rounds must match.
    if by_round and (is_sliced or len(by_round) == len(ours) == len(theirs)):
        ratio = _spread([*by_round.values()])
    elif is_sliced and line.first and line.first is baseline.first and baseline.shares[FIRST_LEVEL].ratio.low:
        # Each fault has a pass of its own, and only the first level takes part in all.
        ratio, by_round = _widest(line.shares[FIRST_LEVEL].ratio, baseline.shares[FIRST_LEVEL].ratio), {}
    else:
        ratio, by_round = _widest(*(_spread([value for _, value in side]) for side in (ours, theirs))), {}
    is_steady = max(ratio.high - ratio.value, ratio.value - ratio.low) <= SPREAD_MAX * ratio.value
    return Share(ratio, baseline, line is not baseline and not (is_steady and ratio.rounds >= ROUNDS_MIN), by_round)


def _derive(line: Line, first: Line) -> None:
    """Set the figures that follow from a line's share, in which the machine's drift has cancelled out."""
    share = line.shares[FIRST_LEVEL].ratio
    if first.value is None:
        return
    first_per_s = first.value.value
    if line is not first and line.is_sliced and first.is_sliced:
        line.value = Spread(first_per_s * share.value, first_per_s * share.low, first_per_s * share.high, share.rounds)
    # With several mounts, the inverse of the rate is not the time of a transaction.
    if line.case.workload == "postmark" and line.cell.mounts == line.case.clients == 1 and share.value:
        line.added_ms = added_ms(share.value * first_per_s, first_per_s)


def added_ms(per_s: float, first_per_s: float) -> float:
    """Return how much longer an operation takes at one speed than at another."""
    return significant(1000 / per_s - 1000 / first_per_s)
