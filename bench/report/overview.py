"""Put tables of fault levels side by side that differ in their build or settings.  Nothing is divided here."""

from collections.abc import Sequence
from typing import Final

from qunfs.bench.report.levels import SHOWN_FAULTS, FaultLevelTable

TITLE: Final = "Builds and settings side by side"
Variants = dict[str, FaultLevelTable]
"""Tables in the same unit, by what tells each from the others."""


def variants(tables: Sequence[FaultLevelTable]) -> Variants:
    """Return the first table and all others in its unit, or nothing if there are no such others."""
    alike = [one for one in tables if one.unit(one.lead) == tables[0].unit(tables[0].lead) and one.of(one.lead)]
    if len(alike) < 2:
        return {}
    shared = set.intersection(*(set(one.settings) for one in alike))
    return {", ".join(each for each in one.settings if each not in shared) or "default": one for one in alike}


def rows(tables: Variants) -> list[list[str]]:
    """Return the header row, and a row for each level, state and table."""
    first = next(iter(tables.values()))
    return [["level", "state", "measured with", first.unit(first.lead), "spread"]] + [
        [level.name, table.state(level, fault), label, *table.absolute_texts(level, fault, table.lead)]
        for level in sorted({level for table in tables.values() for level in table.levels})
        for fault in SHOWN_FAULTS
        for label, table in tables.items()
        if fault in table.faults(level)
    ]
