"""Time a user's shell command, for ``qunfs bench compare --run``.

Every run gets a new directory and new mounts, and its output is saved in a file.  A fault begins before the mount, and
each new mount must find the liars anew.  The time includes sending the write-back queue.  With several mounts, it lasts
until the command has ended on all of them.

qunfs cannot check the result of an arbitrary command, but it guards against three mistakes that would give a plausible
and wrong figure:

* The command works somewhere else, so that all levels seem equally fast.  inotify shows whether it has touched its
  directory.
* The command returns while its work goes on in the background.  Such processes are killed, and the run is marked.
* The command runs for a fixed time.  It then does more work in a plain directory, so its work is recorded.
"""

import os
import re
import secrets
import select
import shutil
import stat
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import islice, pairwise
from pathlib import Path
from typing import Final

from qunfs.base.formatting import plain
from qunfs.base.paths import sync_directory
from qunfs.base.trees import remove_tree
from qunfs.bench.cells.target import Target
from qunfs.bench.jobs.inotify import watching
from qunfs.bench.jobs.metric import MetricReader
from qunfs.bench.jobs.postmark_file import require_plain_numbers
from qunfs.bench.jobs.shell_processes import CommandFailed, advice, execute, kill_marked, words_of
from qunfs.bench.measure.job import Job, RunLeftOut
from qunfs.bench.measure.meter import Meter
from qunfs.bench.rows import COMMAND, FUSE, Case, Cell, Fault, Kind, Scalar
from qunfs.bench.system import detach_below, scratch_name
from qunfs.host.fuse_checks import require_fuse
from qunfs.host.mounts import mounted_below
from qunfs.protocol.model.errors import LocalError

_FIRST_USE: Final = 0x8000_03E6
"""An inotify mask that reports the first open, change, creation, rename or removal in a directory, and then stops."""
_REPORTS_MAX: Final = 4
"""Most files that a command may leave behind for them to be kept as its reports."""
_REPORT_BYTES_MAX: Final = 1 << 16


