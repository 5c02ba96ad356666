"""Measure reading a tree through one mount after another mount has written it.

Each file system under test has a permanent writer's mount and a shell command that creates a reader's mount. qunfs and
other file systems are run in the same way, and with the same network delay if there is one.

Each step must print what it prints in an ordinary directory.  A process counts as part of a rival's new mount if it has
the mount point on its command line.

The time of an open, divided by the delay, gives the column trips/open.  That includes processor time, so it
approximates round trips only at a long delay.  An open is *stale* if it reads old data after the writer has rewritten
and closed the file.
"""

import contextlib
import os
import shlex
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final

from qunfs.base import lookups
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.cells.line import behind
from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.replicas import observed
from qunfs.bench.harness.result_format import Figures, record, significant
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.harness.targets import BenchmarkTarget, mounts_of, name_of, processes_behind
from qunfs.bench.system import System, command_line, processes_of, scratch_name, temporary_directory
from qunfs.bench.workloads.work.runner import measure, take_turns, whole
from qunfs.bench.workloads.work.steps import COMMIT, UNTAR, CommandWorkload, Step
from qunfs.cluster.model import TCP_ONLY
from qunfs.host import mounts
from qunfs.protocol.model.errors import LocalError

OPENS: Final = 20
"""Number of opens in the staleness check.  The writer changes the file before each one."""

_EXPIRY_S: Final = 1.1
"""A pause longer than the one second for which mounts cache names and attributes by default."""
_PAUSES_S: Final = (*[0.13] * 8, _EXPIRY_S)
"""The pause before each timed open of a cached file.

Each pause outlasts the short time for which a mount trusts a directory without revalidating it.  The last one also
outlasts the name and attribute caches.
"""
_MOUNT_SECONDS_MAX: Final = 120.0

_DEEP: Final = "a/b/c/file"
"""Path of the file whose opens are timed.  Including the scratch directory, it is four directories deep."""
_NOTE: Final = "note"
"""Name of the file that the writer keeps changing in the staleness check."""
_LIBRARY: Final = shlex.quote(sysconfig.get_path("stdlib"))
_FILL: Final = (
    # "git status" refreshes the index of the copied repository.
    f'{UNTAR} && cp -R "$SOURCE/tree/.git" tree && git -C tree status --porcelain && '
    f"mkdir -p py $(dirname {_DEEP}) && echo deep >{_DEEP} && echo >{_NOTE} && "
    f"for name in asyncio json logging; do cp -RL --preserve=timestamps {_LIBRARY}/$name py || exit; done"
)
_RANDOM: Final = 'xargs cat <"$SOURCE/order" | md5sum'
_IMPORTS: Final = "import asyncio, json, os; print(os.path.relpath(asyncio.__file__), os.path.relpath(json.__file__))"

_WRITE: Final = Step("write", ("tar", "git", "cp"), _FILL)
_MOUNTS: Final = (
    (Step("random", ("xargs", "md5sum"), _RANDOM),),
    (
        Step("grep", ("grep",), "grep -rc name_7 tree/lib"),
        Step("tar", ("tar",), "tar -cf - tree/lib | wc -c"),
        Step("random-again", ("xargs", "md5sum"), _RANDOM),
        Step("git-status", ("git",), "git --no-optional-locks -C tree status --porcelain"),
        Step("imports", (), f"PYTHONPATH=py {shlex.quote(sys.executable)} -P -S -B -c '{_IMPORTS}'"),
    ),
)
"""The commands that read the tree, in groups.  Each group runs on a new mount."""
_AFTER_EXPIRY: Final = ("tar", "git-status")
"""The steps that first wait until the cached names and attributes have expired."""


