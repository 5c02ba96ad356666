"""The floor under a mount: PostMark on it, on a plain passthrough and on the directory beneath, in turns (Table 4).

A machine that others share changes its speed from minute to minute, so that shares are taken within each turn.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from qunfs.bench import mounted
from qunfs.bench.measuring.document import Figures
from qunfs.bench.measuring.rounds import over_rounds
from qunfs.bench.measuring.runs import Servers
from qunfs.bench.system import System, remount

NOCTO: Final = "fuse, nocto"


def in_turns(
    system: System,
    servers: Servers,
    variants: dict[str, str],
    timeout_s: float,
    repeat: int,
    step: Callable[[str], object],
    **given: Any,
) -> list[Figures]:
    """The records of a system mounted with each variant's options, of a passthrough and of a directory.

    Raises LocalError when PostMark met errors or counted wrong, or something cannot be mounted.
    """
    below, top = system.scratch / "below", system.scratch / "passthrough"
    below.mkdir()
    top.mkdir()
    turns: list[list[Figures]] = []
    for number in range(1, repeat + 1):
        of = f", {number} of {repeat}" if repeat > 1 else ""
        ours: list[Figures] = []
        for variant, options in variants.items():
            remount(system, options)
            step(f"b={system.cluster.b}: PostMark on the mount{variant.removeprefix('fuse')}{of}")
            ours.append(mounted.on_mount(system, servers, variant=variant, repeat=1, **given))
        step(f"PostMark on a plain pyfuse3 passthrough{of}")
        with mounted.passed_through(below, top, timeout_s) as pid:
            passed = mounted.on_directory(top, system.scratch, "passthrough", [pid], repeat=1, **given)
        step(f"PostMark on the directory underneath{of}")
        others = [passed, mounted.on_directory(below, system.scratch, "directory", repeat=1, **given)]
        turns.append(_with_shares(ours, others))
    return over_rounds(turns)


def _with_shares(ours: Sequence[Figures], others: Sequence[Figures]) -> list[Figures]:
    """What a mount does of what the others do, in one turn."""
    for other in others:
        for one in ours:
            one["runs"][0][f"share_of_{other['variant']}"] = round(one["ops_per_s"] / other["ops_per_s"], 4)
        other["runs"][0]["share_of_this"] = round(ours[0]["ops_per_s"] / other["ops_per_s"], 4)
    return [*ours, *others]