@dataclass
class Shell(Job):
    """A user's command.  ``output_directory`` returns where its output goes.

    ``prepare`` runs before it, untimed, on a mount of its own, so that the command starts with empty caches.  With
    ``is_warm``, it runs on the command's first mount instead.
    """

    command: str
    output_directory: Callable[[], Path]
    prepare: str = ""
    is_warm: bool = False
    metric: MetricReader | None = None
    _runs: Counter[str] = field(default_factory=Counter)
    """The number of runs so far under each name of output files."""

    @property
    def case(self) -> Case:
        cold: dict[str, Scalar] = {"cold": not self.is_warm} if self.prepare else {}
        settings: frozendict[str, Scalar] = frozendict({"run": self.command, "prepare": self.prepare, **cold})
        return Case(workload=COMMAND, operation="run", variant=FUSE, settings=settings)

    def check(self) -> None:
        """Raise LocalError without FUSE, or if the command gives PostMark a file that it would misread."""
        require_fuse()
        for program, word in pairwise(words_of(self.command)):
            path = os.path.expanduser(os.path.expandvars(re.sub(r"^\$\{?OLDPWD\}?", ".", word)))
            if Path(program).name == "postmark" and os.path.isfile(path):
                require_plain_numbers(Path(path))

    def run(self, target: Target, meter: Meter) -> None:
        try:
            self._run(target, meter)
        except CommandFailed as error:
            if target.cell.kind is Kind.DIRECTORY:  # The command may need something that only qunfs has.
                raise RunLeftOut(str(error)) from error
            raise

    def _run(self, target: Target, meter: Meter) -> None:
        is_plain = target.cell.kind is Kind.DIRECTORY
        is_cold = bool(self.prepare) and not self.is_warm and not is_plain
        outputs = self._next_outputs(target.cell)
        name = scratch_name()
        if is_cold:
            with _directories(target, name, 1) as (top,):
                self._set_up(top, outputs)
                if mounted_below(top):
                    raise LocalError(
                        "--prepare left something mounted in its directory, which the new mount for --run would not "
                        "have; add --warm, or mount it in --run"
                    )
        with _directories(target, name, len(outputs)) as tops:
            if not is_cold:
                self._set_up(tops[0], outputs)
            # Watching would fill a cold mount's caches, and inotify sees only what happens through one mount.  The
            # runs in the plain directory make the check in both cases.
            is_watched = not is_cold and len({*tops}) == 1
            self._measure(tops, outputs, meter, is_watched=is_watched, is_plain=is_plain)
            _keep_reports(tops[0], outputs[0])
            for top in tops:
                detach_below(top)
            remove_tree(tops[0])

    def _next_outputs(self, cell: Cell) -> list[Path]:
        """Return each mount's output file for the next run, such as "b1-dead-2.txt"."""
        label = "plain" if cell.kind is Kind.DIRECTORY else cell.name.replace("=", "")
        label += " healthy" * (cell.b is not None and cell.fault is Fault.HEALTHY)
        name = re.sub(r"\W+", "-", label).strip("-")[-60:]
        self._runs[name] += 1
        first = self.output_directory() / f"{name}-{self._runs[name]}.txt"
        return [first, *(first.with_suffix(f".rank-{rank}.txt") for rank in range(1, cell.mounts))]

    def _set_up(self, top: Path, outputs: Sequence[Path]) -> None:
        top.mkdir()
        if self.prepare:
            execute(self.prepare, [top], [outputs[0].with_suffix(".prepare.txt")], len(outputs))
        sync_directory(top, names_only=True)

    def _measure(
        self, tops: Sequence[Path], outputs: Sequence[Path], meter: Meter, *, is_watched: bool, is_plain: bool
    ) -> None:
        """Time the command on all mounts.  Raises LocalError if it has not used its directory, or lacks its metric."""
        mark = secrets.token_hex(8)
        directories = [path for path, _, _ in tops[0].walk()] if is_watched else []
        os.sync()  # The disk's work for earlier runs must not fall into this one.
        try:
            # The mount's requests would not show a use, because even a PostMark that works elsewhere looks up a name.
            with watching(directories, _FIRST_USE) as events, meter.timed() as timed:
                ended = execute(self.command, tops, outputs, len(tops), mark)
                is_unused = is_watched and not select.select([events], [], [], 0)[0]
                # In a plain directory this would wait for the local disk, which a mount does not.
                for top in () if is_plain else tops:
                    sync_directory(top, names_only=True)
        finally:
            has_detached = kill_marked(mark)
        left_running = ended.left_running or has_detached
        if is_unused:
            remedy = 'it must use files in its working directory, so leave out settings such as "set location"'
            if left_running:
                remedy = 'it left processes running: end it with "wait", and write ">FILE 2>&1" for "&>FILE"'
            ending = advice(self.command, tops[0], outputs[0], remedy)
            raise LocalError(f"`{plain(self.command)}` did not use its directory{ending}")
        timed.system_calls = ended.system_calls
        timed.client_cpu_s = ended.cpu_s
        timed.extra = {"output": outputs[0].name, "left_running": left_running}
        if self.metric and is_plain:  # This figure is not compared, so it may have another unit.
            for output in outputs:
                self.metric.find(output)
        elif self.metric:
            timed.metric = self.metric.of(outputs)


@contextmanager
def _directories(target: Target, name: str, count: int) -> Iterator[list[Path]]:
    """Yield the command's directory on new mounts.  Detach what it mounts there, which no clean-up may enter."""
    with target.mounted(count) as roots:
        try:
            yield [root / name for root in roots]
        finally:
            for root in roots:
                detach_below(root / name)


def _keep_reports(top: Path, output: Path) -> None:
    """Copy the files that a command has left to a directory beside its output, if they are few and small."""
    with suppress(OSError):
        paths = list(islice(top.iterdir(), _REPORTS_MAX + 1))
        if len(paths) > _REPORTS_MAX:
            return
        kept = output.with_suffix(".files")
        for path in paths:
            status = path.lstat()
            if stat.S_ISREG(status.st_mode) and 0 < status.st_size <= _REPORT_BYTES_MAX:
                kept.mkdir(exist_ok=True)
                shutil.copyfile(path, kept / path.name)
