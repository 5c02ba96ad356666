"""This module runs ``qunfs resize`` as a child process, and notes when it seals and when it ends."""

import os
import re
import subprocess
import threading
import time
from typing import Final

from qunfs.bench.harness.document import FOREIGN_MAX, Figures
from qunfs.bench.harness.processor import Moment, children_cpu_s, foreign, moment, wait_for
from qunfs.bench.harness.runs import Tell
from qunfs.bench.system import System, command_line, processes_of
from qunfs.protocol.model.errors import LocalError

_SEALING: Final = "sealing the old servers"
_PROGRESS: Final = re.compile(r"[\d,]+ of [\d,]+ \w+ copied")
_PAUSED: Final = re.compile(r"the servers paused for ([\d.]+) s")


class Command:
    """The command starts at once, and does not outlive the block.  ``step`` is told of its progress."""

    def __init__(self, system: System, b: int, step: Tell) -> None:
        self._directory, self._step = system.directory, step
        self._said: list[str] = []
        self._figures: Figures = {}
        self._before, self._children_s = self._moment(), children_cpu_s(os.getpid())
        self.began = self.ended = time.monotonic()
        self.sealed: float | None = None
        self._child = subprocess.Popen(
            command_line(system, "resize", "-b", str(b)),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self._reader = threading.Thread(target=self._read, name="resize", daemon=True)

    def __enter__(self) -> "Command":
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        """The command must be gone before the system is torn down, or it could start more servers."""
        self._child.kill()
        self._child.wait()

    def is_running(self) -> bool:
        """Raises LocalError if the command has failed."""
        if self._reader.is_alive():
            return True
        if self._child.returncode is None:
            self._figures |= wait_for(self._child)._asdict()
        if self._child.returncode:
            raise LocalError(f"qunfs resize ended with {self._child.returncode}: {'; '.join(self._said[-3:])}")
        return False

    def figures(self) -> Figures:
        """Return what is known of a command that has ended."""
        paused = _PAUSED.search("\n".join(self._said))
        return {"seconds": self.ended - self.began, "servers_pause_s": paused and float(paused[1]), **self._figures}

    def _read(self) -> None:
        assert self._child.stdout is not None
        with self._child.stdout as lines:
            for line in map(str.strip, lines):
                self._said.append(line)
                if line.startswith(_SEALING):
                    self.sealed = time.monotonic()
                    self._step(line)
                    self._note_others()
                elif _PROGRESS.match(line):
                    self._step(line)
        self.ended = time.monotonic()

    def _note_others(self) -> None:
        """Note the load of other programs during the copy.  Only at its end do both sets of servers still run."""
        others = foreign(self._before, self._moment(), children_cpu_s(os.getpid()) - self._children_s).share
        self._figures |= {"foreign_cpu": others, "disturbed": others > FOREIGN_MAX}

    def _moment(self) -> Moment:
        return moment(processes_of(self._directory))
