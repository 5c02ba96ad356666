"""Time a user's shell command on a mount, for ``qunfs bench compare --run``.

The command first runs in a plain directory, and then at each fault level under each fault.  Every run gets a new
directory named ``job`` and new mounts, and its output is saved in a file.  An optional ``--prepare`` command runs
before it, untimed.  The runs in the plain directory come first, and so cache the command's programs and input.

There are no time slices, so a share is the ratio of two medians.  A fault begins before the mount, and each new mount
must find the liars anew.  The time includes sending the write-back queue.  With several mounts, it lasts until the
command has ended on all of them.

qunfs cannot check the result of an arbitrary command, but it guards against two mistakes that would give a plausible
and wrong figure:

* The command works somewhere else, so that all levels seem equally fast.  inotify shows whether it has touched its
  directory.
* The command returns while its work goes on in the background.  Such processes are killed, and the run is marked.
"""

import contextlib
import os
import re
import secrets
import select
import shutil
import stat
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice, pairwise
from pathlib import Path
from typing import Final

from qunfs.base.formatting import plain
from qunfs.base.paths import sync_directory
from qunfs.base.trees import remove_tree
from qunfs.bench.clocks import REAL_TIME
from qunfs.bench.harness.cpu_usage import children_cpu_s, with_descendants
from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.result_format import Figures, per, record, significant
from qunfs.bench.harness.targets import BenchmarkTarget, mounts_of, processes_behind
from qunfs.bench.levels.faults import FaultInjector
from qunfs.bench.levels.metric import JobMetric
from qunfs.bench.levels.user_shell import advice, execute, kill_marked, words_of
from qunfs.bench.system import detach_below, processes_of
from qunfs.bench.workloads.postmark.transaction_latency import watching
from qunfs.bench.workloads.postmark.user_file import require_plain_numbers
from qunfs.bench.workloads.work import runner
from qunfs.bench.workloads.work.steps import CommandWorkload, Step
from qunfs.host.mounts import mounted_below
from qunfs.protocol.model.errors import LocalError

_FIRST_USE: Final = 0x8000_03E6
"""An inotify mask that reports the first open, change, creation, rename or removal in a directory, and then stops."""
_REPORTS_MAX: Final = 4
"""Most files that a job may leave behind for them to be kept as its reports (see :func:`_keep_reports`)."""
_REPORT_BYTES_MAX: Final = 1 << 16


class _DidNotUseFiles(LocalError):
    """Raised if the command has touched nothing in its working directory."""


