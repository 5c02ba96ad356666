"""Print a table of results so that it fits the width of the terminal.

A table that is too wide is narrowed in three steps.  Long texts are wrapped, then the gaps between the columns shrink
if that is enough, and otherwise the columns that do not fit go into further tables.  Those repeat the *key columns*:
the leading ones that distinguish the rows.
"""

import textwrap
from collections.abc import Iterator, Sequence
from itertools import zip_longest
from typing import Final

from qunfs.base.formatting import plain
from qunfs.cli import text_layout

_GAP: Final = "  "
_NARROW_GAP: Final = " "


def print_paragraphs(*lines: str) -> None:
    """Print the text around a table, wrapped to the width of the terminal."""
    for line in lines:
        print(*text_layout.wrapped(line), sep="\n")


def print_table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table without its empty columns, and without splitting a number or an ordinary word."""
    columns = [[*map(plain, cells)] for cells in zip(head, *rows, strict=True) if set(cells[1:]) - {"", "-"}]
    layout = _Layout(columns, text_layout.width())
    layout.narrow()
    leading = layout.leading_count(len(rows))
    keys = [index for index, (_, *cells) in enumerate(columns[:leading]) if len(set(cells)) > 1]
    for part in layout.split(leading, keys):
        layout.widen_headings(part, keys)
        print("", *layout.lines(part), sep="\n")


class _Layout:
    """The widths of a table's columns.  Each column is a list of its heading and its cells.

    A *part* is a list of the indexes of columns that are printed side by side.
    """

    def __init__(self, columns: Sequence[Sequence[str]], available: int) -> None:
        self._columns = columns
        self._available = available
        self._all = range(len(columns))
        self._gap = _GAP
        # A heading may be wrapped, so only its longest word counts.
        self._widths = [max(map(len, [*heading.split(), *cells])) for heading, *cells in columns]

    def _excess(self, part: Sequence[int]) -> int:
        """Return by how many characters a part is too wide.  The result is negative if there is space to spare."""
        width = sum(self._widths[index] for index in part) + len(self._gap) * (len(part) - 1)
        return width - self._available

    def narrow(self) -> None:
        """Wrap the widest columns, down to a third of the terminal, and then narrow the gaps if that is enough."""
        widths = self._widths
        for index in sorted(self._all, key=lambda index: -widths[index]):
            fitting = max(widths[index] - self._excess(self._all), self._available // 3)
            widths[index] = min(widths[index], fitting)
        if 0 < self._excess(self._all) < len(self._columns):  # Narrow gaps read better than a second table.
            self._gap = _NARROW_GAP

    def leading_count(self, row_count: int) -> int:
        """Return how many leading columns distinguish the rows, or fewer if they leave too little space."""
        count = 1
        for candidate in self._all:
            distinct_rows = set(zip(*self._columns[:candidate], strict=True))
            if len(distinct_rows) > row_count:  # The headings are one more row.
                count = candidate
                break
        while count > 1 and any(self._excess([*range(count), index]) > 0 for index in self._all[count:]):
            count -= 1
        return count

    def split(self, leading: int, keys: Sequence[int]) -> list[list[int]]:
        """Divide the columns into parts.  The first has the ``leading`` columns, and the others begin with ``keys``."""
        parts: list[list[int]] = [[]]
        for index in self._all:
            if index >= leading and self._excess([*parts[-1], index]) > 0:
                parts.append([*keys])
            parts[-1].append(index)
        return parts

    def widen_headings(self, part: Sequence[int], keys: Sequence[int]) -> None:
        """Use a part's spare width to keep headings on one line.  Key columns must stay alike in all parts."""
        for index in part:
            heading = self._columns[index][0]
            missing = len(heading) - self._widths[index]
            if 0 < missing <= -self._excess(part) and index not in keys:
                self._widths[index] = len(heading)

    def lines(self, part: Sequence[int]) -> Iterator[str]:
        """Yield the lines of a part, with text on the left of its column and numbers on the right."""
        columns = [self._columns[index] for index in part]
        widths = [self._widths[index] for index in part]
        sides = ["<" if any(cell[:1].isalpha() for cell in column[1:]) else ">" for column in columns]
        for number, row in enumerate(zip(*columns, strict=True)):
            cells = [
                textwrap.wrap(cell, width, break_on_hyphens=False) for cell, width in zip(row, widths, strict=True)
            ]
            for line in zip_longest(*cells, fillvalue=""):
                yield self._gap.join(map("{:{}{}}".format, line, sides, widths, strict=False)).rstrip()
            if number == 0:
                yield self._gap.join("-" * width for width in widths)