class ReadingJob(CommandWorkload):
    """The input tree of the reading steps, and their expected output as recorded in an ordinary directory."""

    known = (_WRITE, *(step for steps in _MOUNTS for step in steps))
    writes = False
    workload = "reading"
    opens = OPENS

    def __init__(self, source: Path, entries: int, seed: int) -> None:
        super().__init__(source, [step.name for step in self.known], entries, seed)
        self._used: set[Path] = set()

    def _make_input(self) -> None:
        super()._make_input()
        files = sorted(path for path in (self.source / "tree").rglob("*") if path.is_file())
        Random(self.seed).shuffle(files)  # noqa: S311 - it must be repeatable
        (self.source / "order").write_text("".join(f"{path.relative_to(self.source)}\n" for path in files))
        self.run(f"{COMMIT} && git repack -adq --window=0", self.source)

    def write(self, top: Path) -> None:
        """Write all files that the reading steps need into the empty directory ``top``.  Raises LocalError."""
        self.check_output(_WRITE, self.run(_WRITE.command, top))

    def renew(self, reader: ReaderMount) -> None:
        """Write the files anew if an earlier turn has used them, since servers cache what was read."""
        root = reader.target.root
        if root in self._used:
            with checked_run(root):
                for path in lookups.glob(root, "[!.]*"):
                    (remove_tree if lookups.is_dir(path) else Path.unlink)(path)
                self.write(root)
            reader.remount_writer()
        self._used.add(root)

    def turn(self, reader: ReaderMount, others: Sequence[int], on_progress: OnProgress) -> Figures:
        """Measure one file system once.  ``others`` are the pids of the benchmark's other processes."""
        return _turn(self, reader, others, on_progress)


@dataclass(frozen=True, slots=True)
class ReaderMount:
    """A file system under test and the command that mounts it for reading.

    ``target.root`` is the scratch directory on the other mount, which wrote the files.
    """

    target: BenchmarkTarget
    command: str
    """A shell command that mounts the parent of ``target.root`` at $MOUNTPOINT, and then returns."""
    line: int | None = None
    """Pid of the process that delays the mount's packets to and from its servers, or None for no added delay."""
    remount_writer: Callable[[], None] = lambda: None

    def at(self, delay_ms: float, line: int | None) -> ReaderMount:
        """Return a copy of this reader whose packets are delayed by the process with pid ``line``, if any."""
        configuration = self.target.configuration | {"delay_ms": delay_ms, "delay_line": line is not None}
        return replace(self, target=replace(self.target, configuration=configuration), line=line)

    @contextlib.contextmanager
    def mounted(self, scratch: Path) -> Iterator[tuple[Path, list[int]]]:
        """Create a new mount under ``scratch``, and yield the path of ``target.root`` in it and the mount's pids.

        Raises LocalError.
        """
        with temporary_directory(scratch) as own, tempfile.TemporaryFile("w+", errors="replace") as output:
            mountpoint = own / "mnt"
            mountpoint.mkdir()
            # Force TCP, because Unix sockets would bypass the simulated network delay.
            prefix = [] if self.line is None else [*behind(self.line), "env", f"{TCP_ONLY}=1"]
            try:
                code = subprocess.call(
                    # The mount point is passed as $0, so that cleanup can find the process by its command line.
                    [*prefix, "/bin/sh", "-c", self.command, mountpoint],
                    env={**os.environ, "MOUNTPOINT": str(mountpoint)},
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    start_new_session=True,
                    timeout=_MOUNT_SECONDS_MAX,
                )
            except subprocess.TimeoutExpired:
                raise LocalError("the mount command did not return; it must not stay in the foreground") from None
            if code != 0:
                output.seek(0)
                lines = output.read().splitlines() or [f"exit code {code}"]
                raise LocalError(f"the mount command failed: {lines[-1]}")
            top = mountpoint / self.target.root.name
            if mounts.filesystem_at(mountpoint) is None or not top.is_dir():
                raise LocalError(f"the mount command must mount {self.target.root.parent} again, at $MOUNTPOINT")
            with checked_run(mountpoint):
                yield top, processes_of(own)


