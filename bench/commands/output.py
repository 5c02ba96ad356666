"""Benchmark output: live progress on the terminal, a final table, JSON and plots."""

import contextlib
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Any, Final

from qunfs.base.formatting import plain
from qunfs.cli import text_layout
from qunfs.cli.output import ProgressLine, print_message
from qunfs.protocol.model.errors import LocalError

Figures = Mapping[str, Any]
Column = tuple[str, Callable[[Figures], str]]
_GAP: Final = "  "


class BenchmarkProgress:
    """A progress display: a single updating line on a terminal, and otherwise one line per step."""

    def __init__(self) -> None:
        self._status = ProgressLine()

    def step(self, text: str) -> None:
        """Show that a new step has begun."""
        self._status.show(text)

    def of(self, b: int) -> Callable[[str], None]:
        """Return a function like :meth:`step` that prefixes each message with the fault level."""
        return lambda text: self.step(f"b={b}: {text}")

    def progress(self, text: str) -> None:
        """Show progress within a step.  This is displayed only on a terminal, where the line can be overwritten."""
        if self._status.interactive:
            self._status.show(text)

    def done(self, text: str) -> None:
        """Print a permanent line."""
        self._status.clear()
        print_message(text)

    def clear(self) -> None:
        """Erase the progress line."""
        self._status.clear()

    def __enter__(self) -> "BenchmarkProgress":
        return self

    def __exit__(self, *_: object) -> None:
        self._status.clear()


class ResultWriter:
    """The destination of a benchmark's results.  Create it with :func:`sink`, which checks the paths before any run."""

    def __init__(self, json_to: str | None) -> None:
        self._json_to = json_to

    @property
    def wants_table(self) -> bool:
        """True unless standard output is reserved for JSON."""
        return self._json_to != "-"

    def finish(
        self,
        made: Figures,
        columns: Sequence[Column],
        view: BenchmarkProgress,
        plot_to: Path | None = None,
        rows: Sequence[Figures] | None = None,
    ) -> None:
        """Print a table of the document's results (or of ``rows``), and write its JSON and plots if requested."""
        from qunfs.bench.report.conclusions import in_memory

        view.clear()
        self._write(made, columns, made["results"] if rows is None else rows)
        for line in in_memory([made]):
            print_message(line)
        if plot_to is not None:
            from qunfs.bench.report.plots import plot

            for path in plot([made], plot_to):
                print_message(f"written: {path}")

    def only_json(self, made: Figures) -> None:
        """Write the result document as JSON to the file or stream given by --json, if any."""
        from qunfs.bench.harness.result_format import as_text, save

        if self._json_to == "-":
            print(as_text(dict(made)), end="")
        elif self._json_to is not None:
            save(dict(made), Path(self._json_to))
            print_message(f"written: {self._json_to}")

    def _write(self, made: Figures, columns: Sequence[Column], rows: Sequence[Figures]) -> None:
        if self.wants_table:
            print_table([name for name, _ in columns], [[cell(row) for _, cell in columns] for row in rows])
            print_paragraphs(*remarks(made["results"], columns))
        self.only_json(made)


@contextlib.contextmanager
def sink(json_to: str | None, plot_to: Path | None = None) -> Iterator[ResultWriter]:
    """Check that the JSON file and plot directory are writable, and yield a :class:`ResultWriter`.

    Raises LocalError if they are not.  If the block fails, a JSON file that was created here is removed.
    """
    from qunfs.bench.harness.machine import warn_if_uncompiled

    if plot_to is not None:
        from qunfs.bench.harness.drawing import require_matplotlib

        require_matplotlib()
        make_directory(plot_to)
    made = None
    if json_to is not None and json_to != "-":
        path = Path(json_to)
        made = path if not path.exists() else None
        try:
            path.open("a").close()
        except OSError as error:
            raise LocalError(f"{json_to}: {error.strerror}; name another file") from error
    try:
        yield ResultWriter(json_to)
    except BaseException:
        if made is not None:
            made.unlink(missing_ok=True)
        raise
    warn_if_uncompiled()


def make_directory(directory: Path) -> None:
    """Create a directory if necessary, and check that it is writable.  Raises LocalError."""
    try:
        directory.mkdir(parents=True, exist_ok=True)
        probe = directory / ".qunfs-bench"
        probe.touch()
        probe.unlink()
    except OSError as error:
        raise LocalError(f"{directory}: {error.strerror}; name a directory that you can write to") from error


# Tables


def print_paragraphs(*lines: str) -> None:
    """Print the text around a table, no wider than that."""
    for line in lines:
        print(*text_layout.wrapped(line), sep="\n")


