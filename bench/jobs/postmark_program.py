"""Run the PostMark mail server benchmark in a directory, and parse its output.

PostMark computes its rates from whole seconds and always exits with 0.  So its phases are timed here by when their
output arrives, and its four operation counts are checked.  With the default seed, the counts depend only on the numbers
of files and transactions.
"""

import os
import re
import select
import shutil
import time
from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from subprocess import PIPE, STDOUT
from typing import Final

from qunfs.bench.jobs import children
from qunfs.protocol.model.errors import LocalError

TRANSACTIONS_MIN: Final = 10
"""Minimum number of transactions.  With fewer, PostMark divides by zero when it prints its progress dots."""
COUNT_MAX: Final = 2**31 - 1
"""Maximum number of files or transactions.  PostMark would silently misread a larger number."""

SHORTEST_S: Final = 0.001
"""Lower bound for a phase's duration.  A tiny run's output arrives all at once, so its phases seem to take no time."""

STEP_SECONDS: Final = 0.2
"""Longest wait for output between two progress reports."""

_ERROR: Final = re.compile(r"(Error:.*)\n")
_UNITS: Final = {"bytes": 1, "kilobytes": 1 << 10, "megabytes": 1 << 20}


class Phase(StrEnum):
    """The phases of a PostMark run, in order."""

    START = "start"
    CREATION = "creation"
    TRANSACTIONS = "transactions"
    DELETION = "deletion"
    REPORT = "report"


MARKS: Final = (
    (Phase.CREATION, "Creating files..."),
    (Phase.TRANSACTIONS, "Performing transactions"),
    (Phase.DELETION, "Deleting files..."),
    (Phase.REPORT, "Time:"),
)
"""Each phase, with the text that PostMark prints when the phase begins."""


@dataclass(frozen=True, slots=True)
class Counts:
    """The numbers of files created, read, appended to and deleted, as in PostMark's report."""

    created: int
    read: int
    appended: int
    deleted: int

    def __str__(self) -> str:
        return f"{self.created} created, {self.read} read, {self.appended} appended, {self.deleted} deleted"


@dataclass(frozen=True, slots=True)
class Progress:
    """A run's progress.  ``tenths`` counts PostMark's dots: one at the start of each 10 % of the transactions."""

    phase: Phase
    tenths: int
    seconds: float
    """Time since the phase began."""


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a finished PostMark run, with phase durations in seconds."""

    files: int
    transactions: int
    counts: Counts
    creation_s: float
    transactions_s: float
    deletion_s: float
    errors: tuple[str, ...]

    def complaints(self, expected: Counts) -> list[str]:
        """Return messages about PostMark's errors and unexpected counts, or an empty list if the run was correct."""
        wrong = [f"PostMark: {line}" for line in self.errors[:3]]
        if len(self.errors) > len(wrong):
            wrong.append(f"and {len(self.errors) - len(wrong)} more errors")
        if self.counts != expected:
            wrong.append(f"counts are {self.counts}; expected {expected}")
        return wrong

    def check(self, expected: Counts) -> None:
        """Raise LocalError if PostMark reported errors, or its counts differ from ``expected``."""
        if complaints := self.complaints(expected):
            raise LocalError("; ".join(complaints))


