"""Put tables of fault levels side by side that differ in their build or settings.

Only absolute figures are shown.  No ratio is computed between different tables.
"""

from collections.abc import Sequence
from itertools import product
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.report import level_cells
from qunfs.bench.report.levels import SHOWN_FAULTS, FaultLevelTable
from qunfs.bench.report.selection import SIZE

TITLE: Final = "Builds and settings side by side"
Variants = dict[str, FaultLevelTable]
"""Tables in the same unit, keyed by the settings that distinguish them."""


def variants(tables: Sequence[FaultLevelTable]) -> Variants:
    """Return the first table and all others in its unit, or nothing if there are no such others."""
    if not tables:
        return {}
    unit = tables[0].unit(tables[0].lead)
    alike = [table for table in tables if table.unit(table.lead) == unit and table.of(table.lead)]
    if len(alike) < 2:
        return {}
    shared = set.intersection(*(set(_traits(table)) for table in alike))
    labelled = {}
    for table in alike:
        label = ", ".join(trait for trait in _traits(table) if trait not in shared)
        labelled[label or "default"] = table
    return labelled


def _traits(table: FaultLevelTable) -> list[str]:
    """Return a table's settings, and the size of its workload, which may differ between tables too."""
    record = table.of(table.lead)[0]
    return [*table.settings, *(plain(f"{name} {record[name]}") for name in SIZE if record.get(name) is not None)]


def rows(tables: Variants) -> list[list[str]]:
    """Return the header row, and a row for each level, state and table."""
    first = next(iter(tables.values()))
    lines = [["level", "state", "measured with", first.unit(first.lead), "spread"]]
    levels = sorted({level for table in tables.values() for level in table.levels})
    for level, fault, (label, table) in product(levels, SHOWN_FAULTS, tables.items()):
        if fault in table.faults(level):
            figure, spread = level_cells.absolute_texts(table, level, fault, table.lead)
            mark = "?" if table.is_uncertain(level, fault, table.lead) else ""
            lines.append([level.name, table.state(level, fault), label, figure + mark, spread])
    return lines
