"""Format the comparison of fault levels as Markdown."""

from collections.abc import Sequence

from qunfs.bench.report import levels, projection


def markdown(documents: Sequence[levels.Figures]) -> str:
    """Return the tables with their legends, each followed by its projection."""
    blocks = []
    for table in levels.tables(documents):
        blocks += [_table(levels.rows(table)), "\n".join(table.legend()).replace("*", r"\*")]
        if table.projected:
            notes = "\n".join((projection.sentence(table), *projection.legend(table))).replace("*", r"\*")
            blocks += [f"### {projection.TITLE}", _table(projection.rows(table)), notes]
    return "\n\n".join(blocks)


def _table(rows: Sequence[Sequence[str]]) -> str:
    head, *body = rows
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *body)).replace("*", r"\*")
