"""Print a report so that it fits the terminal, or 80 columns in a pipe.

A table that is too wide has its names wrapped, and then its gaps narrowed if that is enough.  Otherwise the columns
that do not fit go into further tables, which repeat the names of the rows.
"""

import textwrap
from collections.abc import Iterator, Sequence
from itertools import zip_longest

from qunfs.bench.report.tables import Report, Table
from qunfs.cli import text_layout


def print_report(report: Report) -> None:
    """Print the legend, the tables, and last the warnings, which so stay on the screen."""
    _print_paragraphs(report.legend)
    for table in report.tables:
        _print_paragraphs([": ".join(filter(None, (table.title, table.caption)))])
        print(*lines_of(table, text_layout.width()), sep="\n")
        _print_paragraphs([*table.notes, *table.sentences])
    _print_paragraphs(report.warnings)


def _print_paragraphs(texts: Sequence[str]) -> None:
    if texts:
        print("", *(line for text in texts for line in text_layout.wrapped(text)), sep="\n")


def lines_of(table: Table, available: int) -> Iterator[str]:
    """Yield the lines of a table, each of its parts after an empty one."""
    columns = [*zip(table.head, *table.rows, strict=True)]
    keys = range(table.keys)
    # A heading may be wrapped, so only its longest word counts.
    widths = [min(available // 3, max(map(len, [*heading.split(), *cells]))) for heading, *cells in columns]
    gap = " " if sum(widths) + len(widths) - 1 <= available < sum(widths) + 2 * (len(widths) - 1) else "  "

    def fits(part: Sequence[int]) -> bool:
        return sum(widths[index] for index in part) + len(gap) * (len(part) - 1) <= available

    parts = [[*keys]]
    for index in range(table.keys, len(columns)):
        while not fits([*keys, index]):
            widths[max([*keys, index], key=widths.__getitem__)] -= 1
        if not fits([*parts[-1], index]):
            parts.append([*keys])
        parts[-1].append(index)
    for part in parts:
        yield ""
        for number, row in enumerate((table.head, *table.rows)):
            cells = [textwrap.wrap(row[index], widths[index], break_on_hyphens=False) for index in part]
            for pieces in zip_longest(*cells, fillvalue=""):
                sides = ("<" if index in keys else ">" for index in part)
                yield gap.join(map("{:{}{}}".format, pieces, sides, (widths[at] for at in part), strict=True)).rstrip()
            if number == 0:
                yield gap.join("-" * widths[index] for index in part)
