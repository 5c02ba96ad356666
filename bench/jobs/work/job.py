"""Time steps on a file system, each as a part of the run.

The speed of the run is the geometric mean of the steps' speeds, so the ratio of two runs is the geometric mean of the
steps' ratios.  Files are checked only after the last step, and on a mount that has not written them.  So the check
warms no cache for a timed step, and reads what the servers hold.
"""

import os
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from statistics import geometric_mean
from typing import Annotated, ClassVar, Final

from msgspec import Meta

from qunfs.base.paths import sync_directory
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.cells.mount_latencies import MountLatencies
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs import children, postmark_trace
from qunfs.bench.jobs.checks import Count, require_replicated
from qunfs.bench.jobs.postmark_program import TRANSACTIONS_MIN
from qunfs.bench.jobs.work import opens, shell
from qunfs.bench.jobs.work.reference import Reference, make_everyday_input, make_trees
from qunfs.bench.jobs.work.steps import DEEP, NOTE, STEPS, WRITE_TREE, Step, steps_for
from qunfs.bench.measure import usage
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.meter import Meter, Timed, per
from qunfs.bench.rows import FUSE, Case, Cell, Kind, Scalar, significant
from qunfs.bench.system import scratch_name
from qunfs.protocol.model.errors import LocalError

_Entries = Annotated[int, Meta(ge=10, le=50_000)]
_EVERYDAY_ENTRIES_MAX: Final = 256
"""The everyday steps grow with the entries up to this number, at which each large file has as many MiB."""


@dataclass
class _Steps(Job):
    """The steps of one workload.  ``steps`` names some, joined by "+" or commas, in place of the usual ones."""

    workload: ClassVar[str]
    writing: ClassVar[str] = ""
    """The shell command with which another mount first writes the steps' input, if one does."""
    below: ClassVar[str] = ""
    """The new directory within that input in which the steps run, if any."""
    entries: _Entries = 200
    seed: int = 1
    steps: str = ""

    def __post_init__(self) -> None:
        self._reference: Reference | None = None

    @property
    def names(self) -> list[str]:
        """The steps that are timed."""
        usual = [step.name for step in STEPS[self.workload] if not step.on_request]
        return re.split("[+,]", self.steps) if self.steps else usual

    @property
    def chosen(self) -> list[Step]:
        """The steps that run."""
        return steps_for(self.workload, self.names, self.entries)

    @property
    def case(self) -> Case:
        timed = ",".join(step.name for step in self.chosen if step.name in self.names)
        settings = frozendict(entries=self.entries, seed=self.seed, steps=timed, **self._settings())
        return Case(workload=self.workload, operation="all steps", variant=FUSE, settings=settings)

    def suits(self, cell: Cell) -> bool:
        return super().suits(cell) and cell.mounts == 1

    def check(self) -> None:
        known = [step.name for step in STEPS[self.workload]]
        if unknown := {*self.names} - {*known}:
            raise LocalError(f"{min(unknown)!r} is not a step: choose from {', '.join(known)}")
        shell.require(["tar", *(program for step in self.chosen for program in step.programs)])

    def run(self, target: Target, meter: Meter) -> None:
        # All cells share the reference, for as long as the target runs that holds it.
        if self._reference is None or not self._reference.source.exists():
            meter.progress("generating the input and the expected results")
            self._make_input(source := target.scratch / scratch_name())
            self._reference = Reference(source, self.chosen, self.writing, self.below)
        reference = self._reference
        name = scratch_name()
        latencies = MountLatencies()
        parts: list[Timed] = []
        mounts = self._by_mount(reference)
        with self._writer(reference, target, name) as writer:
            for steps in mounts:
                with latencies.mounted(target) as root:
                    (top := root / name / self.below).mkdir(exist_ok=True)
                    for step in steps:
                        meter.progress(step.name)
                        if step.name in self.names:
                            parts.append(self._timed(reference, step, top, target, meter))
                        else:
                            reference.run(step.before, top)
                            reference.check_output(step, reference.run(step.command, top))
                    if steps is mounts[-1]:
                        meter.progress("checking and cleaning up")
                        other = (writer or root) / name
                        reference.check_results(other / self.below)
                        counted = [part for part in parts if part.is_in_whole] or parts
                        meter.whole().ops_per_s = geometric_mean(part.operations / part.seconds for part in counted)
                        meter.whole().extra |= self._of_whole(parts, top, other, target)
                        remove_tree(other)
        if bounds := latencies.bounds():
            meter.whole().latency_us = bounds
            meter.whole().extra["latency_is_bound"] = True

    def _by_mount(self, reference: Reference) -> list[list[Step]]:
        """Return the steps to run on each new mount."""
        mounts: list[list[Step]] = []
        for step in self.chosen:
            if step.cold or step.remounts or not mounts:
                mounts.append([])
            mounts[-1].append(step)
        if reference.leaves_results and len(mounts) == 1 and not self.writing:
            mounts.append([])
        return mounts

    @contextmanager
    def _writer(self, reference: Reference, target: Target, name: str) -> Iterator[Path | None]:
        """Write the input anew, since servers cache what was read, and yield the writer's mount if there is one."""
        if not self.writing:
            yield None
            return
        require_replicated(target)
        # Unmount after writing, so that the first reader need not recall the writer's delegations.
        with target.mounted() as (root,):
            (root / name).mkdir()
            reference.run(self.writing, root / name)
        with target.mounted() as (root,):
            yield root

    def _timed(self, reference: Reference, step: Step, top: Path, target: Target, meter: Meter) -> Timed:
        """Run, time and check one step."""
        syncs = not self.writing  # The other workloads only read, or their programs sync for themselves.
        # In the passthrough and the plain directory, the final sync would wait for the local disk.  A mount does not.
        is_local = target.cell.kind in (Kind.PASSTHROUGH, Kind.DIRECTORY) and not target.cell.directory
        time.sleep(opens.EXPIRY_S * step.after_expiry)
        # Several steps write the same tree, so each is a run of its own.
        with checked_run(top, stores_all=step.name == "postmark") if syncs else nullcontext():
            os.sync()  # The disk must not be busy with earlier writes.
            # The prepared files are not flushed: freeing their blocks would dominate rm on any file system.
            reference.run(step.before, top)
            if syncs:  # Only the entries are synced, because other file systems would not sync the files either.
                sync_directory(top, names_only=True)
            mount = usage.Processes(target.mount_pids())
            with meter.timed(step.name) as timed:
                before_s = children.cpu_s()
                output = reference.run(step.command, top)
                timed.client_cpu_s = children.cpu_s() - before_s
                if syncs and not is_local:
                    sync_directory(top, names_only=True)
            mount_s = usage.Processes(target.mount_pids()).since(mount)
        reference.check_output(step, output)
        timed.operations = step.operations
        timed.is_in_whole = not step.cold
        if step.unit:
            timed.seconds = float((reference.source / "seconds").read_text())
            timed.extra = {"unit": step.unit, "ms_per_op": per(1000 * timed.seconds, step.operations)}
        elif self.writing:  # A kernel client, such as NFS, has no process whose time could be measured.
            timed.extra = {"mount_cpu_s": significant(mount_s) if target.mount_pids() else None}
        else:
            timed.extra = {"cold": step.cold}
        return timed

    def _settings(self) -> dict[str, Scalar]:
        """Return what else decides the work."""
        return {}

    def _make_input(self, source: Path) -> None:
        make_trees(source, self.names, self.entries, self.seed)

    def _of_whole(self, parts: Sequence[Timed], top: Path, other: Path, target: Target) -> dict[str, Scalar]:  # noqa: ARG002
        """Return further figures of the run.  ``top`` is still mounted, and ``other`` is the writer's directory."""
        return {}


