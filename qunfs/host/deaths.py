"""Record whether a server died of a signal, and how often in a row.

Often no process waits for a replica's exit status, so the replica keeps the record itself, in
``DIR/run/server-I.life``.  The first line says that the replica is running, until it ends in an orderly way.  If it
crashes, :mod:`faulthandler` appends the cause and the stacks.  If the line still says so, but there is neither a
process nor a crash report, then the replica was killed, unless the machine has restarted.

To *give up* on a server is to stop restarting it automatically.  Only crashes and a lack of memory count towards that,
because only they suggest that the next start will fail too.  Operators may kill a healthy server as often as they like.
"""

import faulthandler
import json
import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Final

from qunfs.base.boot import BOOT_ID, boot_id
from qunfs.base.paths import give_to_owner, read_small

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

log = logging.getLogger("qunfs.server")

OUT_OF_MEMORY: Final = "Killed, probably for lack of memory"
SOON_S: Final = 600.0
"""Run time after which a death no longer continues a series, but counts as the first of a new one."""
DEATHS_MAX: Final = 5
"""Number of deaths in a row, all of one cause, after which a server is no longer restarted automatically."""
GIVEN_UP: Final = 3
"""The exit code with which a replica tells systemd not to restart it."""
_LINE_BYTES: Final = 256
"""The first line has a fixed length, so that it can be overwritten on a full disk."""
_FATAL: Final = "Fatal Python error: "
_CRASHES: Final = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)
_VMSTAT: Final = Path("/proc/vmstat")


class _Stage(StrEnum):
    STARTING = "starting"
    SERVING = "serving"
    ENDED = "ended"
    GIVEN_UP = "given up"


@dataclass(frozen=True, slots=True)
class _ProcessRecord:
    """The first line of the record.  ``deaths`` processes in a row have died of ``cause`` before this one."""

    pid: int
    since: float
    stage: str
    deaths: int = 0
    cause: str = ""
    boot: str = ""
    oom_kills: int = 0
    """The result of :func:`oom_kills` when this process started."""


@dataclass(frozen=True, slots=True)
class Death:
    """The end of a server's latest process by a signal, which ``cause`` describes as strsignal(3) does."""

    cause: str
    times: int
    """Number of deaths of this cause in a row, including this one."""
    is_chronic: bool
    """Whether another start will probably end in the same way."""
    pid: int = 0
    stacks: str = ""
    is_given_up: bool = False

    def __str__(self) -> str:
        often = f" {self.times} times in a row" if self.times > 1 else ""
        return f"it died of a signal ({self.cause}){often}"


def oom_kills() -> int:
    """Return how many processes the kernel has killed for lack of memory since it booted, or 0 if it does not tell."""
    with suppress(OSError, KeyError, ValueError):
        return int(dict(line.split() for line in _VMSTAT.read_text().splitlines())["oom_kill"])
    return 0


def _boot() -> str:
    with suppress(OSError):
        return boot_id(BOOT_ID)
    return ""


def fault_of(code: int, oom_kills_at_start: int) -> str | None:
    """Return the cause of a child's return code if that is a crash or a lack of memory, and otherwise None."""
    if code == -signal.SIGKILL and oom_kills() > oom_kills_at_start:
        return OUT_OF_MEMORY
    return signal.strsignal(-code) if -code in _CRASHES else None


def record_of(cluster: Cluster, server: int) -> Path:
    """Return the path of a replica's record."""
    return cluster.run_directory / f"server-{cluster.label(server)}.life"


def last_death(cluster: Cluster, server: int) -> Death | None:
    """Return how a replica that does not run has died, or None if no signal is known to have ended it."""
    path = record_of(cluster, server)
    with suppress(OSError, ValueError, TypeError):
        line, _, report = read_small(path).decode(errors="replace").partition("\n")
        return _death_in(_ProcessRecord(**json.loads(line)), report.strip(), path.stat().st_mtime)
    return None


