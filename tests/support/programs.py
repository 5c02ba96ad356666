"""Helpers to run qunfs commands as real processes, pause processes, and wait for conditions."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
import trio

QUNFS = (sys.executable, "-m", "qunfs.cli.main")
TIMEOUT_S = 240.0


def _why_no_fuse() -> str:
    """Return why FUSE cannot be used, or "" if it can.

    This tries a real mount without qunfs, because a container may have /dev/fuse and still forbid its use.
    """
    try:
        os.close(os.open("/dev/fuse", os.O_RDWR))
    except OSError as error:
        return f"needs /dev/fuse: {error.strerror}"
    if not shutil.which("fusermount3"):
        return "needs fusermount3: install fuse3"
    with tempfile.TemporaryDirectory() as folder:
        ours, theirs = socket.socketpair()
        with ours, theirs:
            environment = os.environ | {"_FUSE_COMMFD": str(theirs.fileno())}
            tried = subprocess.run(
                ["fusermount3", folder], env=environment, pass_fds=[theirs.fileno()], capture_output=True, text=True
            )
        if tried.returncode != 0:
            return f"needs permission to mount: {tried.stderr.strip()}"
        subprocess.run(["fusermount3", "-uz", folder], check=True)
    return ""


_NO_FUSE = _why_no_fuse()
needs_fuse = pytest.mark.skipif(bool(_NO_FUSE), reason=_NO_FUSE)


def skip_without_fuse() -> None:
    """Skip the current test if FUSE is unavailable.  For fixtures and helpers, which cannot use ``needs_fuse``."""
    if _NO_FUSE:
        pytest.skip(_NO_FUSE)


def needs(*programs: str) -> pytest.MarkDecorator:
    missing = [program for program in programs if shutil.which(program) is None]
    return pytest.mark.skipif(bool(missing), reason=f"needs {', '.join(missing)}: run scripts/setup --for-tests")


def qunfs(*words: object, **options: Any) -> subprocess.CompletedProcess[str]:
    """Run a qunfs command without checking its exit code.  ``options`` are passed to ``subprocess.run``.

    If the command is ``mount`` and FUSE is unavailable, skip the test.
    """
    if words[:1] == ("mount",):
        skip_without_fuse()
    usual = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, "timeout": TIMEOUT_S}
    return subprocess.run([*QUNFS, *map(str, words)], check=False, **(usual | options))


def done(*words: object) -> str:
    """Run a qunfs command, assert that it succeeds, and return its standard output."""
    ended = qunfs(*words)
    assert ended.returncode == 0, f"{words}: {ended.stdout}{ended.stderr}"
    return ended.stdout


def said(*words: object, code: int = 0) -> str:
    """Run a qunfs command, assert that it exits with ``code``, and return its stdout followed by its stderr."""
    ended = qunfs(*words)
    assert ended.returncode == code, f"{words}: {ended.stdout}{ended.stderr}"
    return ended.stdout + ended.stderr


def eventually(look: Callable[[], Any], is_right: Callable[[Any], object] = bool) -> Any:
    """Poll ``look`` until ``is_right`` accepts its result, and return that result.  Fail after ``TIMEOUT_S``."""
    start = time.monotonic()
    while True:
        began = time.monotonic()
        if is_right(seen := look()):
            return seen
        assert began < start + TIMEOUT_S, f"gave up waiting; last seen: {seen}"
        # Sleep longer after an expensive poll, to leave CPU time for other processes, and more so in a long wait.
        longest_s = min(2.0, max(0.2, (began - start) / 4))
        time.sleep(min(longest_s, 0.02 + 4 * (time.monotonic() - began)))


async def until(is_so: Callable[[], object]) -> None:
    """Poll ``is_so`` from a trio task until it is true.  Fail after ``TIMEOUT_S``."""
    with trio.fail_after(TIMEOUT_S):
        while not is_so():  # noqa: ASYNC110 - the code under test has no event for it
            await trio.sleep(0.005)


@contextlib.contextmanager
def stopped(*pids: int) -> Iterator[None]:
    """Pause the processes with SIGSTOP for the duration of the block."""
    with contextlib.ExitStack() as stack:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        yield
