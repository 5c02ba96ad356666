"""The steps that ``qunfs bench work --reading`` runs on request: small I/O, SQLite, parallel jobs and renames.

As in :mod:`reading`, one mount writes the input and a new mount runs the steps.  The first mount then checks what they
wrote.  :mod:`programs` has the code that is timed.

* ``ls-l`` lists a directory, with ``stat`` and ``listxattr`` for each file, as recent versions of ``ls -l`` do.
* ``random-write`` writes 4 KiB at random offsets of a large file, and then syncs it.
* ``direct-read`` reads 4 KiB at random offsets of another, with ``O_DIRECT`` and many requests in flight.
* ``append`` appends 4 KiB at a time to a file that is open with ``O_RDWR``.
* ``sqlite`` inserts one row in each transaction, with SQLite's default journal.
* ``create-remove`` creates, stats and removes empty files in several threads, each in its own directory.
* ``parallel-read`` reads small files from one directory in several threads.
* ``make-j4`` compiles small C files, each of which searches several directories for its headers.
* ``rename-dir`` renames an empty directory.
"""

import secrets
import shlex
import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from qunfs.bench.harness.result_format import Figures, per, significant
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.harness.targets import name_of
from qunfs.bench.workloads.work.reading import ReaderMount, ReadingJob
from qunfs.bench.workloads.work.runner import measure, whole
from qunfs.bench.workloads.work.steps import Step


class _Job(NamedTuple):
    unit: str
    """What counts as one operation of the job."""
    units_per_entry: float
    """Number of operations for each unit of ``--entries``."""
    programs: tuple[str, ...] = ()
    has_check: bool = False
    """Whether a second program checks the job's files.  Their bytes differ in each run, so they cannot be compared."""
    has_result: bool = False
    """Whether the job leaves a directory named after it, which must match that of a run in an ordinary directory."""


_JOBS: Final = {
    "ls-l": _Job("file", 1),
    "random-write": _Job("write", 2, ("fio",), has_check=True),
    "direct-read": _Job("read", 1.5, ("fio",)),
    "append": _Job("write", 4, has_check=True),
    "sqlite": _Job("commit", 1 / 8, has_check=True),
    "create-remove": _Job("file", 1, has_result=True),
    "parallel-read": _Job("file", 1 / 2),
    "make-j4": _Job("file", 1 / 32, ("make", "cc"), has_result=True),
    "rename-dir": _Job("rename", 1 / 16, has_result=True),
}
NAMES: Final = tuple(_JOBS)
ENTRIES_MAX: Final = 256
"""The jobs grow with ``--entries`` up to this size, at which each large file has as many MiB."""

_PROGRAM: Final = shlex.join([sys.executable, "-I", "-S", str(Path(__file__).with_name("programs.py"))])
_FILL: Final = (
    "fio --name=fill --rw=write --bs=1M --refill_buffers --verify_interval=4k --do_verify=0 --verify_state_save=0"
)
_HEADERS: Final = 20


class EverydayJob(ReadingJob):
    """The named steps with their input, and their expected results as recorded in an ordinary directory."""

    workload = "everyday"
    opens = 0

    def __init__(self, source: Path, names: Collection[str], entries: int, seed: int) -> None:
        entries = min(entries, ENTRIES_MAX)
        self._units = {name: max(1, round(entries * _JOBS[name].units_per_entry)) for name in NAMES if name in names}
        jobs = [(name, _JOBS[name], count) for name, count in self._units.items()]
        self._timed = [
            Step(name, job.programs, f"{_PROGRAM} {name} {count}", result=name if job.has_result else "")
            for name, job, count in jobs
        ]
        self._checks = [
            Step(f"check-{name}", (), f"{_PROGRAM} check-{name} {count}") for name, job, count in jobs if job.has_check
        ]
        self.known = (*self._timed, *self._checks)
        super().__init__(source, entries, seed)

    def _make_input(self) -> None:
        """Give each step that has input a file or directory of its name in ``source``."""
        rng = Random(self.seed)  # noqa: S311 - it must be repeatable
        files = {f"ls-l/{number}": b"" for number in range(self._units.get("ls-l", 0))}
        files |= {f"parallel-read/{n}": rng.randbytes(110_000) for n in range(self._units.get("parallel-read", 0))}
        if count := self._units.get("make-j4"):
            includes = "#include <stdio.h>\n" + "".join(f"#include <{n}.h>\n" for n in range(_HEADERS))
            files |= {f"make-j4/{n}.c": f"{includes}int f{n}(void) {{ return 0; }}\n".encode() for n in range(count)}
            files |= {f"make-j4/include{n % 4}/{n}.h": b"int f%d(void);\n" % n for n in range(_HEADERS)}
            files["make-j4/Makefile"] = b"VPATH = ../../make-j4\nCFLAGS = $(foreach n,0 1 2 3,-I$(VPATH)/include$n)\n"
        self.source.mkdir()
        for name, data in files.items():
            (self.source / name).parent.mkdir(parents=True, exist_ok=True)
            (self.source / name).write_bytes(data)
        # The file to be written starts without checksums, so that a lost write fails the check.
        for name, verify in (("random-write", "0"), ("direct-read", "crc32c")):
            if name in self._units:
                self.run(f"{_FILL} --filename={name} --size={self.entries}M --verify={verify}", self.source)

    def write(self, top: Path) -> None:
        """Copy the steps' input into the empty directory ``top``.  Raises LocalError."""
        for name in self._units:
            if (self.source / name).exists():
                self.run(f'cp -R "$SOURCE/{name}" .', top)

    def turn(self, reader: ReaderMount, others: Sequence[int], on_progress: OnProgress) -> Figures:
        """Run the steps in a new directory of a new mount, and check their results through the writer's mount."""
        target = reader.target
        own = secrets.token_hex(4)
        parts = []
        with reader.mounted(self.source) as (top, serving):
            (top / own).mkdir()
            for step in self._timed:
                on_progress(f"{name_of(target.configuration)}: {step.name}")
                count = self._units[step.name]
                part = measure(self, step, top / own, target, serving, others, operations=count)
                seconds = float((self.source / "seconds").read_text())
                part |= {"seconds": significant(seconds), "ops_per_s": per(count, seconds)}
                parts.append(part | {"unit": _JOBS[step.name].unit, "ms_per_op": per(1000 * seconds, count)})
            on_progress(f"{name_of(target.configuration)}: checking")
            self.check(target.root / own)
        run = whole(parts, target.servers)
        return run | {"ms_per_op": per(1000, run["ops_per_s"])}

    def check(self, directory: Path) -> None:
        """Raise LocalError unless the steps that have just run in ``directory`` left the right files."""
        for step in self._checks:
            self.check_output(step, self.run(step.command, directory))
        self.check_results(directory)
