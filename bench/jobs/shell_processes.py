"""Run a user's shell command in several directories at once, kill what it leaves behind, and explain its failures."""

import contextlib
import os
import shlex
import signal
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base.formatting import plain
from qunfs.bench.jobs import children
from qunfs.host.processes import send_signal, tail_of, wait_gone
from qunfs.protocol.model.errors import LocalError

_SHOWN_MAX: Final = 300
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
    before_s = children.cpu_s()
    calls = 0
    with contextlib.ExitStack() as stack:
        threads = ThreadPoolExecutor(len(tops))
        stack.callback(threads.shutdown, wait=False)  # A killed command stays while it is blocked on its mount.
        started = {}
        for rank, (top, output) in enumerate(zip(tops, outputs, strict=True)):
            file = stack.enter_context(output.open("wb"))
            env = shared | {"PWD": str(top), "QUNFS_RANK": str(rank)}
            shell = children.running(["/bin/sh", "-c", command], cwd=top, env=env, stdout=file, stderr=file)
            child = stack.enter_context(shell)
            started[threads.submit(children.wait_for_end, child)] = child, top, output
        for child, top, output in map(started.__getitem__, as_completed(started)):
            counts = children.reap(child)
            calls += counts["syscr"] + counts["syscw"]
            if code := child.returncode:
                how = f"exit code {code}" if code > 0 else f"signal {-code}"
                raise CommandFailed(f"`{plain(command)}` failed with {how}{advice(command, top, output)}")
        left_running = [children.kill_group(child) for child, _, _ in started.values()]
    return Ended(any(left_running), children.cpu_s() - before_s, calls or None)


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
    wait_gone(pids, children.END_SECONDS_MAX)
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
    return "; ".join(filter(None, [f" ({plain(tail_of(output)[-_SHOWN_MAX:])})", remedy, f"its output is in {output}"]))
