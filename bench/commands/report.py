"""``qunfs bench report``: combine JSON benchmark results into one HTML page."""

from collections.abc import Callable, Sequence
from itertools import chain
from operator import add
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from qunfs.bench.commands.output import Figures, print_paragraphs, print_table
from qunfs.cli.output import print_message
from qunfs.protocol.model.errors import LocalError

_MALFORMED_VALUE_ERRORS: Final = (TypeError, ValueError, LookupError, AttributeError, ArithmeticError)


def report(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="A directory with JSON results, or one such file.")],
    more: Annotated[
        list[Path] | None, typer.Argument(metavar="[DIR]...", help="Further results, such as other clusters'.")
    ] = None,
    out: Annotated[
        Path | None, typer.Option("--out", metavar="FILE", help="The page; DIR/report.html by default.")
    ] = None,
    csv_to: Annotated[
        str | None,
        typer.Option(
            "--csv", metavar="FILE", help="Write a row for each run instead of the page; - is standard output."
        ),
    ] = None,
) -> None:
    """Make one HTML page or CSV file from results.

    Reads all results of "qunfs bench" (*.json) in the directories, writes a self-contained page, and prints its table
    of fault levels.  Each build and setting has a table of its own.  Unreadable files are listed, both in the output
    and on the page.

    \b
    Example:
      qunfs bench report results
      qunfs bench report small-cluster large-cluster --out both.html
      qunfs bench report results postmark.json --csv runs.csv

    Exit codes: 0 made, 1 failed (one line says why), 2 wrong usage, 130 interrupted.
    """
    from qunfs.bench.harness.drawing import why_no_plots
    from qunfs.bench.harness.result_format import read, read_all
    from qunfs.bench.report.conclusions import uncompiled
    from qunfs.bench.report.csv_export import of_runs
    from qunfs.bench.report.html_page import page_of
    from qunfs.bench.system import interruptible

    damaged: list[str] = []

    def on_damage(why: str) -> None:
        if why not in damaged:
            damaged.append(why)
            print_message(f"left out: {why}")

    def made(reader: Callable[[Path], dict[str, Any]]) -> tuple[Sequence[Figures], str, str]:
        def read_named(path: Path) -> dict[str, Any]:
            return reader(path) | {"file": str(path)}

        documents = [one for each in (directory, *(more or ())) for one in read_all(each, on_damage, read_named)]
        return documents, page_of(documents, damaged) if out or not csv_to else "", of_runs(documents) if csv_to else ""

    with interruptible():  # Make sure that an interrupt removes the temporary directory of the plots.
        try:
            documents, text, table = made(read)
        except _MALFORMED_VALUE_ERRORS:
            documents, text, table = made(_read_validated)
        if csv_to == "-":
            print(table, end="")
        elif csv_to:
            write(Path(csv_to), table)
        if not text:
            return
        if why_not := why_no_plots():
            print_message(f"left out: {why_not}")
        write(out or (directory.with_suffix(".html") if directory.is_file() else directory / "report.html"), text)
    # Skip the table if --out is a device or pipe, which may be standard output.
    if csv_to != "-" and (out is None or not out.exists() or out.is_file()):
        print_levels(documents)
    for line in uncompiled(documents):
        print_message(line)


def _read_validated(path: Path) -> dict[str, Any]:
    """Read a result document, and validate it by rendering it.  Raises LocalError if it is malformed.

    Rendering is the only full check, because only a workload's plots know which fields they need.
    """
    from qunfs.bench.harness.result_format import read
    from qunfs.bench.report.csv_export import of_runs
    from qunfs.bench.report.html_page import page_of

    made = read(path)
    try:
        page_of([made])
        of_runs([made])
    except _MALFORMED_VALUE_ERRORS as error:
        raise LocalError(f"{path}: it has an invalid value; measure again, or remove the file") from error
    return made


def print_levels(documents: Sequence[Figures]) -> None:
    """Print the report's first section, which compares the fault levels.  Its table comes last, to stay on screen."""
    from qunfs.bench.report import added_time, conclusions, levels, overview, projection, selection

    print_paragraphs(*conclusions.skipped_levels_note(documents))
    tables = selection.tables(documents)
    for table in tables:
        if added := added_time.rows(table):
            print_paragraphs("", added_time.TITLE)
            print_table(added[0], added[1:])
            print_paragraphs("", *added_time.legend())
        if table.projected:
            head, *rows = projection.rows(table)
            print_paragraphs("", projection.TITLE)
            print_table(head, rows)
            print_paragraphs(
                "", *projection.legend(table), "", projection.sentence(table), "", projection.MEASURED_TITLE
            )
        print_paragraphs("", *(table.brief_legend() or [*table.legend(), "", *conclusions.sentences(table)]))
        print_paragraphs(*conclusions.warnings(table), *conclusions.in_memory([{"results": table.records.values()}]))
        keys = [(level, fault) for level in table.levels for fault in table.faults(level)]
        # With these units in the headings, a table with a prediction fits into 80 columns.
        units = [" ms" * (name in ("p99", "stall") and table.lead is not levels.COMMAND) for name in table.headings()]
        rows = [
            [key[0].name, table.state(*key), *map(str.removesuffix, map(str, table.row(*key)), units)] for key in keys
        ]
        print_table(["level", "state", *map(add, table.headings(), units)], rows)
    if variants := overview.variants(tables):
        head, *rows = overview.rows(variants)
        print_paragraphs("", overview.TITLE)
        print_table(head, rows)


def print_warnings(documents: Sequence[Figures]) -> None:
    """Print only the warnings of :func:`print_levels`, on standard error."""
    from qunfs.bench.report import conclusions, selection

    for line in (*chain(*map(conclusions.warnings, selection.tables(documents))), *conclusions.in_memory(documents)):
        print_message(line)


def write(path: Path, text: str) -> None:
    """Write a report file, and print its path.  Raises LocalError."""
    try:
        path.write_text(text, "utf-8", "replace")
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; name another file") from error
    print_message(f"written: {path}")
