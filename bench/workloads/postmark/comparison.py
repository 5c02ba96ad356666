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


def run_once(target: BenchmarkTarget, scratch: Path, **run_options: Any) -> Figures:
    """Run PostMark once on new mounts of a file system, under its fault, and return the record.  Raises LocalError."""
    config = target.configuration

    def once(strike: FaultScope) -> Figures:
        each = {
            **run_options,
            "repeat": 1,
            "attempts": 1,
            "judge": partial(adjust_disturbance, target),
            "strike": strike,
        }
        with target.mounted() as serving:
            if config["b"] is None:
                return {**config, **mounted.on_directory(target.root, scratch, config["variant"], serving, **each)}
            top, *beside = _directories(target)
            each |= {"clocks": target.clocks, "beside": beside}
            return mounted.measure(config, top, scratch, servers=target.servers, clients=lambda: serving, **each)

    return target.trial(once)


def _directories(target: BenchmarkTarget) -> list[Path]:
    """Return a directory on each mount.  They cannot share one, because every PostMark uses the same names."""
    if not target.more_roots:
        return [target.root]
    found = [root / f"rank-{rank}" for rank, root in enumerate([target.root, *target.more_roots])]
    for directory in found:
        directory.mkdir(exist_ok=True)
    return found


def in_turns(
    targets: Sequence[BenchmarkTarget], scratch: Path, repeat: int, step: OnProgress, **run_options: Any
) -> list[Figures]:
    """Run PostMark ``repeat`` times on each file system in ``targets``, and return one result record for each.

    The first must be a qunfs mount.  Raises LocalError if PostMark reports errors or wrong counts, or if a mount fails.
    """

    def turn(target: BenchmarkTarget, _round: int) -> list[Figures]:
        return [
            undisturbed(
                partial(run_once, target, scratch, **run_options), run_options["attempts"], run_options["on_progress"]
            )
        ]

    def set_ratios(records: Sequence[Figures]) -> None:
        runs = [record["runs"][0] for record in records]
        set_shares([target.configuration for target in targets], runs)
        for record, run in zip(records, runs, strict=True):
            if record["b"] is None:
                run["share_of_this"] = runs[0][f"share_of_{record['variant']}"]

    turns = [(name_of(target.configuration), partial(turn, target)) for target in targets]
    return in_rounds(repeat, turns, lambda what: step(f"PostMark: {what}"), set_ratios)
