"""Format the results of `qunfs bench attack` as a table with a row per attack and a column per workload.

*Goodput* is the number of operations per second that the correct clients complete.
"""

from collections.abc import Iterable
from typing import Any, Final

from qunfs.bench.harness.drawing import Figures
from qunfs.bench.report.html_page import shown

LEGEND: Final = (
    "each: goodput / 99th percentile / longest wait, as shares of the row without attackers, which has operations/s "
    "and ms; what was not done in the end counts with what it had waited"
)


def rows(records: Iterable[Figures]) -> list[dict[str, Any]]:
    """Group result records into one row per fault level, attack and number of attackers, keyed by workload."""
    by_attack: dict[tuple[Any, ...], dict[str, Any]] = {}
    for record in records:
        same = {name: record[name] for name in ("b", "variant", "attackers")}
        by_attack.setdefault(tuple(same.values()), same)[record["work"]] = record
    return list(by_attack.values())


def goodput(record: Figures) -> str:
    """Format the fraction of goodput that remains under attack, or operations per second if there is no attacker."""
    mark = "*" if record["disturbed"] else ""
    if not record["attackers"]:
        return f"{shown(record['ops_per_s'])}/s{mark}"
    return (shown(record["goodput_share"]) or "-") + mark


def cell(record: Figures) -> str:
    """Format the goodput, 99th percentile latency and longest wait of one workload under one attack."""
    if not record["attackers"]:
        p99, longest = (shown(record["latency_us"][name] / 1000) for name in ("p99", "max"))
        return f"{goodput(record)} / {p99} / {longest} ms"
    p99, longest = (shown(record[name]) or "-" for name in ("p99_share", "longest_wait_share"))
    return f"{goodput(record)} / {p99} / {longest}"
