"""Results published in the Q/U paper, for display next to the measured ones.

They come from a C++ implementation on six or more Pentium 4 servers, one per replica, with clients on separate machines
(section 4.1).
"""

from collections.abc import Mapping
from typing import Final

from qunfs.bench.measure.summary import Line, added_ms
from qunfs.bench.rows import Cell, Fault, Kind

THROUGHPUT: Final[Mapping[str, Mapping[int, float]]] = {
    "Q/U": {1: 25_660, 5: 16_420},
    "BFT": {1: 23_670, 5: 4_020},
}
"""Requests per second at b=1 and b=5, from Figure 4.

The figure gives no numbers, so these are derived from the four in section 4.2: Q/U leads by 1990 and by 12400, and from
b=1 to b=5 Q/U loses 36 % and BFT loses 83 %.
"""

RESPONSE_US: Final = 402
"""Microseconds per increment for one client at b=1, with its preferred quorum (section 4.3)."""

CONTENTION_US: Final[Mapping[str, Mapping[str, Mapping[int, float]]]] = {
    "fetch": {"isolated": {0: 320, 1: 331, 2: 329, 3: 326}, "contending": {1: 348, 2: 336, 3: 339, 4: 361}},
    "increment": {"isolated": {0: 693, 1: 709, 2: 700, 3: 692}, "contending": {1: 1210, 2: 2690, 3: 4930, 4: 11400}},
}
"""Mean microseconds from Table 2 of the Q/U paper, by how many of the five clients contend for one object."""

NFS_US: Final[Mapping[str, float]] = {
    "getattr": 570, "lookup": 586, "readlink": 563, "readdir": 586,
    "setattr": 624, "create": 718, "link": 690, "remove": 686, "rename": 780,
}  # fmt: skip
"""Mean NFS response times in microseconds at b=1, from Table 3 of the Q/U paper, which calls "remove" unlink."""

POSTMARK_PER_S: Final[Mapping[int, float]] = {0: 129, 1: 114, 2: 102, 3: 93, 4: 84, 5: 76}
"""PostMark transactions per second by b, with 5000 files and 20000 transactions, from Table 4 of the Q/U paper."""


def _is_like_theirs(cell: Cell) -> bool:
    """Return whether the paper had such a cluster: a healthy one, with t = b."""
    return cell.b is not None and cell.t == cell.b and cell.fault is Fault.HEALTHY


def postmark_added_ms(b: int | None, first_b: int | None) -> float | None:
    """Return how much longer the paper's transactions took at ``b`` than at ``first_b``, if it measured both."""
    if b is None or first_b is None or not {b, first_b} <= POSTMARK_PER_S.keys():
        return None
    return added_ms(POSTMARK_PER_S[b], POSTMARK_PER_S[first_b])


def beside(line: Line) -> dict[str, float | None]:
    """Return the paper's figures for a line, by the headings of ours."""
    case, cell = line.case, line.cell
    if cell.b is None or not _is_like_theirs(cell):
        return {}
    if line.added_ms is not None and line.first and _is_like_theirs(line.first.cell):
        return {"added ms": postmark_added_ms(cell.b, line.first.cell.b)}
    if (case.workload, case.operation, case.variant) == ("counter", "increment", "normal"):
        if line.is_peak:
            return {"ops/s": THROUGHPUT["BFT" if cell.kind is Kind.PBFT else "Q/U"].get(cell.b)}
        return {"mean ms": RESPONSE_US / 1000} if (cell.kind, cell.b, case.clients) == (Kind.QUNFS, 1, 1) else {}
    if cell.b == 1 and case.workload == "nfs" and line.part in NFS_US:
        return {"mean ms": NFS_US[line.part] / 1000}
    contending = line.figures.extra.get("contending_clients")
    if cell.b == 1 and case.workload == "contention" and isinstance(contending, int):
        return {f"{who} mean us": us.get(contending) for who, us in CONTENTION_US.get(case.operation, {}).items()}
    return {}
