"""Run programs of qunfs beside a job's clients, such as attackers or an NFS server."""

import re
import secrets
import signal
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

_START_SECONDS_MAX: Final = 120.0


@contextmanager
def in_background(
    what: str, commands: Sequence[Sequence[str]], ready: str, scratch: Path
) -> Iterator[dict[int, re.Match[str]]]:
    """Start commands, wait until each prints the pattern ``ready``, and yield the matches by PID.

    Raises LocalError if one does not start, or ends before the block does.
    """
    logs: dict[int, Path] = {}

    def require_running() -> None:
        for pid in logs.keys() - processes.wait_gone([*logs], 0):
            raise LocalError(f"{what} has ended early: {processes.tail_of(logs[pid])}")

    with ExitStack() as stack:
        stack.callback(lambda: _stop([*logs]))
        for command in commands:
            log = scratch / f"{secrets.token_hex(6)}.log"
            logs[processes.detached(command, stack.enter_context(log.open("wb")))] = log
        end = time.monotonic() + _START_SECONDS_MAX
        matches = {}
        for pid, log in logs.items():
            while not (match := re.search(ready, log.read_text(errors="replace"))):
                require_running()
                if time.monotonic() > end:
                    raise LocalError(f"{what} has not started: {processes.tail_of(log)}; put less load on this machine")
                time.sleep(processes.POLL_SECONDS)
            matches[pid] = match
        yield matches
        require_running()


def _stop(pids: Sequence[int]) -> None:
    for number in (signal.SIGTERM, signal.SIGKILL):
        for pid in processes.wait_gone(pids, 0):
            processes.send_signal(pid, number)
        pids = processes.wait_gone(pids, processes.STOP_SECONDS_MAX)
