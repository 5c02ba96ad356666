"""State the cost of a fault level as the time that it adds to a PostMark transaction, beside the Q/U paper's."""

from collections.abc import Sequence
from typing import Any, Final

from qunfs.bench.harness.result_format import HEALTHY, fault_of, significant
from qunfs.bench.report import level_cells
from qunfs.bench.report.levels import POSTMARK, FaultLevelTable, Figures, Level
from qunfs.bench.report.number_format import milliseconds, rounded
from qunfs.bench.report.published_results import COMPARED_LEVELS, POSTMARK_PER_S

TITLE: Final = "The time that a level adds to a PostMark transaction"
WHY: Final = "The share alone misleads, because the same added time leaves a smaller share of a faster first level."


def added_ms(share: float | None, per_s: float | None) -> float | None:
    """Return how much longer a transaction takes than at the first level, given a level's share and its own speed."""
    if not share or not per_s:
        return None
    # A transaction takes 1 / per_s at this level, and share / per_s at the first.
    return significant(1000 * (1 - share) / per_s)


def paper_added_ms(b: int, first_b: int) -> float | None:
    """Return how much longer the paper's transactions took at ``b`` than at ``first_b``, if it measured both."""
    if b not in POSTMARK_PER_S or first_b not in POSTMARK_PER_S:
        return None
    return added_ms(POSTMARK_PER_S[b] / POSTMARK_PER_S[first_b], POSTMARK_PER_S[b])


def _paper_if_comparable(record: Figures, first: Figures) -> float | None:
    """Return the paper's added time for a record.  The paper had only healthy servers, and t = b."""
    if all(side["t"] in (None, side["b"]) and fault_of(side) == HEALTHY for side in (record, first)):
        return paper_added_ms(record["b"], first["b"])
    return None


def add_to(records: Sequence[dict[str, Any]]) -> None:
    """Store the added times in the records of ``bench postmark`` that have a share of the first level.

    The first record must be that of the first level.
    """
    for record in records:
        if "share_of_first_level" in record:
            record["added_ms"] = added_ms(record["share_of_first_level"], record["ops_per_s"])
            record["predicted_added_ms"] = added_ms(record.get("predicted_share"), record.get("predicted_ops_per_s"))
            record["paper_added_ms"] = _paper_if_comparable(record, records[0])


def of_row(table: FaultLevelTable, level: Level, fault: str) -> dict[str, float | None]:
    """Return the added times of a table's row, by their names in the JSON, or nothing if it has none."""
    share = table.share(level, fault, POSTMARK)
    first_per_s = table.value(table.levels[0], HEALTHY, POSTMARK)
    record = table.records.get((level, fault, POSTMARK), {})
    # With several mounts, the inverse of the rate is not the time of a transaction.
    if len(table.levels) < 2 or not share or not first_per_s or record.get("mounts", 1) > 1:
        return {}
    predicted_share, _ = table.predicted(level, fault) or (None, None)
    return {
        # Derive the speed from the share.  Time slices compute the share within each round, which cancels out changes
        # in the speed of the machine.
        "added_ms": added_ms(share, share * first_per_s),
        "predicted_added_ms": added_ms(predicted_share, record.get("predicted_ops_per_s")),
        "paper_added_ms": _paper_if_comparable(level._asdict() | {"fault": fault}, table.levels[0]._asdict()),
    }


def rows(table: FaultLevelTable) -> list[list[str]]:
    """Return the healthy levels' shares and added times, after a header row, or nothing unless there are several."""
    lines = []
    for level in table.levels:
        if times := of_row(table, level, HEALTHY):
            measured, predicted, paper = map(text, times.values())
            mark = "*" if table.is_disturbed(level, HEALTHY, POSTMARK) else ""
            share = level_cells.metric_cell(table, level, HEALTHY, POSTMARK).share
            predicted_share = level_cells.predicted_text(table, level, HEALTHY)
            lines.append([level.name, share, measured + mark, predicted_share, predicted, paper])
    if len(lines) < 2:
        return []
    head = ["level", "speed", "added ms", "predicted", "predicted added ms", "paper's added ms"]
    columns = [column for column in zip(head, *lines, strict=True) if set(column[1:]) != {"-"}]
    return [list(row) for row in zip(*columns, strict=True)]


def text(ms: float | None) -> str:
    """Format an added time without its unit."""
    return "-" if ms is None else rounded(ms)


def of_the_paper() -> str:
    """Return the paper's added times in words, such as "1 ms at b=1 and 5 ms at b=5"."""
    return " and ".join(f"{milliseconds(paper_added_ms(b, 0))} at b={b}" for b in COMPARED_LEVELS)


def legend() -> list[str]:
    """Return the lines that explain the added times."""
    return [
        "Added ms: how much longer a transaction takes than at the first level.",
        WHY,
        f"The Q/U paper's prototype added {of_the_paper()} to b=0.",
    ]
