"""Time a user's shell command on a mount, for ``qunfs bench compare --run``."""

import contextlib
import os
import re
import select
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.harness.cpu_usage import with_descendants
from qunfs.bench.harness.result_format import Figures, record
from qunfs.bench.harness.targets import mounts_of, processes_behind
from qunfs.bench.levels.faults import FaultInjector
from qunfs.bench.system import processes_of
from qunfs.bench.workloads.postmark.transaction_latency import watching
from qunfs.bench.workloads.work import runner, shell
from qunfs.bench.workloads.work.steps import CommandWorkload, Step
from qunfs.host.processes import send_signal
from qunfs.protocol.model.errors import LocalError

_FIRST_USE: Final = 0x8000_03E6
"""inotify's flags for only the first open, change, creation, rename or removal in a directory."""
_TAIL_BYTES: Final = 300


class UserCommand(CommandWorkload):
    """A workload of one command, whose output is kept in files instead of being checked."""

    def __init__(self, command: str, prepare: str, outputs: Path, levels: Sequence[FaultInjector]) -> None:
        self.steps, self.entries, self._prepare = [Step("command", (), command)], 1, prepare
        self._places = {one: mounts_of(one.system, one.servers, {"fuse": ""})[0] for one in levels}
        self._outputs_in = self._output = outputs
        self._runs = Counter[str]()
        self._directories: list[Path] = []
        self._uses = -1
        """The inotify descriptor while the timed command runs."""

    def trial(self, level: FaultInjector, fault: str) -> Figures:
        """Time the command in a new directory of a new mount, under a lasting fault.  Raises LocalError or OSError."""
        place, (step,) = self._places[level], self.steps
        name = re.sub(r"\W+", "-", f"{level.name.replace('=', '')} {fault * level.system.is_temporary}").strip("-")
        self._runs[name] += 1
        self._outputs_in.mkdir(exist_ok=True)
        self._output, top = self._outputs_in / f"{name[-200:]}-{self._runs[name]}.txt", place.root / "job"
        with level.sustained(fault) as about, place.mounted() as serving:
            top.mkdir()
            if self._prepare:
                _execute(self._prepare, top, self._output.with_suffix(".prepare.txt"))
            self._directories = [Path(path) for path, _, _ in os.walk(top)]
            others = [*processes_behind([*self._places.values()]), *processes_of(level.system.directory)]
            part = runner.measure(self, step, top, place, serving, with_descendants(others), self._watch)
            shell.run("rm -rf job || { chmod -R u+rwx job && rm -rf job; }", place.root, top)
        run = runner.whole([part], place.servers) | {"seconds": part["seconds"], "lies": about.pop("lies", 0)}
        del run["parts"]
        what = {"workload": "command", "operation": "run", "run": step.command, "prepare": self._prepare}
        return record(place.configuration | about | what, [run | {"output": self._output.name}])

    @contextlib.contextmanager
    def _watch(self) -> Iterator[None]:
        """Watch for any use of the files.  Counting requests would not do: even an idle PostMark looks up a name."""
        with watching(self._directories, _FIRST_USE) as self._uses:
            yield

    def run(self, command: str, top: Path) -> list[str]:
        """Run the timed command, and check that it has used the mount.  Raises LocalError."""
        if command:
            _execute(command, top, self._output)
            if not select.select([self._uses], [], [], 0)[0]:
                raise LocalError(
                    f"`{plain(command)}` did not use the mount: it must open or change files in its working "
                    'directory. Leave out settings such as PostMark\'s "set location", and name input files by '
                    f"absolute paths; its output is in {self._output}"
                )
        return []

    def check_output(self, step: Step, lines: list[str]) -> None:
        """Accept any output."""


def _execute(command: str, top: Path, output: Path) -> None:
    """Run a command with the user's environment, and then kill its process group.  Raises LocalError."""
    with output.open("wb") as file:
        child = subprocess.Popen(
            ["/bin/sh", "-c", command],
            cwd=top,
            env=os.environ | {"PWD": str(top), "OLDPWD": os.getcwd()},
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            start_new_session=True,
        )
    try:
        child.wait()
    finally:
        for pid in with_descendants([child.pid]) if child.returncode is None else ():
            send_signal(pid, signal.SIGKILL)  # fio's jobs, for example, leave the process group.
        with contextlib.suppress(OSError):
            os.killpg(child.pid, signal.SIGKILL)
    if code := child.returncode:
        how = f"exit code {code}" if code > 0 else f"signal {-code}"
        raise LocalError(f"`{plain(command)}` failed with {how}{_last_line(output)}; its output is in {output}")


def _last_line(path: Path) -> str:
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _TAIL_BYTES))
        return "".join(f" ({plain(line)})" for line in file.read().decode(errors="replace").strip().splitlines()[-1:])
