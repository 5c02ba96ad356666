"""Configurations that take turns.  A shared machine changes its speed, so ratios are taken within each round."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from statistics import median
from typing import Final, NamedTuple

from qunfs.bench.harness.document import Figures, record, significant
from qunfs.bench.harness.runs import Tell
from qunfs.protocol.model.errors import LocalError

Turn = Callable[[int], Sequence[Figures]]
"""What a contestant does in the round of a number, from 1: the same records each time, each of one run."""

PARTS: Final = 5
"""A series of rounds is cut into this many consecutive parts, to see how well a ratio repeats."""
ROUNDS_MIN: Final = 3
"""Fewer rounds may agree by chance."""
SPREAD_MAX: Final = 0.15
"""A ratio supports no conclusion if one of its parts is further from it than this."""


class Ratio(NamedTuple):
    """The median of the ratios within rounds, and the lowest and highest median of a part of the rounds."""

    value: float
    low: float
    high: float
    rounds: int

    @property
    def strays(self) -> float:
        """The greatest distance of a part from the value, as a share of the value."""
        return max(self.high - self.value, self.value - self.low) / self.value if self.value else 0.0

    @property
    def is_steady(self) -> bool:
        """Whether the parts agree.  A single round agrees with itself."""
        return self.strays <= SPREAD_MAX

    @property
    def is_conclusive(self) -> bool:
        """Whether the parts agree, and there are enough rounds for that to mean something."""
        return self.is_steady and self.rounds >= ROUNDS_MIN


def ratio_of(ours: Sequence[float], theirs: Sequence[float]) -> Ratio:
    """Compare two series that have a value for each round."""
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    count, cuts = len(ratios), min(PARTS, len(ratios))
    parts = [median(ratios[count * part // cuts : count * (part + 1) // cuts]) for part in range(cuts)]
    return Ratio(median(ratios), min(parts), max(parts), count)


def in_rounds(
    repeat: int,
    turns: Sequence[tuple[str, Turn]],
    step: Tell,
    set_ratios: Callable[[Sequence[Figures]], object] = lambda _: None,
) -> list[Figures]:
    """Have named contestants take their turns, round after round; their records over all rounds.

    ``set_ratios`` is given the records of each round.  Raises LocalError that names the turn which failed.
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
    """Errors of the block become a LocalError that says what was going on."""
    try:
        yield
    except (LocalError, OSError) as error:
        raise LocalError(f"{what}: {error}") from error


def set_ratio(name: str, run: Figures, yardstick: Figures) -> None:
    """Note in a run how fast it was beside another; unknown when the other got nothing done."""
    run[name] = significant(run["ops_per_s"] / yardstick["ops_per_s"]) if yardstick["ops_per_s"] else None


def over_rounds(rounds: Sequence[Sequence[Figures]]) -> list[Figures]:
    """A record for each configuration, from rounds that each have a record of one run for each, in the same order."""
    return [_together(turns) for turns in zip(*rounds, strict=True)]


def _together(turns: Sequence[Figures]) -> Figures:
    first, runs = turns[0], [one["runs"][0] for one in turns]
    configuration = {name: value for name, value in first.items() if name not in (*runs[0], "repeat", "runs")}
    unknown = {name: None for name in runs[0] if all(name in one and one[name] is None for one in turns)}
    return record(configuration, runs, **unknown)
