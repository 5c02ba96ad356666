"""Configurations that take turns.  A shared machine changes its speed, so ratios are taken within each round."""

from collections.abc import Sequence

from qunfs.bench.measuring.document import Figures, record, significant


def set_ratio(name: str, run: Figures, yardstick: Figures) -> None:
    """Note in a run how fast it was beside another; unknown when the other got nothing done."""
    run[name] = significant(run["ops_per_s"] / yardstick["ops_per_s"]) if yardstick["ops_per_s"] else None


def over_rounds(rounds: Sequence[Sequence[Figures]]) -> list[Figures]:
    """A record for each configuration, from rounds that each have a record of one run for each, in the same order."""
    return [_together(turns) for turns in zip(*rounds, strict=True)]


def _together(turns: Sequence[Figures]) -> Figures:
    first, runs = turns[0], [one["runs"][0] for one in turns]
    configuration = {name: value for name, value in first.items() if name not in (*runs[0], "repeat", "runs")}
    unknown = {name: None for name in runs[0] if name in first and first[name] is None}
    return record(configuration, runs, **unknown)
