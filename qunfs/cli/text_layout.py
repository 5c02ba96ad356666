"""Fit tables and messages to the terminal's width, or to 80 columns if the output is not a terminal."""

import re
import shutil
import sys
import textwrap
from collections.abc import Iterable, Sequence
from typing import Final

from qunfs.base.formatting import plain
from qunfs.cli.output import as_typed

COLUMNS: Final = 80
_GAP: Final = "  "
_COMMANDS: Final = (" qunfs ", " kill -", " du -")
_CLAUSE: Final = re.compile(rf"(?:{'|'.join(_COMMANDS)}).*|.+?(?:[:;](?= )|(?= \(its )|$)")


def width() -> int:
    """Return the width of the terminal, or 80 for a file or a pipe."""
    return max(20, shutil.get_terminal_size().columns) if sys.stdout.isatty() else COLUMNS


def wrapped(text: str, indent: str = "") -> list[str]:
    """Wrap a text at word boundaries, into lines that fit the screen."""
    return textwrap.wrap(
        plain(as_typed(text)), width(), initial_indent=indent, subsequent_indent=indent or _GAP, break_on_hyphens=False
    )


def print_wrapped(sentence: str) -> None:
    """Print a message to standard output, wrapped between clauses where possible, so that grep can find each clause."""
    lines: list[str] = []
    for clause in _CLAUSE.findall(plain(as_typed(sentence))):
        if lines and len(lines[-1] + clause) <= width():
            lines[-1] += clause
        elif clause.startswith(_COMMANDS):  # Keep a suggested command on one line, so that it can be copied.
            lines.append(_GAP + clause.lstrip())
        else:
            lines += wrapped(clause.lstrip(), _GAP) if lines else wrapped(clause)
    print(*lines, sep="\n")


def print_unwrapped(sentence: str) -> None:
    """Print a message, wrapped by :func:`print_wrapped` only on a terminal.

    In a file or a pipe it stays on one line, because scripts search for it.
    """
    if sys.stdout.isatty():
        print_wrapped(sentence)
    else:
        print(plain(as_typed(sentence)))


def columns(heads: Sequence[str], rows: Iterable[Sequence[object]], texts: int, needed: int) -> list[str]:
    """Return the lines of a table.  The first ``texts`` columns are left-aligned, and the others right-aligned.

    If the table is too wide, drop columns from the right until ``needed`` remain, then shorten the longest cells.
    """
    cells = [list(heads), *(["-" if cell is None else plain(str(cell)) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    available = width() + len(_GAP)
    while sum(widths) + len(_GAP) * len(widths) > available and max(widths) > 2:
        if len(widths) > needed:
            widths.pop()
        else:
            widths[widths.index(max(widths))] -= 1
    return [_GAP.join(_fit_cell(row[at], size, at < texts) for at, size in enumerate(widths)).rstrip() for row in cells]


def _fit_cell(cell: str, size: int, left: bool) -> str:
    """Pad a cell to ``size`` characters.  If it is too long, replace its middle with ``~``."""
    if len(cell) > size:
        return f"{cell[: (size - 1) // 2]}~{cell[-(size // 2) :]}"
    return cell.ljust(size) if left else cell.rjust(size)
