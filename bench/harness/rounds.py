"""Measure several configurations alternately, in rounds.

The speed of a shared machine drifts, so ratios are computed only between runs of the same round.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from statistics import median
from typing import Any, Final, NamedTuple

from qunfs.bench.harness.result_format import Figures, record, significant
from qunfs.bench.harness.runs import OnProgress
from qunfs.protocol.model.errors import LocalError

Turn = Callable[[int], Sequence[Figures]]
"""A function that measures one of the systems under comparison once, given the round number (from 1).

It returns result records of the same configurations in every round, each with a single run.
"""

PARTS: Final = 5
"""Number of consecutive groups that the measurement rounds are split into to check that a ratio is reproducible."""
ROUNDS_MIN: Final = 3
"""Minimum number of measurement rounds for a conclusive speed ratio.  Fewer rounds may agree by chance."""
SPREAD_MAX: Final = 0.15
"""Maximum relative deviation of any group of rounds from the overall ratio.  Beyond it, the ratio is inconclusive."""


class Ratio(NamedTuple):
    """A ratio between two measured series, with its spread.

    From :func:`ratio_of`, ``value`` is the median of the per-round ratios, and ``low`` and ``high`` are the lowest and
    highest medians among consecutive groups of rounds.
    """

    value: float
    low: float
    high: float
    rounds: int

    @property
    def deviation(self) -> float:
        """The larger distance of ``low`` or ``high`` from ``value``, as a fraction of ``value``."""
        if not self.value:
            return 0.0
        return max(self.high - self.value, self.value - self.low) / self.value

    @property
    def is_steady(self) -> bool:
        """True if ``low`` and ``high`` are within ``SPREAD_MAX`` of ``value``, as they always are for one round."""
        return self.deviation <= SPREAD_MAX

    @property
    def is_conclusive(self) -> bool:
        """True if the spread is small and there are at least ``ROUNDS_MIN`` rounds."""
        return self.is_steady and self.rounds >= ROUNDS_MIN


def ratio_of(ours: Sequence[float], theirs: Sequence[float]) -> Ratio:
    """Return the ratio of ``ours`` to ``theirs``, two series with one value per round."""
    ratios = [our / their for our, their in zip(ours, theirs, strict=True)]
    count = len(ratios)
    cuts = min(PARTS, len(ratios))
    parts = [median(ratios[count * part // cuts : count * (part + 1) // cuts]) for part in range(cuts)]
    return Ratio(median(ratios), min(parts), max(parts), count)


def ratio_of_runs(
    ours: Mapping[str, Any], theirs: Mapping[str, Any], figure: Callable[[Mapping[str, Any]], float | None]
) -> Ratio | None:
    """Return the ratio of a figure in two result records, with the spread of their runs, or None if either lacks it."""
    value = figure(ours)
    baseline = figure(theirs)
    if value is None or not baseline:
        return None
    our_runs = [*filter(None, map(figure, ours["runs"]))] or [value]
    their_runs = [*filter(None, map(figure, theirs["runs"]))] or [baseline]
    rounds = min(len(our_runs), len(their_runs))
    if len(our_runs) != len(their_runs):  # The runs cannot be paired by round, so assume the widest possible spread.
        our_runs = [min(our_runs), max(our_runs)]
        their_runs = [max(their_runs), min(their_runs)]
    ratios = [value / baseline, *(our / their for our, their in zip(our_runs, their_runs, strict=True))]
    return Ratio(ratios[0], min(ratios), max(ratios), rounds)


def in_rounds(
    repeat: int,
    turns: Sequence[tuple[str, Turn]],
    step: OnProgress,
    set_ratios: Callable[[Sequence[Figures]], object] = lambda _: None,
) -> list[Figures]:
    """Run each named measurement once per round, and return one merged result record per configuration.

    ``set_ratios`` is called with the records of each round.  Raises LocalError naming the measurement that failed.
    """
    rounds = []
    for number in range(1, repeat + 1):
        records: list[Figures] = []
        for name, turn in turns:
            what = f"{name}, round {number} of {repeat}"
            step(what)
            with blamed_on(what):
                records += turn(number)
        set_ratios(records)
        rounds.append(records)
    return over_rounds(rounds)


@contextlib.contextmanager
def blamed_on(what: str) -> Iterator[None]:
    """Re-raise a LocalError or OSError from the ``with`` block as a LocalError prefixed with ``what``."""
    try:
        yield
    except (LocalError, OSError) as error:
        raise LocalError(f"{what}: {error}") from error


def set_ratio(name: str, run: Figures, baseline: Figures) -> None:
    """Set ``run[name]`` to the run's throughput divided by the baseline's, or to None if the baseline's is zero."""
    baseline_per_s = baseline["ops_per_s"]
    run[name] = significant(run["ops_per_s"] / baseline_per_s) if baseline_per_s else None


def over_rounds(rounds: Sequence[Sequence[Figures]]) -> list[Figures]:
    """Merge the rounds into one result record per configuration.

    Each round must have one single-run record per configuration, in the same order.
    """
    return [_merge(turns) for turns in zip(*rounds, strict=True)]


def _merge(turns: Sequence[Figures]) -> Figures:
    """Merge single-run records of the same configuration into one record."""
    first = turns[0]
    runs = [result["runs"][0] for result in turns]
    configuration = {name: value for name, value in first.items() if name not in (*runs[0], "repeat", "runs")}
    # Fields that are None in every round's record stay None, even if the runs have values for them.
    unknown = {name: None for name in runs[0] if all(name in result and result[name] is None for result in turns)}
    return record(configuration, runs, **unknown)
