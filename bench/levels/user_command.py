"""Time a user's shell command on a mount, for ``qunfs bench compare --run``."""

import contextlib
import os
import re
import secrets
import select
import shlex
import shutil
import signal
import stat
import subprocess
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import replace
from itertools import islice, pairwise
from pathlib import Path
from typing import Final

from qunfs.base.formatting import plain
from qunfs.base.paths import sync_directory
from qunfs.bench.clocks import REAL_TIME
from qunfs.bench.harness.cpu_usage import children_cpu_s, with_descendants
from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.result_format import Figures, per, record, significant
from qunfs.bench.harness.targets import BenchmarkTarget, mounts_of, processes_behind
from qunfs.bench.levels.faults import FaultInjector
from qunfs.bench.levels.metric import JobMetric
from qunfs.bench.system import processes_of
from qunfs.bench.workloads.postmark.postmark import END_SECONDS_MAX
from qunfs.bench.workloads.postmark.transaction_latency import watching
from qunfs.bench.workloads.postmark.user_file import require_plain_numbers
from qunfs.bench.workloads.work import runner, shell
from qunfs.bench.workloads.work.steps import CommandWorkload, Step
from qunfs.host.processes import send_signal, wait_gone
from qunfs.protocol.model.errors import LocalError

_FIRST_USE: Final = 0x8000_03E6
"""inotify's flags for only the first open, change, creation, rename or removal in a directory."""
_TAIL_BYTES: Final = 300
_REPORTS_MAX: Final = 4
_REPORT_BYTES_MAX: Final = 1 << 16
_MARK: Final = "QUNFS_BENCH_RUN"
"""The environment variable by which a timed command's processes are found."""
_REMOVE: Final = "rm -rf job || { chmod -R u+rwx job && rm -rf job; }"


class _DidNotUseFiles(LocalError):
    """Raised if the command has touched nothing in its working directory."""


