"""The floor under a mount: PostMark on it, on a plain passthrough and on the directory beneath, in turns (Table 4).

A machine that others share changes its speed from minute to minute, so that shares are taken within each turn.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from qunfs.bench.harness import mounting
from qunfs.bench.harness.document import Figures
from qunfs.bench.harness.rounds import Turn, in_rounds, set_ratio
from qunfs.bench.harness.runs import Servers, Tell
from qunfs.bench.system import System, remount
from qunfs.bench.workloads.postmark import mounted

NOCTO: Final = "fuse, nocto"


def in_turns(
    system: System,
    servers: Servers,
    variants: dict[str, str],
    timeout_s: float,
    repeat: int,
    step: Tell,
    **given: Any,
) -> list[Figures]:
    """The records of a system mounted with each variant's options, of a passthrough and of a directory.

    Raises LocalError when PostMark met errors or counted wrong, or something cannot be mounted.
    """
    below, top = mounting.passthrough_directories(system.scratch)

    def on_mount(variant: str, _round: int) -> list[Figures]:
        remount(system, variants[variant])
        return [mounted.on_mount(system, servers, variant=variant, repeat=1, **given)]

    def on_passthrough(_round: int) -> list[Figures]:
        with mounting.passed_through(below, top, timeout_s) as pid:
            return [mounted.on_directory(top, system.scratch, "passthrough", [pid], repeat=1, **given)]

    turns: list[tuple[str, Turn]] = [
        *((f"b={system.cluster.b}, {variant}", partial(on_mount, variant)) for variant in variants),
        ("passthrough", on_passthrough),
        ("directory", lambda _: [mounted.on_directory(below, system.scratch, "directory", repeat=1, **given)]),
    ]
    return in_rounds(repeat, turns, lambda what: step(f"PostMark: {what}"), _set_shares)


def _set_shares(records: Sequence[Figures]) -> None:
    """What each mount does of what the two yardsticks do."""
    for yardstick in records[-2:]:
        for one in records[:-2]:
            set_ratio(f"share_of_{yardstick['variant']}", one["runs"][0], yardstick)
        yardstick["runs"][0]["share_of_this"] = records[0]["runs"][0][f"share_of_{yardstick['variant']}"]
