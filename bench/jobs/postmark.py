"""Measure the PostMark program on mounts or in a directory (paper, Table 4)."""

import os
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from functools import cached_property, partial
from itertools import pairwise
from pathlib import Path
from typing import ClassVar

from msgspec import structs

from qunfs.base.trees import remove_tree
from qunfs.bench.cells.checked_runs import checked_run
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs import inotify, postmark_file, postmark_program, postmark_trace
from qunfs.bench.jobs.postmark_file import UserFile
from qunfs.bench.jobs.postmark_program import Counts, Phase, Progress, Result
from qunfs.bench.jobs.postmark_trace import ActionKind
from qunfs.bench.measure.job import Job
from qunfs.bench.measure.meter import Meter, Timed, latency_of, per
from qunfs.bench.rows import FUSE, Case, Scalar
from qunfs.bench.system import scratch_name
from qunfs.protocol.model.errors import LocalError


@dataclass
class PostMark(Job):
    """The PostMark mail server benchmark.  Only its transactions are timed, and each mount runs all of them."""

    shows_stall: ClassVar[bool] = True

    files: int = 200
    transactions: int = 1000
    config: str = ""
    """A PostMark file that gives the workload instead.  The counts and the latencies are then unknown."""
    latencies: bool = True
    """Whether to time each transaction on qunfs, which takes a little processor time."""

    @cached_property
    def _workload(self) -> UserFile:
        return postmark_file.read(Path(self.config)) if self.config else UserFile([], (self.files, self.transactions))

    @cached_property
    def _expected(self) -> Counts | None:
        return None if self._workload.settings else postmark_trace.counts(*self._workload.size)

    @property
    def case(self) -> Case:
        return case_of(*self._workload.size, self._workload.settings)

    def check(self) -> None:
        postmark_program.find_program()
        postmark_program.require_size(*self._workload.size)
        _ = self._expected  # This raises if PostMark would run out of files.

    def run(self, target: Target, meter: Meter) -> None:
        with target.mounted() as tops:
            # Every PostMark uses the same names, so each needs a directory of its own.
            directories = [top / scratch_name() for top in tops]
            with ExitStack() as checks:
                for directory in directories:
                    directory.mkdir()
                    checks.enter_context(checked_run(directory, stores_all=True))
                self._measure(target, meter, directories)
            for directory in directories:
                remove_tree(directory)

    def _measure(self, target: Target, meter: Meter, directories: Sequence[Path]) -> None:
        case = replace(self.case, clients=len(directories), processes=len(directories))
        timed: Timed | None = None
        os.sync()  # Flush earlier writes, so that their disk I/O does not fall into this run.
        with ExitStack() as watches, ExitStack() as transactions:

            def follow(progress: Progress) -> None:
                nonlocal timed
                # A short run may be past its transactions when its first output is read.
                if timed is None and progress.phase not in (Phase.START, Phase.CREATION):
                    timed = transactions.enter_context(meter.timed(case=case))
                if progress.phase in (Phase.DELETION, Phase.REPORT):
                    transactions.close()
                done = f" {max(0, progress.tenths - 1) / 10:.0%}" if progress.phase is Phase.TRANSACTIONS else ""
                meter.progress(f"{progress.phase}{done}, {progress.seconds:.0f} s")

            # Watching would slow a local file system down.
            is_watched = self.latencies and self._expected and target.cell.b is not None
            changes = watches.enter_context(inotify.changes_of(directories[0])) if is_watched else []
            results = self._run_in_each(target, directories, follow)
        for result in results:
            result.check(self._expected or result.counts)
        assert timed is not None
        record(timed, together(results))
        latency = latency_of(latencies_ns(changes, *self._workload.size) if changes else ())
        timed.latency_us = structs.replace(latency, mean=per(timed.seconds * 1e6 * len(results), timed.operations))

    def _run_in_each(
        self, target: Target, directories: Sequence[Path], follow: Callable[[Progress], None]
    ) -> list[Result]:
        """Run PostMark in all directories at once.  ``follow`` gets the progress of the first."""
        settings, (files, transactions) = self._workload
        is_over = threading.Event()

        def run(rank: int, on_progress: Callable[[Progress], None]) -> Result:
            scratch = target.scratch / f"postmark-{rank}"
            scratch.mkdir(exist_ok=True)
            return postmark_program.run(directories[rank], scratch, files, transactions, on_progress, settings)

        def stop_if_over(_: Progress) -> None:
            if is_over.is_set():
                raise LocalError("PostMark on the first mount has failed")

        with ThreadPoolExecutor(len(directories)) as threads:
            try:
                others = threads.map(partial(run, on_progress=stop_if_over), range(1, len(directories)))
                return [run(0, follow), *others]
            finally:
                is_over.set()


def case_of(files: int, transactions: int, settings: Sequence[str] = ()) -> Case:
    """Return the case of PostMark on a mount.  ``settings`` are those of a user's file."""
    config: dict[str, Scalar] = {"config": "; ".join(settings)} if settings else {}
    size = frozendict({"files": files, "transactions": transactions, **config})
    return Case(workload="postmark", operation="transaction", variant=FUSE, settings=size)


def together(results: Sequence[Result]) -> Result:
    """Merge runs that began at once.  The merged transaction phase lasts from the earliest start to the latest end."""
    began_s = min(result.creation_s for result in results)
    ended_s = max(result.creation_s + result.transactions_s for result in results)
    transactions = sum(result.transactions for result in results)
    return replace(results[0], transactions=transactions, creation_s=began_s, transactions_s=ended_s - began_s)


def record(timed: Timed, result: Result) -> None:
    """Make a result the figures of the timed transactions."""
    timed.operations = result.transactions
    timed.seconds = max(result.transactions_s, postmark_program.SHORTEST_S)
    phases = {name: round(getattr(result, name), 3) for name in ("creation_s", "transactions_s", "deletion_s")}
    timed.extra |= {"transactions_per_s": per(timed.operations, timed.seconds), **asdict(result.counts), **phases}


def latencies_ns(changes: Sequence[int], files: int, transactions: int) -> list[int]:
    """Return the transactions' latencies, or none unless ``changes`` has the time of each creation and deletion.

    PostMark does not report them.  But every transaction ends by creating or deleting a file.
    """
    actions = postmark_trace.actions(files, transactions)
    phases = [action.phase for action in actions if action.kind in (ActionKind.CREATE, ActionKind.DELETE)]
    if len(phases) != len(changes):
        return []
    steps = zip(pairwise(changes), phases[1:], strict=True)
    return [late - early for (early, late), phase in steps if phase is Phase.TRANSACTIONS]