class UserCommand(CommandWorkload):
    """A workload of one command on each mount, whose output is kept in files instead of being checked."""

    def __init__(
        self, command: str, prepare: str, outputs: Path, mounts: int, metric: JobMetric | None, *, is_warm: bool
    ) -> None:
        """With ``is_warm``, the first mount of the command is the one that has run ``prepare``."""
        _check_postmark_files(command)
        self.steps = [Step("command", (), command)]
        self.entries = 1
        self._prepare = prepare
        self.metric = metric
        self._mounts = mounts
        self._remounts = bool(prepare) and not is_warm
        self._places: dict[FaultInjector, BenchmarkTarget] = {}
        self._outputs_in = outputs
        self._output_files: list[Path] = []
        self._tops: list[Path] = []
        """The job's directory on each mount."""
        self._runs = Counter[str]()
        self._directories: list[Path] = []
        self._uses: int | None = None
        """The inotify descriptor while the timed command runs, if its files are watched."""
        self._mark = secrets.token_hex(8)
        self._has_left = False
        self._clocks = REAL_TIME
        self._paused_s = 0.0
        self.plain_runs: list[tuple[float, float]] = []
        """The elapsed and the processor seconds of each run in a plain directory."""

    def use(self, levels: Sequence[FaultInjector]) -> None:
        """Set the clusters on which :meth:`trial` may be called."""
        self._places = {one: mounts_of(one.system, one.servers, {"fuse": ""})[0] for one in levels}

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
            _kill_marked(self._mark)
            shell.run(_REMOVE, scratch, top)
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
        top.mkdir()
        if self._prepare:
            _execute(self._prepare, [top], [self._output_files[0].with_suffix(".prepare.txt")], self._mounts)
        sync_directory(top, names_only=True)
        self._directories = [Path(path) for path, _, _ in os.walk(top)]

    def trial(self, level: FaultInjector, fault: str) -> Figures:
        """Time the command in a new directory of new mounts, under a lasting fault.  Raises LocalError or OSError."""
        place = self._places[level]
        (step,) = self.steps
        name = re.sub(r"\W+", "-", f"{level.name.replace('=', '')} {fault * level.system.is_temporary}").strip("-")
        self._clocks = level.system.clocks
        top = self._begin(name + "-predicted" * bool(self._clocks.path), [place.root, *place.more_roots])
        with level.sustained(fault) as about:
            if self._remounts:
                with mounted_with(replace(level.system, more_clients=()), ""):
                    self._set_up(top)
                self._directories = []  # To watch them would fill the caches.  The plain runs have been watched.
            with place.mounted() as serving:
                if not self._remounts:
                    self._set_up(top)
                others = [*processes_behind([*self._places.values()]), *processes_of(level.system.directory)]
                try:
                    part = runner.measure(self, step, top, place, serving, with_descendants(others), self._watch)
                finally:
                    self._has_left |= _kill_marked(self._mark)
                _keep_reports(top, self._output_files[0])
                shell.run(_REMOVE, place.root, top)
        run = runner.whole([part], place.servers) | {"seconds": part["seconds"], "lies": about.pop("lies", 0)}
        del run["parts"]
        if self._clocks.path:
            seconds = run["seconds"] - self._paused_s
            run |= {"seconds": significant(seconds), "ops_per_s": per(1, seconds), "paused_s": self._paused_s}
        if self.metric:
            run["metric"] = self.metric.of(self._output_files)
        run |= {"output": self._output_files[0].name, "left_running": self._has_left}
        what = {"workload": "command", "operation": "run", "run": step.command, "prepare": self._prepare}
        cold = {"cold": self._remounts} if self._prepare else {}
        return record(place.configuration | about | what | cold, [run])

    @contextlib.contextmanager
    def _watch(self) -> Iterator[None]:
        """Watch for any use of the files.  Counting requests would not do: even an idle PostMark looks up a name."""
        # inotify sees only what happens through one mount, and the work may be another rank's.
        directories = self._directories if len({*self._tops}) == 1 else []
        with watching(directories, _FIRST_USE) as uses, self._clocks.on_client_core():
            self._uses = uses if directories else None
            behind_s = time.monotonic() - self._clocks.now()
            yield
            self._paused_s = time.monotonic() - self._clocks.now() - behind_s

    def run(self, command: str, top: Path) -> list[str]:
        """Run the timed command, and wait for what the mounts other than that of ``top`` have queued."""
        if command:
            self._run_everywhere()
            for other in {*self._tops} - {top}:
                sync_directory(other, names_only=True)
        return []

    def _run_everywhere(self) -> None:
        """Run the timed command on all mounts, and check that it has used any watched files.  Raises LocalError."""
        command = self.steps[0].command
        self._has_left = _execute(command, self._tops, self._output_files, self._mounts, self._mark)
        if self._uses is not None and not select.select([self._uses], [], [], 0)[0]:
            remedy = 'it must use files in its working directory, so leave out settings such as "set location"'
            if self._has_left:
                remedy = 'it left processes running: end it with "wait", and write ">FILE 2>&1" for "&>FILE"'
            advice = _advice(command, self._tops[0], self._output_files[0], remedy)
            raise _DidNotUseFiles(f"`{plain(command)}` did not use its directory{advice}")

    def check_output(self, step: Step, lines: list[str]) -> None:
        """Accept any output."""


