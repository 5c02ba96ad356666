"""``qunfs bench report``: combine JSON benchmark results into one HTML page."""

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from qunfs.cli.bench.output import Figures
from qunfs.cli.output import console, say
from qunfs.protocol.model.errors import LocalError

_MALFORMED_VALUE_ERRORS: Final = (TypeError, ValueError, LookupError, AttributeError, ArithmeticError)


def report(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="Where the JSON files of other benchmarks are.")],
    more: Annotated[
        list[Path] | None, typer.Argument(metavar="[DIR]...", help="Further results, such as other clusters'.")
    ] = None,
    out: Annotated[
        Path | None, typer.Option("--out", metavar="FILE", help="The page; DIR/report.html by default.")
    ] = None,
) -> None:
    """Make one HTML page from results.

    Reads all results of "qunfs bench" (*.json) in the directories, writes a self-contained page, and prints its table
    of fault levels.  Unreadable files are listed, both in the output and on the page.

    \b
    Example:
      qunfs bench report results
      qunfs bench report small-cluster large-cluster --out both.html

    Exit codes: 0 made, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """
    from qunfs.bench.harness.drawing import why_no_plots
    from qunfs.bench.harness.result_format import read, read_all
    from qunfs.bench.report.conclusions import uncompiled
    from qunfs.bench.report.html_page import page_of
    from qunfs.bench.system import interruptible

    damaged: list[str] = []

    def on_damage(why: str) -> None:
        if why not in damaged:
            damaged.append(why)
            say(f"left out: {why}")

    def made(reader: Callable[[Path], dict[str, Any]]) -> tuple[Sequence[Figures], str]:
        documents = [one for each in (directory, *(more or ())) for one in read_all(each, on_damage, reader)]
        return documents, page_of(documents, damaged)

    with interruptible():  # Make sure that an interrupt removes the temporary directory of the plots.
        try:
            documents, text = made(read)
        except _MALFORMED_VALUE_ERRORS:
            documents, text = made(_read_validated)
        if why_not := why_no_plots():
            say(f"left out: {why_not}")
        write(directory / "report.html" if out is None else out, text)
    # Skip the table if --out is a device or pipe, which may be standard output.
    if out is None or not out.exists() or out.is_file():
        print_levels(documents)
    for line in uncompiled(documents):
        say(line)


def _read_validated(path: Path) -> dict[str, Any]:
    """Read a result document, and validate it by rendering it.  Raises LocalError if it is malformed.

    Rendering is the only full check, because only a workload's plots know which fields they need.
    """
    from qunfs.bench.harness.result_format import read
    from qunfs.bench.report.html_page import page_of

    made = read(path)
    try:
        page_of([made])
    except _MALFORMED_VALUE_ERRORS as error:
        raise LocalError(f"{path}: it has an invalid value; measure again, or remove the file") from error
    return made


def print_levels(documents: Sequence[Figures]) -> None:
    """Print the report's first section, which compares the fault levels, to the terminal."""
    from rich.box import SIMPLE_HEAD
    from rich.table import Table
    from rich.text import Text

    from qunfs.bench.report import conclusions, levels, projection

    def drawn(head: Sequence[str], rows: Sequence[Sequence[str]], labels: int) -> Table:
        shown = Table(box=SIMPLE_HEAD, show_edge=False, pad_edge=False, collapse_padding=True)
        for place, name in enumerate(head):
            shown.add_column(name, justify="left" if place < labels else "right", no_wrap=place > 2, overflow="fold")
        for row in rows:
            shown.add_row(*map(Text, row))
        return shown

    out = console()
    for table in levels.tables(documents):
        head, *rows = levels.rows(table)
        is_narrow = out.width < sum(2 + max(map(len, column)) for column in zip(head, *rows, strict=True))
        if is_narrow:  # To fit the terminal, drop the absolute values in parentheses after the ratios.
            rows = [[*row[:4], *(re.sub(r" \(.*?(\*?)\)", r"\1", cell) for cell in row[4:])] for row in rows]
        parts = [
            "",
            drawn(head, rows, 4),
            "",
            *table.legend(),
            "",
            *conclusions.sentences(table),
            *conclusions.warnings(table),
        ]
        if table.projected:
            head, *rows = projection.rows(table)
            parts = ["", projection.MEASURED_TITLE, *parts, "", projection.TITLE, "", drawn(head, rows, 2), ""]
            parts += [*projection.legend(table), "", projection.sentence(table)]
        for part in parts:
            out.print(part, markup=False)
    for line in conclusions.skipped_levels_note(documents):
        out.print(line, markup=False)


def write(path: Path, text: str) -> None:
    """Write a report file, and print its path.  Raises LocalError."""
    try:
        path.write_text(text, "utf-8", "replace")
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; name another file") from error
    say(f"written: {path}")
