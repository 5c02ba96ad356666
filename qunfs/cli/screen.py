"""Tables and sentences that fit a terminal of 80 columns, for the commands that show a cluster's state."""

import re
import shutil
import sys
import textwrap
from collections.abc import Iterable, Sequence
from typing import Final

from qunfs.base.words import plain
from qunfs.compat.old_names import attributes_of

__getattr__ = attributes_of(__name__)

COLUMNS: Final = 80
_GAP: Final = "  "
_CLAUSE: Final = re.compile(r" qunfs .*|.+?(?:[:;](?= )|(?= \(its )|$)")


def width() -> int:
    """Return the width of the terminal, or 80 for a file or a pipe."""
    return max(20, shutil.get_terminal_size().columns) if sys.stdout.isatty() else COLUMNS


def wrapped(text: str, indent: str = "") -> list[str]:
    """Break a text between words, into lines that fit the screen."""
    return textwrap.wrap(
        plain(text), width(), initial_indent=indent, subsequent_indent=indent or _GAP, break_on_hyphens=False
    )


def tell(sentence: str) -> None:
    """Print a sentence, broken between its clauses where it can be, so that grep finds each."""
    lines: list[str] = []
    for clause in _CLAUSE.findall(plain(sentence)):
        if lines and len(lines[-1] + clause) <= width():
            lines[-1] += clause
        elif clause.startswith(" qunfs "):  # a command is to be copied
            lines.append(_GAP + clause.lstrip())
        else:
            lines += wrapped(clause.lstrip(), _GAP) if lines else wrapped(clause)
    print(*lines, sep="\n")


def tell_whole(sentence: str) -> None:
    """Print a sentence as :func:`tell` does on a terminal.

    Elsewhere it stays one line, because scripts look for it.
    """
    if sys.stdout.isatty():
        tell(sentence)
    else:
        print(plain(sentence))


def columns(heads: Sequence[str], rows: Iterable[Sequence[object]], texts: int, needed: int) -> list[str]:
    """The lines of a table whose first ``texts`` columns are set to the left.

    To fit, it loses columns from the right down to ``needed``, and then the middle of its longest cells.
    """
    cells = [list(heads), *(["-" if cell is None else plain(str(cell)) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    room = width() + len(_GAP)
    while sum(widths) + len(_GAP) * len(widths) > room and max(widths) > 2:
        if len(widths) > needed:
            widths.pop()
        else:
            widths[widths.index(max(widths))] -= 1
    return [_GAP.join(_set(row[at], size, at < texts) for at, size in enumerate(widths)).rstrip() for row in cells]


def _set(cell: str, size: int, left: bool) -> str:
    if len(cell) > size:
        return f"{cell[: (size - 1) // 2]}~{cell[-(size // 2) :]}"
    return cell.ljust(size) if left else cell.rjust(size)
