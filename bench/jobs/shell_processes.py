"""Run a user's shell command in several directories at once, kill what it leaves behind, and explain its failures."""

import contextlib
import os
import re
import resource
import shlex
import signal
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base.formatting import plain
from qunfs.bench.measure.usage import with_descendants
from qunfs.host.processes import send_signal, wait_gone
from qunfs.protocol.model.errors import LocalError

_TAIL_BYTES: Final = 300
_END_SECONDS_MAX: Final = 1.0
"""Time to wait for a killed process.  If it is blocked in FUSE, it survives until the reply or the unmount."""
_MARK: Final = "QUNFS_BENCH_RUN"
"""An environment variable that all of a timed command's processes inherit, so that detached ones can be found."""


class CommandFailed(LocalError):
    """Raised if a command ends with an exit code other than 0, or by a signal."""


class Ended(NamedTuple):
    """What a command has done in all its directories, together with the descendants that it has waited for."""

    left_running: bool
    cpu_s: float
    system_calls: int | None
    """Its reads and writes, or None if the kernel does not count them."""


def execute(command: str, tops: Sequence[Path], outputs: Sequence[Path], mounts: int, mark: str = "") -> Ended:
    """Run a command in all the directories ``tops`` at once, and kill what it leaves in its process groups.

    It gets the user's environment, and ``mark`` for :func:`kill_marked`.  Raises CommandFailed as soon as it fails in
    one directory, because the others may be waiting for that one.
    """
    shared = os.environ | {"OLDPWD": os.getcwd(), _MARK: mark, "QUNFS_MOUNTS": str(mounts)}
    children: list[subprocess.Popen[bytes]] = []
    calls = []
    before_s = _children_cpu_s()
    threads = ThreadPoolExecutor(len(tops))
    try:
        for rank, (top, output) in enumerate(zip(tops, outputs, strict=True)):
            with output.open("wb") as file:
                child = subprocess.Popen(
                    ["/bin/sh", "-c", command],
                    cwd=top,
                    env=shared | {"PWD": str(top), "QUNFS_RANK": str(rank)},
                    stdin=subprocess.DEVNULL,
                    stdout=file,
                    stderr=file,
                    start_new_session=True,
                )
            children.append(child)
        ranks = {
            threads.submit(os.waitid, os.P_PID, child.pid, os.WEXITED | os.WNOWAIT): rank
            for rank, child in enumerate(children)
        }
        for ended in as_completed(ranks):
            rank = ranks[ended]
            calls.append(_reap(children[rank]))
            if code := children[rank].returncode:
                how = f"exit code {code}" if code > 0 else f"signal {-code}"
                ending = advice(command, tops[rank], outputs[rank])
                raise CommandFailed(f"`{plain(command)}` failed with {how}{ending}")
    finally:
        left_running = [*map(_kill_group, children)]
        threads.map(subprocess.Popen.wait, children)
        threads.shutdown(wait=False)  # A killed command stays for as long as it is blocked on its mount.
    return Ended(any(left_running), _children_cpu_s() - before_s, sum(calls) or None)


def _children_cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _reap(child: subprocess.Popen[bytes]) -> int:
    """Reap a command that has ended, and return its reads and writes, or 0 if they are not counted.

    Only root may read the counts of a process that has ended.  But reaping adds them to those of its parent.
    """
    with contextlib.suppress(OSError), open("/proc/self/io", "rb") as file:
        before = os.pread(file.fileno(), 4096, 0)
        child.wait()
        after = os.pread(file.fileno(), 4096, 0)
        early, late = (sum(map(int, re.findall(rb"sysc[rw]: (\d+)", text))) for text in (before, after))
        return late - early - 1  # The first of the two reads has been counted too.
    child.wait()
    return 0


def _kill_group(child: subprocess.Popen[bytes]) -> bool:
    """Kill a command and its process group, and return whether anything was left there."""
    if child.returncode is None:
        for pid in with_descendants([child.pid]):  # fio's jobs, for example, leave the process group.
            send_signal(pid, signal.SIGKILL)
    with contextlib.suppress(OSError):
        os.killpg(child.pid, signal.SIGKILL)
        return True
    return False


def kill_marked(mark: str) -> bool:
    """Kill the processes that a command has detached, and return whether there were any.

    They would keep working during later runs, or make them cheaper, as a build server does.
    """
    pids = []
    for path in Path("/proc").glob("[0-9]*/environ"):
        with contextlib.suppress(OSError):
            if f"{_MARK}={mark}\0".encode() in path.read_bytes():
                pids.append(int(path.parent.name))
                send_signal(pids[-1], signal.SIGKILL)
    wait_gone(pids, _END_SECONDS_MAX)
    return bool(pids)


def words_of(command: str) -> list[str]:
    """Split a command into words and operators, as a shell would."""
    lexer = shlex.shlex(command, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    try:
        return list(lexer)
    except ValueError:  # The shell will name the syntax error.
        return []


def advice(command: str, top: Path, output: Path, remedy: str = "") -> str:
    """Return the end of an error message: the command's last line, a remedy, and the place of its output.

    If the command names a file that exists in the user's directory but not in ``top``, that replaces ``remedy``.
    """
    for word in words_of(command):
        is_relative = not word.startswith(("/", ".."))
        if is_relative and os.path.exists(word) and not os.path.exists(top / word):
            remedy = f"it runs in a new directory, so write {plain(word)} as $OLDPWD/{plain(word.removeprefix('./'))}"
            break
    if remedy:
        return f"{_last_line(output)}; {remedy}; its output is in {output}"
    return f"{_last_line(output)}; its output is in {output}"


def _last_line(path: Path) -> str:
    """Return a space and a file's last line in parentheses, or "" if the file is empty."""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - _TAIL_BYTES))
        lines = file.read().decode(errors="replace").strip().splitlines()
    return f" ({plain(lines[-1])})" if lines else ""
