"""Run the PostMark mail server benchmark in a directory, and parse its output.

PostMark computes its rates from whole seconds and always exits with 0.  So its phases are timed here by when their
output arrives, and its four operation counts are checked.  With the default seed, the counts depend only on the numbers
of files and transactions.
"""

import contextlib
import math
import os
import re
import select
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from dataclasses import astuple, dataclass
from enum import StrEnum
from pathlib import Path
from typing import Final

from qunfs.bench.prediction.clocks import REAL_TIME, Clocks
from qunfs.protocol.model.errors import LocalError

FILES: Final = 5000
TRANSACTIONS: Final = 20000
TRANSACTIONS_MIN: Final = 10
"""Minimum number of transactions.  With fewer, PostMark divides by zero when it prints its progress dots."""
COUNT_MAX: Final = 2**31 - 1
"""Maximum number of files or transactions.  PostMark would silently misread a larger number."""

FILE_BYTES: Final = 5250
TRANSACTION_BYTES: Final = 6500
"""Average bytes of I/O per created file and per transaction, used to estimate progress between PostMark's dots."""

END_SECONDS_MAX: Final = 1.0
"""Time to wait for a killed program.  If it is blocked in FUSE, it survives until the reply or the unmount."""

SHORTEST_S: Final = 0.001
"""Lower bound for a phase's duration.  A tiny run's output arrives all at once, so its phases seem to take no time."""

