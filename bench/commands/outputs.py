"""Write a command's rows where its parameters ``json_to``, ``plot_to`` and ``out`` say, and print their tables."""

import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Final

import typer

from qunfs.base.paths import replacing
from qunfs.bench.commands.progress import BenchmarkProgress
from qunfs.cli.output import print_message
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.bench.commands.terminal import print_report
lazy from qunfs.bench.measure.summary import Line, summarize
lazy from qunfs.bench.report import csv_format, json_format, pages, plot, tables
lazy from qunfs.bench.rows import Row

_COMMAND_OUTPUT: Final = "command-output"
_IMAGES: Final = ("png", "svg")
_FILES: Final = (_COMMAND_OUTPUT, "report.html", *(f"levels.{kind}" for kind in ("json", "csv", "md", *_IMAGES)))


class Outputs:
    """The destinations of one command.  With ``out``, it writes all forms of the report into that directory."""

    def __init__(self, context: typer.Context, workload: str, view: BenchmarkProgress) -> None:
        """Check the destinations, before anything runs.  Raises LocalError."""
        context.meta[__name__] = self
        given = context.params
        self._context = context
        self._workload = workload
        self._view = view
        self._json_to: str | None = given.get("json_to")
        self._out = Path(given["out"]) if given.get("out") else None
        self._plot_to = Path(given["plot_to"]) if given.get("plot_to") else None
        self._has_begun = False
        if self._plot_to and (why_not := plot.why_no_plots()):
            raise LocalError(why_not)
        for directory in filter(None, (self._out, self._plot_to)):
            with _writing(directory, "name a directory that you can write to"):
                directory.mkdir(parents=True, exist_ok=True)
                tempfile.TemporaryFile(dir=directory).close()
        if self._json_to and self._json_to != "-":
            with _writing(path := Path(self._json_to)):
                if _is_replaceable(path):
                    tempfile.TemporaryFile(dir=path.parent).close()
                if path.exists() and not path.is_fifo():
                    path.open("a").close()

    def begin(self) -> None:
        """Move an earlier comparison aside, once.  A command that fails before it has anything to write leaves it."""
        if self._out and not self._has_begun:
            self._has_begun = True
            self._move_aside(self._out, [*_FILES, *(path.name for path in self._out.glob("*.json") if _is_ours(path))])
            if self._plot_to:
                self._move_aside(self._plot_to, [f"levels.{kind}" for kind in _IMAGES])

    def _move_aside(self, directory: Path, names: Sequence[str]) -> None:
        if old := {name for name in names if os.path.lexists(directory / name)}:
            aside = next(path for number in count(1) if not os.path.lexists(path := directory / f"earlier-{number}"))
            with _writing(aside, "name another directory"):
                aside.mkdir()
                for name in old:
                    (directory / name).rename(aside / name)
            self._view.done(f"the earlier results are now in {aside}")

    def save(self, rows: Sequence[Row], missed: Sequence[str]) -> None:
        """Write the results so far into the JSON files, so that an interruption loses little."""
        if (self._out or self._json_to) and (lines := summarize(rows)) and any(line.runs for line in lines):
            self._save(lines, missed, is_final=False)

    def _save(self, lines: Sequence[Line], missed: Sequence[str], *, is_final: bool) -> None:
        given = self._context.params
        more = {"quick": given["quick"]} if "quick" in given else {}
        document = json_format.document(self._workload, lines, missed, **more)
        if self._out:
            self.begin()
            document["without_postmark"] = self._context.meta.get("without_postmark")
            write(self._out / "levels.json", json_format.as_text(document | {"workload": "levels"}), is_told=False)
            document["levels"] = document["results"]
        if self._json_to == "-":
            print(json_format.as_text(document) if is_final else "", end="")
        elif self._json_to and (is_final or _is_replaceable(Path(self._json_to))):
            write(Path(self._json_to), json_format.as_text(document), is_told=is_final)

    def finish_early(self, rows: Sequence[Row], missed: Sequence[str]) -> None:
        """After an interruption, save the runs that have finished, and print their tables."""
        self.save(rows, missed)
        if self._json_to != "-" and (lines := summarize(rows)):
            self._view.clear()
            print_report(tables.report(lines, missed))

    def finish(self, rows: Sequence[Row], missed: Sequence[str]) -> None:
        """Write all files, and print the tables, or only the warnings if the JSON goes to standard output."""
        if not (lines := summarize(rows)):
            raise LocalError("nothing was measured on a cluster: make the runs longer, so that the faults can strike")
        report = tables.report(lines, missed)
        self._view.clear()
        self._save(lines, missed, is_final=True)
        if plots_in := self._plot_to or self._out:
            if why_not := plot.why_no_plots():
                print_message(f"left out: {why_not}, then run qunfs bench report on the results")
            elif panels := plot.panels(lines):
                for kind in _IMAGES:
                    write(plots_in / f"{'levels' if self._out else self._workload}.{kind}", plot.image(panels, kind))
        if self._out:
            write(self._out / "levels.csv", csv_format.of_lines(lines))
            write(self._out / "levels.md", pages.markdown(report))
            write(self._out / "report.html", pages.page(report, lines))
        if self._json_to == "-":
            for warning in report.warnings:
                print_message(warning)
        else:
            print_report(report)


def command_output(context: typer.Context) -> Path:
    """Return the directory for the output of a user's command, which first moves the earlier results aside.

    The job calls this when it is about to write there, when :class:`Outputs` exists.  Raises LocalError.
    """
    context.meta[__name__].begin()
    directory = Path(context.params["out"], _COMMAND_OUTPUT)
    with _writing(directory, "name another directory"):
        directory.mkdir(exist_ok=True)
    return directory


def write(path: Path, contents: str | bytes, *, is_told: bool = True) -> None:
    """Write a file, whole or not at all if it is a regular one, and print its path.  Raises LocalError."""
    data = contents.encode(errors="replace") if isinstance(contents, str) else contents
    with _writing(path):
        if _is_replaceable(path):
            with replacing(path) as draft:
                draft.write_bytes(data)
        else:
            path.write_bytes(data)
    if is_told:
        print_message(f"written: {path}")


def _is_replaceable(path: Path) -> bool:
    """Return False for a link, a pipe or a device, such as /dev/stdout, which a rename must not replace."""
    return not os.path.lexists(path) or (path.is_file() and not path.is_symlink())


def _is_ours(path: Path) -> bool:
    """Return whether a file is a result of ``compare``, and not one that the user has put beside those."""
    with suppress(LocalError):
        return bool((json_format.load(path) or {}).keys() & {"without_postmark", "left_out"})
    return False


@contextmanager
def _writing(path: Path, remedy: str = "name another file") -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; {remedy}") from error
