"""Running qunfs as real processes: starting them, holding them still, and waiting for what they do."""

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

QUNFS = (sys.executable, "-m", "qunfs.cli.main")
PATIENCE_S = 240.0


def _why_no_fuse() -> str:
    """Try a mount without the code under test: a container may show the device and forbid its use."""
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
    """What ``needs_fuse`` is to tests, for fixtures and helpers."""
    if _NO_FUSE:
        pytest.skip(_NO_FUSE)


def needs(*programs: str) -> pytest.MarkDecorator:
    missing = [program for program in programs if shutil.which(program) is None]
    return pytest.mark.skipif(bool(missing), reason=f"needs {', '.join(missing)}: run scripts/setup --for-tests")


def qunfs(*words: object, **options: Any) -> subprocess.CompletedProcess[str]:
    """Run a command, however it ends; a mount only where there is FUSE.  ``options`` are those of subprocess.run."""
    if words[:1] == ("mount",):
        skip_without_fuse()
    usual = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, "timeout": PATIENCE_S}
    return subprocess.run([*QUNFS, *map(str, words)], check=False, **(usual | options))


def done(*words: object) -> str:
    """The standard output of a command that must succeed."""
    ended = qunfs(*words)
    assert ended.returncode == 0, f"{words}: {ended.stdout}{ended.stderr}"
    return ended.stdout


def said(*words: object, code: int = 0) -> str:
    """Both outputs of a command that must end with this exit code."""
    ended = qunfs(*words)
    assert ended.returncode == code, f"{words}: {ended.stdout}{ended.stderr}"
    return ended.stdout + ended.stderr


def eventually(look: Callable[[], Any], is_right: Callable[[Any], object] = bool) -> Any:
    """What ``look`` returns, as soon as that is right."""
    end = time.monotonic() + PATIENCE_S
    while True:
        began = time.monotonic()
        if is_right(seen := look()):
            return seen
        assert began < end, f"gave up waiting; last seen: {seen}"
        time.sleep(min(0.2, 0.02 + 4 * (time.monotonic() - began)))  # a costly look leaves the processor to others


@contextlib.contextmanager
def stopped(*pids: int) -> Iterator[None]:
    """These processes stand still within the block."""
    with contextlib.ExitStack() as stack:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        yield