class PostmarkOutputParser:
    """An incremental parser of PostMark's output that tracks phases, progress dots, errors and the final report."""

    def __init__(self, now: float) -> None:
        self.phase = Phase.START
        self.began = {Phase.START: now}
        self.errors: list[str] = []
        self.text = ""
        """The output without the errors, which can appear in the middle of the progress dots."""

    def feed(self, text: str, now: float) -> None:
        """Parse more output, which arrived at time ``now``."""
        self.errors += _ERROR.findall(self.text + text)
        self.text = _ERROR.sub("", self.text + text)
        for phase, mark in MARKS:
            if phase not in self.began and mark in self.text:
                self.phase = phase
                self.began[phase] = now

    def progress(self, now: float) -> Progress:
        """Return how far the run has come."""
        dots = re.search(r"Performing transactions(\.*)", self.text)
        return Progress(self.phase, len(dots[1]) if dots else 0, now - self.began[self.phase])

    def counts(self) -> Counts:
        """Return the four counts from the final report.  Raises LocalError if PostMark stopped without one."""
        if "out of files!" in self.text:
            raise LocalError("PostMark has run out of files; give fewer transactions or more files")
        found = {name: re.search(rf"^\s*(\d+) {name}\b", self.text, re.MULTILINE) for name in Counts.__slots__}
        numbers = {name: int(match[1]) for name, match in found.items() if match}
        if len(numbers) < len(found):
            lines = self.errors or [line for line in self.text.splitlines() if line.strip()]
            last_line = lines[-1] if lines else "nothing"
            raise LocalError(f"PostMark stopped during its {self.phase} phase; last output: {last_line.strip()}")
        return Counts(**numbers)

    def claimed(self, verb: str) -> float:
        """Return a lower bound for the bytes that PostMark reports as "read" or "written", or 0 without such a line.

        The report has lines such as "27.15 megabytes read".  :func:`run` compares them with the kernel's exact counts.
        The printed total may have been rounded up, so the largest possible error is subtracted first.
        """
        found = re.search(rf"^\s*([\d.]+) ({'|'.join(_UNITS)}) {verb}\b", self.text, re.MULTILINE)
        # PostMark adds up in single precision, where each addition errs by at most 2**-24 of the total.  It adds at
        # most once per file operation, so the sum of the four counts bounds the number of additions.  The 0.01 allows
        # for printing only two decimals.
        rounding = 2**-24 * sum(astuple(self.counts()))
        return (float(found[1]) - 0.01) * _UNITS[found[2]] * (1 - rounding) if found else 0.0


def find_program() -> str:
    """Return the path of the postmark executable.  Raises LocalError if it is not installed."""
    program = shutil.which("postmark")
    if program is None:
        raise LocalError("postmark is missing; install the package postmark")
    return program


def require_size(files: int, transactions: int) -> None:
    """Raise LocalError if PostMark cannot run with these numbers."""
    if transactions < TRANSACTIONS_MIN or files < 1:
        raise LocalError(f"PostMark needs at least one file and {TRANSACTIONS_MIN} transactions")
    if max(files, transactions) > COUNT_MAX:
        raise LocalError(f"PostMark counts only up to {COUNT_MAX}; give fewer files or transactions")


def run(
    directory: Path,
    scratch: Path,
    files: int,
    transactions: int,
    on_progress: Callable[[Progress], None] = lambda _: None,
    settings: Sequence[str] = (),
) -> Result:
    """Run PostMark once in ``directory``, with its configuration file in ``scratch`` and any further ``settings``.

    ``on_progress`` is called several times a second.  A slow callback does not hold up PostMark, which is a separate
    process, but it delays the reading of the output by which the phases are timed.

    PostMark is killed if the caller is interrupted.  Raises LocalError if PostMark is not installed or stops early.
    """
    require_size(files, transactions)
    configuration = scratch.absolute() / "postmark.conf"
    lines = (f"set number {files}", f"set transactions {transactions}", *settings, "run", "quit")
    configuration.write_text("".join(f"{line}\n" for line in lines), "utf-8")
    transcript = PostmarkOutputParser(time.monotonic())
    with children.running([find_program(), str(configuration)], cwd=directory, stdout=PIPE, stderr=STDOUT) as child:
        assert child.stdout is not None
        while True:
            if select.select([child.stdout], [], [], STEP_SECONDS)[0]:
                if not (data := os.read(child.stdout.fileno(), 65536)):
                    break
                transcript.feed(data.decode(errors="replace"), time.monotonic())
            on_progress(transcript.progress(time.monotonic()))
        children.wait_for_end(child)
        moved = children.reap(child)
    counts = transcript.counts()
    # PostMark ignores the results of its reads and writes, so only the kernel's counts show that some failed.
    for verb, done in (("written", moved["wchar"]), ("read", moved["rchar"])):
        if moved and done < (claimed := transcript.claimed(verb)):
            transcript.errors.append(
                f"only {done:,} of {claimed:,.0f} bytes were {verb} in {directory}; check its free space and quota"
            )
    creation_s, transactions_s, deletion_s = (
        transcript.began[late] - transcript.began[early] for (early, _), (late, _) in pairwise(MARKS)
    )
    return Result(files, transactions, counts, creation_s, transactions_s, deletion_s, tuple(transcript.errors))