STEP_SECONDS: Final = 0.2
"""Longest wait for output between two progress reports."""
TENTHS: Final = 10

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
    share: float | None
    """Completed fraction of the phase, from 0 to 1, or None if the phase's progress cannot be estimated."""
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

    @property
    def transactions_per_s(self) -> float:
        """Throughput of the transaction phase, by our clock instead of PostMark's."""
        return self.transactions / max(self.transactions_s, SHORTEST_S)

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
        self.tenths = 0
        self.began = {Phase.START: now}
        self.errors: list[str] = []
        self.text = ""
        self._unread = ""

    def feed(self, text: str, now: float) -> None:
        """Parse more output, which arrived at time ``now``."""
        self._unread += text
        # Extract error lines first, because they can appear in the middle of the progress dots.
        while match := re.search(r"Error:[^\n]*\n", self._unread):
            self.errors.append(match[0].strip())
            self._unread = self._unread[: match.start()] + self._unread[match.end() :]
        # An error line that is still incomplete stays unread.
        before, prefix, rest = self._unread.partition("Error:")
        self.text += before
        self._unread = prefix + rest
        for phase, mark in MARKS:
            if phase not in self.began and mark in self.text:
                self.phase = phase
                self.began[phase] = now
        dots = re.search(r"Performing transactions(\.*)", self.text)
        self.tenths = len(dots[1]) if dots else 0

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

    def seconds(self, phase: Phase, following: Phase) -> float:
        """Return the time from the start of ``phase`` to the start of ``following``."""
        return self.began[following] - self.began[phase]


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
    files: int = FILES,
    transactions: int = TRANSACTIONS,
    on_progress: Callable[[Progress], None] | None = None,
    settings: Sequence[str] = (),
    clocks: Clocks = REAL_TIME,
) -> Result:
    """Run PostMark once in ``directory``, with its configuration file in ``scratch`` and any further ``settings``.

    ``on_progress`` is called several times a second.  A slow callback does not hold up PostMark, which is a separate
    process, but it delays the reading of the output by which the phases are timed.

    PostMark is killed if the caller is interrupted.  Raises LocalError if PostMark is not installed or stops early.
    """
    require_size(files, transactions)
    program = find_program()
    configuration = scratch.absolute() / "postmark.conf"
    lines = (f"set number {files}", f"set transactions {transactions}", *settings, "run", "quit")
    configuration.write_text("".join(f"{line}\n" for line in lines), "utf-8")
    transcript = PostmarkOutputParser(clocks.now())
    with clocks.on_client_core():
        child = subprocess.Popen(
            [program, str(configuration)],
            cwd=directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    try:
        with _io_counters(child.pid) as counters:
            moved = _follow(child, counters, transcript, files, transactions, on_progress, clocks)
        child.wait()
    finally:
        if child.poll() is None:
            child.kill()
            with contextlib.suppress(subprocess.TimeoutExpired):
                child.wait(END_SECONDS_MAX)
        if child.stdout is not None:
            child.stdout.close()
    counts = transcript.counts()
    # PostMark ignores the results of its reads and writes, so only the kernel's counts show that some failed.
    for verb, counter in (("written", "wchar"), ("read", "rchar")):
        done = moved.get(counter, math.inf)
        claimed = transcript.claimed(verb)
        if done < claimed:
            transcript.errors.append(
                f"only {done:,} of {claimed:,.0f} bytes were {verb} in {directory}; check its free space and quota"
            )
    return Result(
        files,
        transactions,
        counts,
        transcript.seconds(Phase.CREATION, Phase.TRANSACTIONS),
        transcript.seconds(Phase.TRANSACTIONS, Phase.DELETION),
        transcript.seconds(Phase.DELETION, Phase.REPORT),
        tuple(transcript.errors),
    )


def _follow(
    child: subprocess.Popen[bytes],
    counters: Callable[[], dict[str, int]],
    transcript: PostmarkOutputParser,
    files: int,
    transactions: int,
    on_progress: Callable[[Progress], None] | None,
    clocks: Clocks,
) -> dict[str, int]:
    """Feed PostMark's output to ``transcript`` and report progress until it ends.  Return its final I/O counters."""
    assert child.stdout is not None
    output = child.stdout.fileno()
    # ``mark`` is the latest progress that PostMark has printed, as (phase, number of dots).  Progress beyond that point
    # is estimated from the bytes of I/O since then.
    mark = (Phase.START, 0)
    moved_at_mark = 0
    while True:
        if select.select([output], [], [], STEP_SECONDS)[0]:
            data = os.read(output, 65536)
            if not data:
                return counters()
            transcript.feed(data.decode(errors="replace"), clocks.now())
        moved = sum(count for name, count in counters().items() if name in ("rchar", "wchar"))
        if (transcript.phase, transcript.tenths) != mark:
            mark = (transcript.phase, transcript.tenths)
            moved_at_mark = moved
        if on_progress is not None:
            share = _share(transcript, moved - moved_at_mark, files, transactions)
            seconds = clocks.now() - transcript.began[transcript.phase]
            on_progress(Progress(transcript.phase, transcript.tenths, share, seconds))


def _share(transcript: PostmarkOutputParser, moved: int, files: int, transactions: int) -> float | None:
    """Estimate the completed fraction of PostMark's current phase.

    ``moved`` is the bytes of I/O that PostMark has done since it last printed a phase heading or a progress dot.
    """
    if transcript.phase is Phase.CREATION:
        return min(1.0, moved / (files * FILE_BYTES))
    if transcript.phase is Phase.TRANSACTIONS:
        since = min(1.0, moved / (transactions / TENTHS * TRANSACTION_BYTES))
        # PostMark prints a progress dot at the start of each tenth of the transactions, not at its end.
        return max(0.0, min(1.0, (transcript.tenths - 1 + since) / TENTHS))
    return None


@contextlib.contextmanager
def _io_counters(pid: int) -> Iterator[Callable[[], dict[str, int]]]:
    """Yield a function that returns a child's I/O counters by name, or an empty dict if /proc does not provide them.

    The file stays open, because only root can open it once the child has exited.
    """

    def counters() -> dict[str, int]:
        with contextlib.suppress(OSError):
            return {name: int(count) for name, count in re.findall(r"(\w+): (\d+)", os.pread(fd, 4096, 0).decode())}
        return {}

    try:
        fd = os.open(f"/proc/{pid}/io", os.O_RDONLY)
    except OSError:
        # Calling ``dict`` returns an empty dict, so it serves as the function that has no counters.
        yield dict
        return
    try:
        yield counters
    finally:
        os.close(fd)
