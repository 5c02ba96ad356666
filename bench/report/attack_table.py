"""Format the results of `qunfs bench attack` as a table with a row per attack and a column per workload."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from qunfs.bench.report.html_page import shown

Figures = Mapping[str, Any]

WORKS: Final[Mapping[str, str]] = {
    "contested": "the counter attacked",
    "own": "counters of their own",
    "files": "PostMark's actions",
}
"""Column titles for the workloads of the well-behaved clients, keyed by a record's ``work`` field."""
LEGEND: Final = (
    "each: goodput / 99th percentile / longest wait, as shares of the row without attackers, which has operations/s "
    "and ms; what was not done in the end counts with what it had waited"
)


def rows(records: Iterable[Figures]) -> list[dict[str, Any]]:
    """Group result records into one row per fault level, attack and number of attackers, keyed by workload."""
    found: dict[tuple[Any, ...], dict[str, Any]] = {}
    for one in records:
        same = {name: one[name] for name in ("b", "variant", "attackers")}
        found.setdefault(tuple(same.values()), same)[one["work"]] = one
    return list(found.values())


def goodput(one: Figures) -> str:
    """Format the fraction of goodput that remains under attack, or operations per second if there is no attacker."""
    mark = "*" if one["disturbed"] else ""
    if not one["attackers"]:
        return f"{shown(one['ops_per_s'])}/s{mark}"
    return (shown(one["goodput_share"]) or "-") + mark


def cell(one: Figures) -> str:
    """Format the goodput, 99th percentile latency and longest wait of one workload under one attack."""
    if not one["attackers"]:
        p99, longest = (shown(one["latency_us"][name] / 1000) for name in ("p99", "max"))
        return f"{goodput(one)} / {p99} / {longest} ms"
    p99, longest = (shown(one[name]) or "-" for name in ("p99_share", "longest_wait_share"))
    return f"{goodput(one)} / {p99} / {longest}"