def _execute(command: str, tops: Sequence[Path], outputs: Sequence[Path], mounts: int, mark: str = "") -> bool:
    """Run a command in all ``tops`` at once, with the user's environment, and kill what stays in its process groups.

    Return whether it has left anything there.  ``mark`` goes into its environment.  Raises LocalError as soon as one
    fails, because the others may be waiting for it.
    """
    shared = os.environ | {"OLDPWD": os.getcwd(), _MARK: mark, "QUNFS_MOUNTS": str(mounts)}
    children: list[subprocess.Popen[bytes]] = []
    threads = ThreadPoolExecutor(len(tops))
    try:
        for rank, (top, output) in enumerate(zip(tops, outputs, strict=True)):
            with output.open("wb") as file:
                child = subprocess.Popen(
                    ["/bin/sh", "-c", command],
                    cwd=top,
                    env=shared | {"PWD": str(top), "QUNFS_RANK": str(rank)},
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=file,
                    start_new_session=True,
                )
            children.append(child)
        ranks = {threads.submit(child.wait): rank for rank, child in enumerate(children)}
        for ended in as_completed(ranks):
            if code := ended.result():
                how = f"exit code {code}" if code > 0 else f"signal {-code}"
                advice = _advice(command, tops[ranks[ended]], outputs[ranks[ended]])
                raise LocalError(f"`{plain(command)}` failed with {how}{advice}")
    finally:
        have_left = [*map(_kill_group, children)]
        threads.shutdown(wait=False)  # A killed command stays for as long as it is blocked on its mount.
    return any(have_left)


def _kill_group(child: "subprocess.Popen[bytes]") -> bool:
    """Kill a command and its process group, and return whether anything was left there."""
    for pid in with_descendants([child.pid]) if child.returncode is None else ():
        send_signal(pid, signal.SIGKILL)  # fio's jobs, for example, leave the process group.
    with contextlib.suppress(OSError):
        os.killpg(child.pid, signal.SIGKILL)
        return True
    return False


def _kill_marked(mark: str) -> bool:
    """Kill the processes that a command has detached, and return whether there were any.

    They would work on in later runs, or make them cheaper, as a build server does.
    """
    found = []
    for path in Path("/proc").glob("[0-9]*/environ"):
        with contextlib.suppress(OSError):
            if f"{_MARK}={mark}\0".encode() in path.read_bytes():
                found.append(int(path.parent.name))
                send_signal(found[-1], signal.SIGKILL)
    wait_gone(found, END_SECONDS_MAX)
    return bool(found)


def _words(command: str) -> list[str]:
    lexer = shlex.shlex(command, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    try:
        return list(lexer)
    except ValueError:  # The shell will name the syntax error.
        return []


def _check_postmark_files(command: str) -> None:
    """Raise LocalError if the command gives PostMark a file that it would misread."""
    for program, word in pairwise(_words(command)):
        path = Path(os.path.expandvars(re.sub(r"^\$\{?OLDPWD\}?", ".", word))).expanduser()
        if Path(program).name == "postmark" and os.path.isfile(path):
            require_plain_numbers(path)


def _advice(command: str, top: Path, output: Path, otherwise: str = "") -> str:
    """Return the end of an error message: the command's last line, a remedy, and the place of its output."""
    relative = [word for word in _words(command) if not word.startswith(("/", ".."))]
    if beside := next((word for word in relative if os.path.exists(word) and not os.path.exists(top / word)), None):
        otherwise = (
            f"it runs in a new directory, so write {plain(beside)} as $OLDPWD/{plain(beside.removeprefix('./'))}"
        )
    return f"{_last_line(output)}; {otherwise}{'; ' * bool(otherwise)}its output is in {output}"


def _last_line(path: Path) -> str:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _TAIL_BYTES))
        return "".join(f" ({plain(line)})" for line in file.read().decode(errors="replace").strip().splitlines()[-1:])


def _keep_reports(top: Path, output: Path) -> None:
    """Copy the files that a job has left in its directory, if they are few and small, as its reports are."""
    with contextlib.suppress(OSError):
        paths = list(islice(top.iterdir(), _REPORTS_MAX + 1))
        for path in paths if len(paths) <= _REPORTS_MAX else ():
            if stat.S_ISREG((status := path.lstat()).st_mode) and 0 < status.st_size <= _REPORT_BYTES_MAX:
                (kept := output.with_suffix(".files")).mkdir(exist_ok=True)
                shutil.copyfile(path, kept / path.name)
