"""Tables and sentences that fit a terminal of 80 columns, for the commands that show a cluster's state."""

import shutil
import sys
import textwrap
from collections.abc import Iterable, Sequence
from typing import Final

COLUMNS: Final = 80
_GAP: Final = "  "


def width() -> int:
    """Of the terminal; 80 for a file or a pipe."""
    return max(20, shutil.get_terminal_size().columns) if sys.stdout.isatty() else COLUMNS


def plain(text: str) -> str:
    """Somebody else's text, with what a terminal would act on spelled out."""
    return "".join(character if character.isprintable() else repr(character)[1:-1] for character in text)


def wrapped(text: str, indent: str = "") -> list[str]:
    """Broken between words."""
    return textwrap.wrap(
        plain(text), width(), initial_indent=indent, subsequent_indent=indent or _GAP, break_on_hyphens=False
    )


def tell(sentence: str) -> None:
    """Print a sentence.  It stays one line where it may be searched for, or has a command to be copied."""
    is_kept = not sys.stdout.isatty() or ": qunfs " in sentence
    print(plain(sentence) if is_kept else "\n".join(wrapped(sentence)))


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


def named(noun: str, numbers: Sequence[int]) -> str:
    """``replica 1``, ``replicas 1, 4``."""
    return f"{noun}{'s' if len(numbers) > 1 else ''} {', '.join(map(str, numbers))}"