class UserCommand(CommandWorkload):
    """A user's command as a workload of one step.  Its output is saved in files, and not checked."""

    def __init__(
        self, command: str, prepare: str, outputs: Path, mounts: int, metric: JobMetric | None, *, is_warm: bool
    ) -> None:
        """Prepare to run ``command`` on ``mounts`` mounts at once, and to save its output in the directory ``outputs``.

        ``prepare`` normally runs on a mount of its own, so that the command starts with empty caches.  With
        ``is_warm``, it runs on the command's first mount instead.
        """
        _check_postmark_files(command)
        self.steps = [Step("command", (), command)]
        self.entries = 1
        self._prepare = prepare
        self.metric = metric
        self._mounts = mounts
        self._remounts = bool(prepare) and not is_warm
        self._targets: dict[FaultInjector, BenchmarkTarget] = {}
        self._outputs_in = outputs
        self._output_files: list[Path] = []
        self._tops: list[Path] = []
        """The job's directory on each mount."""
        self._runs = Counter[str]()
        """The number of runs so far under each name, for numbering the output files."""
        self._directories: list[Path] = []
        """The directories to watch for use by the command."""
        self._inotify: int | None = None
        """The inotify descriptor while the timed command runs, if its files are watched."""
        self._mark = secrets.token_hex(8)
        """A random value in the command's environment, by which :func:`kill_marked` finds its processes."""
        self._left_running = False
        """Whether the last run left processes running."""
        self._clocks = REAL_TIME
        self._paused_s = 0.0
        """For how long the client's clock stood still during the last run of a prediction."""
        self.plain_runs: list[tuple[float, float]] = []
        """A pair of elapsed seconds and processor seconds for each run in a plain directory."""

    def use(self, levels: Sequence[FaultInjector]) -> None:
        """Set the clusters on which :meth:`trial` may be called."""
        self._targets = {level: mounts_of(level.system, level.servers, {"fuse": ""})[0] for level in levels}

    def plain_seconds(self, scratch: Path) -> float | None:
        """Return the command's time in a new directory below ``scratch``, or None if it fails there.

        This also caches its programs and input files, which would otherwise slow down only the first level's first run.
        Raises LocalError if the command does not use the directory, or does not print its metric.
        """
        top = self._begin("plain", [scratch] * self._mounts)
        try:
            self._set_up(top)
            with self._watch():
                began = time.monotonic()
                used_s = children_cpu_s(os.getpid())
                self._run_everywhere()
                self.plain_runs.append((time.monotonic() - began, children_cpu_s(os.getpid()) - used_s))
        except _DidNotUseFiles:
            raise
        except LocalError:
            return None
        finally:
            kill_marked(self._mark)
            self._clean_up()
        if self.metric:
            for output in self._output_files:
                self.metric.find(output)
        return significant(self.plain_runs[-1][0])

    def _begin(self, name: str, roots: Sequence[Path]) -> Path:
        """Choose the next output files for runs of this name, and return the job's directory on the first mount."""
        self._runs[name] += 1
        self._outputs_in.mkdir(exist_ok=True)
        first = self._outputs_in / f"{name[-200:]}-{self._runs[name]}.txt"
        self._output_files = [first, *(first.with_suffix(f".rank-{rank}.txt") for rank in range(1, len(roots)))]
        self._tops = [root / "job" for root in roots]
        return self._tops[0]

    def _set_up(self, top: Path) -> None:
        """Create the job's directory, run the ``prepare`` command there, and note the directories to watch."""
        top.mkdir()
        if self._prepare:
            execute(self._prepare, [top], [self._output_files[0].with_suffix(".prepare.txt")], self._mounts)
        sync_directory(top, names_only=True)
        self._directories = [Path(path) for path, _, _ in os.walk(top)]

    def _clean_up(self) -> None:
        """Detach whatever the job has mounted in its directory, and remove that.  Raises LocalError or OSError."""
        for top in self._tops:
            detach_below(top)
        remove_tree(self._tops[0])

    def trial(self, level: FaultInjector, fault: str) -> Figures:
        """Time the command in a new directory of new mounts, under a lasting fault.  Raises LocalError or OSError."""
        target = self._targets[level]
        (step,) = self.steps
        self._clocks = level.system.clocks
        top = self._begin(_output_name(level, fault), [target.root, *target.more_roots])
        with level.sustained(fault) as about:
            if self._remounts:
                with mounted_with(replace(level.system, more_clients=()), ""):
                    self._set_up(top)
                    if mounted_below(top):
                        self._clean_up()
                        raise LocalError(
                            "--prepare left something mounted in its directory, which the new mount for --run would "
                            "not have; add --warm, or mount it in --run"
                        )
                self._directories = []  # Watching them would fill the caches.  The plain runs have made this check.
            with target.mounted() as serving:
                if not self._remounts:
                    self._set_up(top)
                others = [*processes_behind([*self._targets.values()]), *processes_of(level.system.directory)]
                try:
                    part = runner.measure(self, step, top, target, serving, with_descendants(others), self._watch)
                finally:
                    self._left_running |= kill_marked(self._mark)
                _keep_reports(top, self._output_files[0])
                self._clean_up()
        return self._record(target, about, part)

    def _record(self, target: BenchmarkTarget, about: Figures, part: Figures) -> Figures:
        """Return the record of the run that has just ended.  ``about`` describes its fault, and ``part`` its costs."""
        (step,) = self.steps
        run = runner.whole([part], target.servers) | {"seconds": part["seconds"], "lies": about.pop("lies", 0)}
        del run["parts"]
        if self._clocks.path:
            seconds = run["seconds"] - self._paused_s
            run |= {"seconds": significant(seconds), "ops_per_s": per(1, seconds), "paused_s": self._paused_s}
        if self.metric:
            run["metric"] = self.metric.of(self._output_files)
        run |= {"output": self._output_files[0].name, "left_running": self._left_running}
        what = {"workload": "command", "operation": "run", "run": step.command, "prepare": self._prepare}
        cold = {"cold": self._remounts} if self._prepare else {}
        return record(target.configuration | about | what | cold, [run])

    @contextlib.contextmanager
    def _watch(self) -> Iterator[None]:
        """Surround the timed command: watch its directories, keep it on the client's core, and note the clock's pauses.

        Counting the mount's requests would not show whether the files are used, because even a PostMark that works
        elsewhere looks up a name.
        """
        # inotify sees only what happens through one mount.  With several mounts, another one may do all the work, so
        # nothing is watched.
        directories = self._directories if len({*self._tops}) == 1 else []
        with watching(directories, _FIRST_USE) as inotify, self._clocks.on_client_core():
            self._inotify = inotify if directories else None
            behind_s = time.monotonic() - self._clocks.now()
            yield
            self._paused_s = time.monotonic() - self._clocks.now() - behind_s

    def run(self, command: str, top: Path) -> list[str]:
        """Run the timed command, and then wait until the other mounts have sent their queued updates.

        The caller waits for the mount of ``top``.  It also calls this with a step's empty ``before`` command.
        """
        if command:
            self._run_everywhere()
            for other in {*self._tops} - {top}:
                sync_directory(other, names_only=True)
        return []

    def _run_everywhere(self) -> None:
        """Run the timed command on all mounts, and check that it has used any watched files.  Raises LocalError."""
        command = self.steps[0].command
        self._left_running = execute(command, self._tops, self._output_files, self._mounts, self._mark)
        if self._inotify is not None and not select.select([self._inotify], [], [], 0)[0]:
            remedy = 'it must use files in its working directory, so leave out settings such as "set location"'
            if self._left_running:
                remedy = 'it left processes running: end it with "wait", and write ">FILE 2>&1" for "&>FILE"'
            ending = advice(command, self._tops[0], self._output_files[0], remedy)
            raise _DidNotUseFiles(f"`{plain(command)}` did not use its directory{ending}")

    def check_output(self, step: Step, lines: list[str]) -> None:
        """Accept any output."""


