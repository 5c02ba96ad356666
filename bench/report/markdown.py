"""Format the comparison of fault levels as Markdown."""

import re
from collections.abc import Sequence

from qunfs.bench.report import (
    added_time,
    conclusions,
    level_cells,
    level_legend,
    levels,
    overview,
    projection,
    selection,
)


def markdown(documents: Sequence[levels.Figures]) -> str:
    """Return the tables with their legends, each followed by its added times and its projection."""
    blocks = []
    tables = selection.tables(documents)
    for table in tables:
        blocks += [
            _table(level_cells.rows(table)),
            _escaped("\n".join(level_legend.legend(table) + conclusions.warnings(table))),
        ]
        if added := added_time.rows(table):
            blocks += [f"### {added_time.TITLE}", _table(added), _escaped("\n".join(added_time.legend()))]
        if table.projected:
            notes = _escaped("\n".join((projection.sentence(table), *projection.legend(table))))
            blocks += [f"### {projection.TITLE}", _table(projection.rows(table)), notes]
    if variants := overview.variants(tables):
        blocks += [f"### {overview.TITLE}", _table(overview.rows(variants))]
    return "\n\n".join(blocks)


def _table(rows: Sequence[Sequence[str]]) -> str:
    head, *body = rows
    return "\n".join(f"| {' | '.join(map(_escaped, row))} |" for row in (head, ["---"] * len(head), *body))


def _escaped(text: str) -> str:
    return re.sub(r"[\\`*_<\[|&$~]", r"\\\g<0>", text)