def print_table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table without its empty columns, and without splitting a number or an ordinary word.

    The columns that do not fit follow in further tables, after the leading ones that tell the rows apart.
    """
    columns = [[*map(plain, cells)] for cells in zip(head, *rows, strict=True) if set(cells[1:]) - {"", "-"}]
    widths = [max(map(len, [*name.split(), *cells])) for name, *cells in columns]
    every = range(len(columns))
    available = text_layout.width()
    gap = _GAP

    def excess(shown: Sequence[int]) -> int:
        return sum(widths[at] + len(gap) for at in shown) - len(gap) - available

    for at in sorted(every, key=lambda at: -widths[at]):  # Wrap long texts first.
        widths[at] = min(widths[at], max(widths[at] - excess(every), available // 3))
    if 0 < excess(every) < len(columns):  # Narrow gaps read better than a second table.
        gap = " "
    count = next((count for count in every if len({*zip(*columns[:count], strict=True)}) > len(rows)), 1)
    while count > 1 and any(excess([*range(count), at]) > 0 for at in every[count:]):
        count -= 1
    keys = [at for at in range(count) if len(set(columns[at][1:])) > 1] if columns else []
    parts: list[list[int]] = [[]]
    for at in every:
        if at >= count and excess([*parts[-1], at]) > 0:
            parts.append([*keys])
        parts[-1].append(at)
    for part in parts:
        for at in part:  # Use the remaining space to keep headings on one line.
            if 0 < len(columns[at][0]) - widths[at] <= -excess(part) and at not in keys:
                widths[at] = len(columns[at][0])
        print("", *_lines([columns[at] for at in part], [widths[at] for at in part], gap), sep="\n")


def _lines(columns: Sequence[Sequence[str]], widths: Sequence[int], gap: str) -> Iterator[str]:
    """Yield the lines of a table, with text on the left of its column and numbers on the right."""
    sides = ["<" if any(cell[:1].isalpha() for cell in column[1:]) else ">" for column in columns]
    for place, row in enumerate(zip(*columns, strict=True)):
        cells = [textwrap.wrap(cell, width, break_on_hyphens=False) for cell, width in zip(row, widths, strict=True)]
        for line in zip_longest(*cells, fillvalue=""):
            yield gap.join(map("{:{}{}}".format, line, sides, widths)).rstrip()
        if not place:
            yield gap.join("-" * width for width in widths)


def number(value: float | None, digits: int | None = None) -> str:
    """Format a number with thousands separators and ``digits`` decimals (by default 0 to 2, depending on its size)."""
    if value is None:
        return "-"
    if digits is None:
        digits = 0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 2
    return f"{value:,.{digits}f}"


def field(*path: str, digits: int | None = None) -> Callable[[Figures], str]:
    """Return a cell formatter for the record field at ``path``, a sequence of nested keys."""

    def cell(one: Figures) -> str:
        value: Any = one
        for name in path:
            value = None if value is None else value.get(name)
        return str(value) if isinstance(value, str) else number(value, digits)

    return cell


def kilobytes(name: str) -> Callable[[Figures], str]:
    """Return a cell formatter that shows the byte count in field ``name`` as kilobytes."""
    return lambda one: number(one[name] / 1000, 1)


def by_part(records: Sequence[Figures]) -> list[dict[str, Any]]:
    """Return a table row for each of a result's ``parts``, such as phases, or a single row for a result without any."""
    return [{**one, **part} for one in records for part in one.get("parts") or [one]]


def throughput(one: Figures) -> str:
    """Format a record's operations per second, with an asterisk if other programs disturbed the runs."""
    return number(one["ops_per_s"]) + ("*" if one["disturbed"] else "")


def level_share(one: Figures) -> str:
    """Format a record's share of the first level's speed, with a question mark if it is uncertain."""
    return number(one.get("share_of_first_level"), 2) + "?" * bool(one.get("uncertain"))


COMMON: Final[tuple[Column, ...]] = (
    ("ops/s", throughput),
    ("p50 us", field("latency_us", "p50", digits=0)),
    ("p90", field("latency_us", "p90", digits=0)),
    ("p99", field("latency_us", "p99", digits=0)),
    ("server us/request", field("server_cpu_us_per_request", "median")),
    ("busiest", field("server_cpu_us_per_request", "max")),
    ("client us/op", field("client_cpu_us_per_op", digits=0)),
    ("KB/op", kilobytes("wire_bytes_per_op")),
    ("trips/op", field("round_trips_per_op", digits=2)),
    ("projected ops/s", field("projected_ops_per_s", digits=0)),
)
"""Table columns shared by the benchmarks whose clients repeat one operation as fast as possible."""


def remarks(records: Sequence[Figures], columns: Sequence[Column]) -> list[str]:
    """Return the footnotes to print below a table."""
    from qunfs.bench.report.conclusions import problems
    from qunfs.bench.report.levels import UNCERTAIN, prediction_legend

    lines = problems(records)
    if any(part.get("uncertain") for one in records for part in (one, *one.get("parts", ()))):
        lines.append(UNCERTAIN)
    # The soak table needs no footnote, because it has a row for other programs' CPU use.
    if any(one["disturbed"] for one in records if one["workload"] != "soak"):
        lines.append(
            "* other programs used more than 5 % of the processors at each attempt: see foreign_cpu in the JSON"
        )
    if any(name.startswith("projected") for name, _ in columns):
        lines.append(
            "projected: not measured; (n/q) / the busiest server's CPU per request and round trip, were each server a "
            "machine of its own"
        )
    if any(name == "predicted" for name, _ in columns):
        lines += prediction_legend(records)
    if any("added_ms" in one for one in records):
        from qunfs.bench.report import added_time

        lines += added_time.legend()
    if any("goodput_share" in one for one in records):
        from qunfs.bench.report.attack_table import LEGEND

        lines.append(LEGEND)
    return lines


def spread(one: Figures) -> str:
    """Format the lowest and highest throughput among a record's runs."""
    values = [run["ops_per_s"] for run in one["runs"]]
    return f"{number(min(values))}-{number(max(values))}" if len(values) > 1 else "-"