def _output_name(level: FaultInjector, fault: str) -> str:
    """Return the name of a run's output files, such as "b1-dead", without their number."""
    label = level.name.replace("=", "")
    if level.system.is_temporary:
        label += f" {fault}"
    name = re.sub(r"\W+", "-", label).strip("-")
    return f"{name}-predicted" if level.system.clocks.path else name


def _check_postmark_files(command: str) -> None:
    """Raise LocalError if the command gives PostMark a file that it would misread."""
    for program, word in pairwise(words_of(command)):
        path = Path(os.path.expandvars(re.sub(r"^\$\{?OLDPWD\}?", ".", word))).expanduser()
        if Path(program).name == "postmark" and os.path.isfile(path):
            require_plain_numbers(path)


def _keep_reports(top: Path, output: Path) -> None:
    """Copy the reports that a job has left in its directory to a directory beside its output.

    Files count as reports if there are only a few of them, and they are small.
    """
    with contextlib.suppress(OSError):
        paths = list(islice(top.iterdir(), _REPORTS_MAX + 1))
        if len(paths) > _REPORTS_MAX:
            return
        kept = output.with_suffix(".files")
        for path in paths:
            status = path.lstat()
            if stat.S_ISREG(status.st_mode) and 0 < status.st_size <= _REPORT_BYTES_MAX:
                kept.mkdir(exist_ok=True)
                shutil.copyfile(path, kept / path.name)
