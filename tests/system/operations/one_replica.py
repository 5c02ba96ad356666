"""A mount whose only replica can be held still, and programs that wait for it."""

import os
import signal
import subprocess
from pathlib import Path

from qunfs import cluster
from qunfs.host import processes
from tests.support.programs import done, skip_without_fuse


class OneReplica:
    """One replica that can be stopped, and a mount."""

    def __init__(self, base: Path) -> None:
        skip_without_fuse()
        self.m = base / "m"
        self.m.mkdir()
        self.directory = base / "c"
        done("init", self.directory, "-b", "0")
        self._made = cluster.load(self.directory)
        self._pid = 0

    def start(self) -> None:
        done("up", self.directory, "--durability", "async")
        done("mount", self.directory, self.m, "-o", "attr_timeout=0,entry_timeout=0")
        pid = processes.replica_pid(self._made, 0)
        assert pid is not None
        self._pid = pid

    def stop_answering(self) -> None:
        os.kill(self._pid, signal.SIGSTOP)

    def answer(self) -> None:
        os.kill(self._pid, signal.SIGCONT)

    def close(self) -> None:
        if self._pid:
            self.answer()
        try:
            done("umount", self.m, "-z")
        finally:
            done("down", self.directory)


def waits(program: subprocess.Popen) -> bool:
    """Whether a program is in a request that nothing but its answer ends."""
    return Path(f"/proc/{program.pid}/stat").read_text().rpartition(")")[2].split()[0] in "DS" and "request_wait" in (
        Path(f"/proc/{program.pid}/wchan").read_text()
    )
