"""The results of `qunfs bench attack` as a table: a row for each attack, a column for each kind of work."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from qunfs.bench.report.html_page import shown

Figures = Mapping[str, Any]

WORKS: Final[Mapping[str, str]] = {
    "contested": "the counter attacked",
    "own": "counters of their own",
    "files": "PostMark's actions",
}
"""What correct clients do, by the name that records have for it."""
LEGEND: Final = (
    "each: goodput / 99th percentile / longest wait, as shares of the row without attackers, which has operations/s "
    "and ms; what was not done in the end counts with what it had waited"
)


def rows(records: Iterable[Figures]) -> list[dict[str, Any]]:
    """What each attack has records of, by kind of work."""
    found: dict[tuple[Any, ...], dict[str, Any]] = {}
    for one in records:
        same = {name: one[name] for name in ("b", "variant", "attackers")}
        found.setdefault(tuple(same.values()), same)[one["work"]] = one
    return list(found.values())


def goodput(one: Figures) -> str:
    """The share that is left beside attackers; without any, operations per second."""
    text = shown(one["goodput_share"]) or "-" if one["attackers"] else f"{shown(one['ops_per_s'])}/s"
    return text + ("*" if one["disturbed"] else "")


def cell(one: Figures) -> str:
    """One kind of work beside one attack."""
    if not one["attackers"]:
        p99, longest = (shown(one["latency_us"][name] / 1000) for name in ("p99", "max"))
        return f"{goodput(one)} / {p99} / {longest} ms"
    p99, longest = (shown(one[name]) or "-" for name in ("p99_share", "longest_wait_share"))
    return f"{goodput(one)} / {p99} / {longest}"
