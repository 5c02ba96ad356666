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
from itertools import islice, pairwise
from pathlib import Path
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.clocks import REAL_TIME
from qunfs.bench.harness.cpu_usage import children_cpu_s, with_descendants
from qunfs.bench.harness.result_format import Figures, per, record, significant
from qunfs.bench.harness.targets import mounts_of, processes_behind
from qunfs.bench.levels.faults import FaultInjector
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


class UserCommand(CommandWorkload):
    """A workload of one command, whose output is kept in files instead of being checked."""

    def __init__(self, command: str, prepare: str, outputs: Path, levels: Sequence[FaultInjector]) -> None:
        _check_postmark_files(command)
        self.steps, self.entries, self._prepare = [Step("command", (), command)], 1, prepare
        self.use(levels)
        self._outputs_in = self._output = outputs
        self._runs = Counter[str]()
        self._directories: list[Path] = []
        self._uses = -1
        """The inotify descriptor while the timed command runs."""
        self._mark, self._has_left = secrets.token_hex(8), False
        self._clocks, self._paused_s = REAL_TIME, 0.0
        self.plain_runs: list[tuple[float, float]] = []
        """The elapsed and the processor seconds of each run in a plain directory."""

    def use(self, levels: Sequence[FaultInjector]) -> None:
        """Set the clusters on which :meth:`trial` may be called."""
        self._places = {one: mounts_of(one.system, one.servers, {"fuse": ""})[0] for one in levels}

    def plain_seconds(self, scratch: Path) -> float | None:
        """Return the command's time in a new directory below ``scratch``, or None if it fails there.

        This also caches its programs and input files, which would otherwise slow down only the first level's first run.
        """
        top = self._begin("plain", scratch)
        try:
            self._set_up(top)
            began, used_s = time.monotonic(), children_cpu_s(os.getpid())
            _execute(self.steps[0].command, top, self._output, self._mark)
            self.plain_runs.append((time.monotonic() - began, children_cpu_s(os.getpid()) - used_s))
            return significant(self.plain_runs[-1][0])
        except LocalError:
            return None
        finally:
            _kill_marked(self._mark)
            shell.run(_REMOVE, scratch, top)

    def _begin(self, name: str, root: Path) -> Path:
        """Choose the next output file for runs of this name, and return the job's directory."""
        self._runs[name] += 1
        self._outputs_in.mkdir(exist_ok=True)
        self._output = self._outputs_in / f"{name[-200:]}-{self._runs[name]}.txt"
        return root / "job"

    def _set_up(self, top: Path) -> None:
        top.mkdir()
        if self._prepare:
            _execute(self._prepare, top, self._output.with_suffix(".prepare.txt"))

    def trial(self, level: FaultInjector, fault: str) -> Figures:
        """Time the command in a new directory of a new mount, under a lasting fault.  Raises LocalError or OSError."""
        place, (step,) = self._places[level], self.steps
        name = re.sub(r"\W+", "-", f"{level.name.replace('=', '')} {fault * level.system.is_temporary}").strip("-")
        self._clocks = level.system.clocks
        top = self._begin(name + "-predicted" * bool(self._clocks.path), place.root)
        with level.sustained(fault) as about, place.mounted() as serving:
            self._set_up(top)
            self._directories = [Path(path) for path, _, _ in os.walk(top)]
            others = [*processes_behind([*self._places.values()]), *processes_of(level.system.directory)]
            try:
                part = runner.measure(self, step, top, place, serving, with_descendants(others), self._watch)
            finally:
                self._has_left |= _kill_marked(self._mark)
            _keep_reports(top, self._output)
            shell.run(_REMOVE, place.root, top)
        run = runner.whole([part], place.servers) | {"seconds": part["seconds"], "lies": about.pop("lies", 0)}
        del run["parts"]
        if self._clocks.path:
            seconds = run["seconds"] - self._paused_s
            run |= {"seconds": significant(seconds), "ops_per_s": per(1, seconds), "paused_s": self._paused_s}
        what = {"workload": "command", "operation": "run", "run": step.command, "prepare": self._prepare}
        return record(
            place.configuration | about | what, [run | {"output": self._output.name, "left_running": self._has_left}]
        )

    @contextlib.contextmanager
    def _watch(self) -> Iterator[None]:
        """Watch for any use of the files.  Counting requests would not do: even an idle PostMark looks up a name."""
        with watching(self._directories, _FIRST_USE) as self._uses, self._clocks.on_client_core():
            behind_s = time.monotonic() - self._clocks.now()
            yield
            self._paused_s = time.monotonic() - self._clocks.now() - behind_s

    def run(self, command: str, top: Path) -> list[str]:
        """Run the timed command, and check that it has used the mount.  Raises LocalError."""
        if command:
            self._has_left = _execute(command, top, self._output, self._mark)
            if not select.select([self._uses], [], [], 0)[0]:
                remedy = 'it must use files in its working directory, so leave out settings such as "set location"'
                if self._has_left:
                    remedy = 'it left processes running: end it with "wait", and write ">FILE 2>&1" for "&>FILE"'
                raise LocalError(
                    f"`{plain(command)}` did not use the mount{_advice(command, top, self._output, remedy)}"
                )
        return []

    def check_output(self, step: Step, lines: list[str]) -> None:
        """Accept any output."""


def _execute(command: str, top: Path, output: Path, mark: str = "") -> bool:
    """Run a command with the user's environment, and kill what it leaves in its process group.

    Return whether it has left anything there.  ``mark`` goes into its environment.  Raises LocalError.
    """
    with output.open("wb") as file:
        child = subprocess.Popen(
            ["/bin/sh", "-c", command],
            cwd=top,
            env=os.environ | {"PWD": str(top), "OLDPWD": os.getcwd(), _MARK: mark},
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            start_new_session=True,
        )
    has_left = False
    try:
        child.wait()
    finally:
        for pid in with_descendants([child.pid]) if child.returncode is None else ():
            send_signal(pid, signal.SIGKILL)  # fio's jobs, for example, leave the process group.
        with contextlib.suppress(OSError):
            os.killpg(child.pid, signal.SIGKILL)
            has_left = True
    if code := child.returncode:
        how = f"exit code {code}" if code > 0 else f"signal {-code}"
        raise LocalError(f"`{plain(command)}` failed with {how}{_advice(command, top, output)}")
    return has_left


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
