"""The options that select fault levels and injected faults, and the table columns that show a fault's effect."""

from collections.abc import Sequence
from typing import Annotated, Final

import typer

from qunfs.bench.commands.options import Numbers, chosen, faults
from qunfs.bench.commands.output import Column, Figures, field, number

FaultyOption = Annotated[
    Numbers | None,
    typer.Option(
        "-t",
        parser=faults,
        metavar="T",
        help="Faulty servers to tolerate, lying ones included, such as 2 or 1-3; B by default.",
    ),
]
UnderOption = Annotated[
    str | None,
    typer.Option(
        "--under",
        metavar="FAULTS",
        help="States to measure, with commas: healthy, dead (T servers die during the run), lying (B begin to lie).",
    ),
]


def faulty_of(b: int, faulty: Sequence[int] | None) -> list[int]:
    """Return the requested numbers t of tolerated faulty servers that are at least ``b``, or by default ``[b]``."""
    return [t for t in faulty or [b] if t >= b]


def faults_of(malevolent: Sequence[int], faulty: Sequence[int] | None, under: str | None) -> list[str]:
    """Parse ``--under``, and return the fault names in the order in which they run.

    Raises typer.BadParameter if the values of b and t do not fit each other or cannot tolerate those faults.
    """
    from qunfs.bench.harness.result_format import DEAD, FAULTS, HEALTHY

    if not faulty_of(max(malevolent), faulty):
        raise typer.BadParameter(f"malevolent servers count as faulty: give -t {max(malevolent)} or more")
    names = [] if under is None else chosen(under, FAULTS, "fault")
    b = min(malevolent)
    if names and HEALTHY not in names and not b and not (DEAD in names and min(faulty_of(b, faulty))):
        raise typer.BadParameter("b=0 tolerates no such fault: add healthy to --under, or a higher level to --faults")
    return [name for name in FAULTS if name in names]


def fault_columns(records: Sequence[Figures]) -> list[Column]:
    """Return the table columns for latency and for the servers' false replies, or [] if no fault was injected."""

    def wait(name: str) -> Column:
        def cell(one: Figures) -> str:
            us = (one.get("latency_us") or {}).get(name)
            ms = one.get("stall_ms") if name == "max" and one.get("stall_ms") else us and us / 1000
            return "<= " * bool(ms and one.get("latency_is_bound")) + number(ms)

        return ("stall ms" if name == "max" else f"{name} ms"), cell

    known = {name for one in records for name in one}
    if "fault" not in known:
        return []
    lies = [(title, field(name, digits=0)) for name, title in _LIES.items() if name in known]
    return [wait("p99"), wait("max"), *lies]


_LIES: Final = {"lies": "lies", "block_lies": "about blocks"}