@dataclass
class Work(_Steps):
    """Run tar, find, git, make, rsync and rm on a tree.  One operation is one of its files or directories."""

    workload = "work"
    shows_stall = True
    files: Count = 100
    transactions: Annotated[int, Meta(ge=TRANSACTIONS_MIN)] = 300

    @property
    def conflict(self) -> str:
        """Why the steps exclude each other, if they do."""
        cold = [step.name for step in self.chosen if step.cold and "rm-all" in self.names]
        return f"rm-all leaves nothing for {cold[0]}: leave out one of them" if cold else ""

    def check(self) -> None:
        super().check()
        if self.conflict:
            raise LocalError(self.conflict)
        if "postmark" in self.names:
            postmark_trace.counts(self.files, self.transactions)  # The reference would run out of files alike.

    def _settings(self) -> dict[str, Scalar]:
        return {"files": self.files, "transactions": self.transactions} if "postmark" in self.names else {}

    def _make_input(self, source: Path) -> None:
        super()._make_input(source)
        (source / "postmark.conf").write_text(
            f"set number {self.files}\nset transactions {self.transactions}\nrun\nquit\n"
        )


@dataclass
class Reading(_Steps):
    """Read a tree that another mount has written, time opens, and count those that see stale data."""

    contents: ClassVar[str] = "replicated"
    workload = "reading"
    writing = WRITE_TREE

    def check(self) -> None:
        super().check()
        shell.require(["git"])

    def _settings(self) -> dict[str, Scalar]:
        return {"opens": opens.OPENS}

    def _make_input(self, source: Path) -> None:
        make_trees(source, ["git-clone"], self.entries, self.seed)  # The writer copies the same repository.

    def _of_whole(self, parts: Sequence[Timed], top: Path, other: Path, target: Target) -> dict[str, Scalar]:
        mount_s = sum(float(part.extra["mount_cpu_s"] or 0) for part in parts)
        return {
            "mount_cpu_s": significant(mount_s) if target.mount_pids() else None,
            **opens.warm_opens(top / DEEP, target.cell.delay_ms),
            **opens.stale_opens(other / NOTE, top / NOTE),
        }


@dataclass
class Everyday(_Steps):
    """Run small reads and writes, SQLite, parallel jobs and renames among another mount's files."""

    contents: ClassVar[str] = "replicated"
    workload = "everyday"
    writing = 'cp -R "$SOURCE/input/." .'
    below = "own"
    entries: _Entries = 32

    def __post_init__(self) -> None:
        super().__post_init__()
        self.entries = min(self.entries, _EVERYDAY_ENTRIES_MAX)

    def _make_input(self, source: Path) -> None:
        make_everyday_input(source / "input", self.chosen, self.entries, self.seed)

    def _of_whole(self, parts: Sequence[Timed], top: Path, other: Path, target: Target) -> dict[str, Scalar]:  # noqa: ARG002
        return {"ms_per_op": significant(geometric_mean(1000 * part.seconds / part.operations for part in parts))}