@contextlib.contextmanager
def readers_of(system: System, job: ReadingJob, variants: Mapping[str, str]) -> Iterator[list[ReaderMount]]:
    """Mount the cluster, write the tree, and yield a :class:`ReaderMount` per option set.  Raises LocalError."""
    root = system.mountpoint / scratch_name()
    # Unmount after writing, so that the first reader need not recall the writer's delegations.
    with mounted_with(system, ""):
        root.mkdir()
        job.write(root)
    # Give each mount a new contents folder, its on-disk block cache, so that it starts with no cached blocks.
    mount = f'{shlex.join(command_line(system, "mount"))} "$MOUNTPOINT" --contents "$MOUNTPOINT.contents"'
    with observed(system) as servers, contextlib.ExitStack() as stack:
        writer: list[int] = []

        def remount_writer() -> None:
            stack.close()
            writer[:] = stack.enter_context(mounted_with(system, ""))

        remount_writer()
        yield [
            ReaderMount(
                replace(target, root=root, pids=writer),
                f"{mount} {shlex.join(['--client', system.clients[1], '-o', options])}",
                remount_writer=remount_writer,
            )
            for target, options in zip(mounts_of(system, servers, variants), variants.values(), strict=True)
        ]


def read_in_turns(
    job: ReadingJob,
    readers: Sequence[ReaderMount],
    repeat: int,
    attempts: int,
    step: OnProgress,
    on_progress: OnProgress,
) -> list[Figures]:
    """Time the reading commands on each file system, and return a result record for each, with a part per command.

    Raises LocalError if a command fails or its output is wrong.
    """
    targets = [reader.target for reader in readers]
    lines = [reader.line for reader in readers if reader.line is not None]

    def once(reader: ReaderMount) -> Figures:
        job.renew(reader)
        run = job.turn(reader, [*processes_behind(targets), *lines], on_progress)
        what = {"workload": job.workload, "operation": "all steps"}
        return record(reader.target.configuration | what, [run], entries=job.entries, seed=job.seed, opens=job.opens)

    return take_turns(targets, [partial(once, reader) for reader in readers], repeat, attempts, step, on_progress)


def _turn(job: ReadingJob, reader: ReaderMount, others: Sequence[int], on_progress: OnProgress) -> Figures:
    """Run all reading commands once, then time opens of a cached file and count opens that see stale data."""
    target = reader.target
    parts = []
    probes = {}
    for steps in _MOUNTS:
        with reader.mounted(job.source) as (top, serving):
            for step in steps:
                on_progress(f"{name_of(target.configuration)}: {step.name}")
                if step.name in _AFTER_EXPIRY:
                    time.sleep(_EXPIRY_S)
                part = measure(job, step, top, target, serving, others)
                mount_s = significant(part["client_cpu_us_per_op"] * job.entries / 1e6)
                # A kernel client, such as NFS, has no process whose CPU time could be measured.
                parts.append(part | {"mount_cpu_s": mount_s if serving else None})
            if steps is _MOUNTS[-1]:
                probes = _warm_opens(top / _DEEP, target.configuration["delay_ms"])
                probes["stale_opens"] = stale_opens(target.root / _NOTE, top / _NOTE)
    each_s: list[Any] = [part["mount_cpu_s"] for part in parts]
    total_s = None if None in each_s else significant(sum(each_s))
    return {**whole(parts, target.servers), "mount_cpu_s": total_s, **probes}


def _warm_opens(file: Path, delay_ms: float) -> Figures:
    """Time opens of a file that the mount has read before."""
    file.read_bytes()
    each_ms = []
    for pause_s in _PAUSES_S:
        time.sleep(pause_s)
        began = time.monotonic()
        descriptor = os.open(file, os.O_RDONLY)
        each_ms.append((time.monotonic() - began) * 1000)
        os.close(descriptor)
    return {
        "open_ms": significant(median(each_ms)),
        "open_round_trips": significant(median(each_ms) / delay_ms) if delay_ms else None,
        "open_round_trips_max": significant(max(each_ms) / delay_ms) if delay_ms else None,
    }


def stale_opens(written: Path, read: Path) -> int:
    """Rewrite a file through one path, and count how often an open of the other path then finds different bytes."""
    stale = 0
    for number in range(OPENS):
        data = b"%04d" % number * (1 + number % 3)  # Vary the size, so that a stale cached size is detected too.
        written.write_bytes(data)
        stale += read.read_bytes() != data
    return stale


def stale_of_all_rounds(result: Figures) -> str:
    """Format the total number of opens that saw stale data in all rounds.  A median could hide a round with some."""
    return f"{sum(run['stale_opens'] for run in result['runs']):g} of {result['opens'] * len(result['runs'])}"
