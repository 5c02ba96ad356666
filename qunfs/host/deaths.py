"""Record whether a server died of a signal, and how often in a row.

Often no process waits for a replica's exit status, so the replica's record (:mod:`.daemon_records`) has to tell.  If
the replica crashes, :mod:`faulthandler` appends the cause and the stacks.  If the record has no orderly end, but there
is neither a process nor a crash report, then the replica was killed, unless the machine has restarted.

To *give up* on a server is to stop restarting it automatically.  Only crashes and a lack of memory count towards that,
because only they suggest that the next start will fail too.  Operators may kill a healthy server as often as they like.
"""

import logging
import signal
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from qunfs.base.boot import BOOT_ID, boot_id
from qunfs.host import daemon_records
from qunfs.host.daemon_records import Daemon, Stage

log = logging.getLogger("qunfs.server")

OUT_OF_MEMORY: Final = "Killed, probably for lack of memory"
SOON_S: Final = 600.0
"""Run time after which a death no longer continues a series, but counts as the first of a new one."""
DEATHS_MAX: Final = 5
"""Number of deaths in a row, all of one cause, after which a server is no longer restarted automatically."""
GIVEN_UP: Final = 3
"""The exit code with which a replica tells systemd not to restart it."""
_FATAL: Final = "Fatal Python error: "
_CRASHES: Final = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)
_VMSTAT: Final = Path("/proc/vmstat")


@dataclass(frozen=True, slots=True)
class Death:
    """The end of a server's latest process by a signal, which ``cause`` describes as strsignal(3) does."""

    cause: str
    times: int
    """Number of deaths of this cause in a row, including this one."""
    is_chronic: bool
    """Whether another start will probably end in the same way."""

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


def death_of(daemon: Daemon) -> Death | None:
    """Return how a daemon's latest process has died, or None if no signal is known to have ended it.

    Without a crash report the process was killed.  The cause is taken to be a lack of memory if the kernel has killed
    any process for that reason since this one started.
    """
    record = daemon.record
    if record.stage is Stage.GIVEN_UP:
        return Death(record.cause, record.deaths, True)
    if daemon.pid is not None or record.stage is Stage.ENDED:
        return None
    cause = _report_of(daemon).partition("\n")[0].removeprefix(_FATAL)[:40]
    died_at = daemon.state.written_at
    if not cause:
        if record.boot != _boot():
            return None
        if oom_kills() <= record.oom_kills:
            # A replica does not handle SIGTERM before its store is open.
            return Death("Killed" if record.stage is Stage.SERVING else "Killed or Terminated", 1, False)
        cause = OUT_OF_MEMORY
        if record.stage is Stage.SERVING:  # A kill leaves no time of death.
            died_at = time.time()
    times = 1
    if cause == record.cause and died_at - record.since < SOON_S:
        times += record.deaths
    return Death(cause, times, times > 1)


def may_follow(last: Daemon, server: int, *, is_automatic: bool) -> bool:
    """Continue the count of deaths from a replica's last process in this one's record, and return whether to go on.

    An automatic restart is refused after ``DEATHS_MAX`` deaths.  That is recorded, so that the next start goes ahead.
    """
    daemon_records.note(boot=_boot(), oom_kills=oom_kills())
    daemon_records.note_crashes()
    death = death_of(last)
    if death is None:
        return True
    if report := _report_of(last):
        with suppress(OSError):
            print(report, file=sys.stderr, flush=True)
    daemon_records.note(deaths=death.times, cause=death.cause)
    if is_automatic and death.times >= DEATHS_MAX and last.record.stage is not Stage.GIVEN_UP:
        daemon_records.note(stage=Stage.GIVEN_UP)
        log.error("server %d is not restarted, because %s; see: qunfs status", server, death)
        return False
    log.warning("server %d starts again after %s", server, death)
    return True


def _report_of(daemon: Daemon) -> str:
    return daemon.state.rest.decode(errors="replace")