def _death_in(process: _ProcessRecord, report: str, written_at: float) -> Death | None:
    """Work out how a process that no longer runs has ended, from its record.

    ``report`` is the output of faulthandler, if any, and ``written_at`` is the record's mtime.  Without a report the
    process was killed.  The cause is taken to be a lack of memory if the kernel has killed any process for that reason
    since this one started.
    """
    if process.stage == _Stage.ENDED:
        return None
    if process.stage == _Stage.GIVEN_UP:
        return Death(process.cause, process.deaths, True, process.pid, report, is_given_up=True)
    cause = report.partition("\n")[0].removeprefix(_FATAL)[:40]
    died_at = written_at
    if not cause:
        if process.boot != _boot():
            return None
        if oom_kills() <= process.oom_kills:
            # A replica does not handle SIGTERM before its store is open.
            return Death("Killed" if process.stage == _Stage.SERVING else "Killed or Terminated", 1, False, process.pid)
        cause = OUT_OF_MEMORY
        if process.stage == _Stage.SERVING:  # A kill leaves no time of death.
            died_at = time.time()
    times = 1
    if cause == process.cause and died_at - process.since < SOON_S:
        times += process.deaths
    return Death(cause, times, times > 1, process.pid, report)


def give_up(cluster: Cluster, server: int) -> Death | None:
    """Give up on a replica that has died ``DEATHS_MAX`` times in a row, and return its death, or else None.

    This is recorded, so that only one start is refused and the next one goes ahead.
    """
    death = last_death(cluster, server)
    if death is None or death.times < DEATHS_MAX or death.is_given_up:
        return None
    with suppress(OSError), _opened(record_of(cluster, server)) as file:
        _write(file, _ProcessRecord(death.pid, time.time(), _Stage.GIVEN_UP, death.times, death.cause))
        return death
    return None


@contextmanager
def watched(cluster: Cluster, server: int) -> Iterator[Callable[[], None]]:
    """Record this process as a replica's within the block.  Yield a function to call once its store is open."""
    process = _ProcessRecord(os.getpid(), time.time(), _Stage.STARTING, boot=_boot(), oom_kills=oom_kills())
    if death := last_death(cluster, server):
        log.warning("server %d starts again after %s", server, death)
        if death.stacks:
            with suppress(OSError):
                print(death.stacks, file=sys.stderr, flush=True)
        process = replace(process, deaths=death.times, cause=death.cause)
    file: int | None = None

    def note(stage: _Stage) -> None:
        if file is not None:
            with suppress(OSError):
                _write(file, replace(process, stage=stage))

    with ExitStack() as stack:
        with suppress(OSError):  # A full disk must not keep the replica from starting.
            file = stack.enter_context(_opened(record_of(cluster, server)))
            _write(file, process)
            os.ftruncate(file, _LINE_BYTES)
            os.lseek(file, _LINE_BYTES, os.SEEK_SET)
            faulthandler.enable(file)
            stack.callback(faulthandler.disable)
        stack.callback(note, _Stage.ENDED)
        yield lambda: note(_Stage.SERVING)


def record_of_blocks(cluster: Cluster, server: int) -> Path:
    """Return the file that exists while a block server is not restarted.  It describes the signal."""
    return cluster.run_directory / f"blocks-{cluster.label(server)}.dead"


def death_of_blocks(cluster: Cluster, server: int) -> Death | None:
    """Return how a block server has died, if its replica has given up restarting it."""
    with suppress(OSError):
        cause = read_small(record_of_blocks(cluster, server)).decode(errors="replace")
        return Death(cause, DEATHS_MAX, True, is_given_up=True)
    return None


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o644)
    try:
        with suppress(OSError):
            give_to_owner(path)
        yield file
    finally:
        os.close(file)


def _write(file: int, process: _ProcessRecord) -> None:
    os.pwrite(file, json.dumps(asdict(process)).ljust(_LINE_BYTES - 1).encode() + b"\n", 0)
