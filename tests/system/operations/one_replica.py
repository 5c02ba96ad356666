"""A mount whose only replica can be held still, and programs that wait for it."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from qunfs.host import processes
from tests.support.clusters import ASYNC, mounted, up
from tests.support.programs import done


@dataclass
class OneReplica:
    """One replica that can be stopped, and a mount."""

    directory: Path
    m: Path
    pid: int

    def stop_answering(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)

    def answer(self) -> None:
        os.kill(self.pid, signal.SIGCONT)


@contextmanager
def one_replica(base: Path, cache_s: int = 0) -> Iterator[OneReplica]:
    options = f"attr_timeout={cache_s},entry_timeout={cache_s}"
    done("init", base / "c", "-b", "0")
    with up(base / "c", *ASYNC) as made, mounted(made.directory, base / "m", "-o", options, lazily=True) as top:
        one = OneReplica(made.directory, top, processes.replica_pid(made, 0))
        try:
            yield one
        finally:
            one.answer()


def waits(program: subprocess.Popen) -> bool:
    """Whether a program is in a request that nothing but its answer ends."""
    return Path(f"/proc/{program.pid}/stat").read_text().rpartition(")")[2].split()[0] in "DS" and "request_wait" in (
        Path(f"/proc/{program.pid}/wchan").read_text()
    )
