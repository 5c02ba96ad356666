"""Compare PostMark on qunfs mounts, a FUSE passthrough, its backing directory and other file systems.

This corresponds to Table 4 of the Q/U paper.  The speed of a shared machine varies from minute to minute, so the runs
alternate and ratios are computed per round.
"""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.rounds import in_rounds
from qunfs.bench.harness.runs import FaultScope, OnProgress, undisturbed
from qunfs.bench.harness.targets import BenchmarkTarget, adjust_disturbance, name_of, set_shares
from qunfs.bench.workloads.postmark import mounted

NOCTO: Final = "fuse, nocto"


def run_once(place: BenchmarkTarget, scratch: Path, **given: Any) -> Figures:
    """Run PostMark once on new mounts of a file system, under its fault, and return the record.  Raises LocalError."""
    made = place.configuration

    def once(strike: FaultScope) -> Figures:
        each = {**given, "repeat": 1, "attempts": 1, "judge": partial(adjust_disturbance, place), "strike": strike}
        with place.mounted() as serving:
            if made["b"] is None:
                return {**made, **mounted.on_directory(place.root, scratch, made["variant"], serving, **each)}
            top, *beside = _directories(place)
            each |= {"clocks": place.clocks, "beside": beside}
            return mounted.measure(made, top, scratch, servers=place.servers, clients=lambda: serving, **each)

    return place.trial(once)


def _directories(place: BenchmarkTarget) -> list[Path]:
    """Return a directory on each mount.  They cannot share one, because every PostMark uses the same names."""
    if not place.more_roots:
        return [place.root]
    found = [root / f"rank-{rank}" for rank, root in enumerate([place.root, *place.more_roots])]
    for directory in found:
        directory.mkdir(exist_ok=True)
    return found


def in_turns(
    places: Sequence[BenchmarkTarget], scratch: Path, repeat: int, step: OnProgress, **given: Any
) -> list[Figures]:
    """Run PostMark ``repeat`` times on each file system in ``places``, and return one result record for each.

    The first must be a qunfs mount.  Raises LocalError if PostMark reports errors or wrong counts, or if a mount fails.
    """

    def turn(place: BenchmarkTarget, _round: int) -> list[Figures]:
        return [undisturbed(partial(run_once, place, scratch, **given), given["attempts"], given["on_progress"])]

    def set_ratios(records: Sequence[Figures]) -> None:
        runs = [one["runs"][0] for one in records]
        set_shares([place.configuration for place in places], runs)
        for one, run in zip(records, runs, strict=True):
            if one["b"] is None:
                run["share_of_this"] = runs[0][f"share_of_{one['variant']}"]

    turns = [(name_of(place.configuration), partial(turn, place)) for place in places]
    return in_rounds(repeat, turns, lambda what: step(f"PostMark: {what}"), set_ratios)
