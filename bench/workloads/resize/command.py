"""Run ``qunfs resize`` as a child process, and record when it exits and when it seals the old servers.

Sealing follows the bulk copy to the new servers.  Sealed servers refuse all clients, so mounts pause from then on.
"""

import os
import re
import subprocess
import threading
import time
from typing import Final

from qunfs.bench.harness.cpu_usage import CpuSample, children_cpu_s, foreign, sample_cpu, wait_for
from qunfs.bench.harness.result_format import FOREIGN_MAX, Figures
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.system import System, command_line, processes_of
from qunfs.protocol.model.errors import LocalError

_SEALING: Final = "sealing the old servers"
_PROGRESS: Final = re.compile(r"[\d,]+ of [\d,]+ \w+ copied")
_PAUSED: Final = re.compile(r"the servers paused for ([\d.]+) s")


class ResizeProcess:
    """A ``qunfs resize`` process that starts on construction and is killed when the ``with`` block ends.

    Its progress lines are passed to ``step``.
    """

    def __init__(self, system: System, b: int, step: OnProgress) -> None:
        self._directory = system.directory
        self._step = step
        self._output: list[str] = []
        self._figures: Figures = {}
        self._before = self._sample_cpu()
        self._children_s = children_cpu_s(os.getpid())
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

    def __enter__(self) -> ResizeProcess:
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Kill the command before the cluster is torn down, because it could otherwise start more servers."""
        self._child.kill()
        self._child.wait()

    def is_running(self) -> bool:
        """Return whether the command is still running.  Raises LocalError if it has failed."""
        if self._reader.is_alive():
            return True
        if self._child.returncode is None:
            self._figures |= wait_for(self._child)._asdict()
        if self._child.returncode:
            raise LocalError(f"qunfs resize ended with {self._child.returncode}: {'; '.join(self._output[-3:])}")
        return False

    def figures(self) -> Figures:
        """Return the duration, reported pause and resource usage of the finished command."""
        paused = _PAUSED.search("\n".join(self._output))
        return {"seconds": self.ended - self.began, "servers_pause_s": paused and float(paused[1]), **self._figures}

    def _read(self) -> None:
        assert self._child.stdout is not None
        with self._child.stdout as lines:
            for line in map(str.strip, lines):
                self._output.append(line)
                if line.startswith(_SEALING):
                    self.sealed = time.monotonic()
                    self._step(line)
                    self._record_foreign_cpu()
                elif _PROGRESS.match(line):
                    self._step(line)
        self.ended = time.monotonic()

    def _record_foreign_cpu(self) -> None:
        """Record how much CPU unrelated programs used while the data was copied to the new servers.

        This must happen when the copy ends, the last time at which both the old and the new servers run.
        """
        others = foreign(self._before, self._sample_cpu(), children_cpu_s(os.getpid()) - self._children_s).share
        self._figures |= {"foreign_cpu": others, "disturbed": others > FOREIGN_MAX}

    def _sample_cpu(self) -> CpuSample:
        return sample_cpu(processes_of(self._directory))
