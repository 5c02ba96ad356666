"""Start processes of ``fuse_process.py`` by forking one that has imported it, since imports outlast most tests."""

import atexit
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
import traceback
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import IO, Final

_REQUEST_BYTES_MAX: Final = 1 << 20


def _pair() -> tuple[socket.socket, socket.socket]:
    return socket.socketpair(type=socket.SOCK_SEQPACKET)


@cache
def _forker() -> socket.socket:
    """The connection to the process that forks, which ends when that is closed."""
    ours, theirs = _pair()
    with theirs:
        process = subprocess.Popen([sys.executable, "-m", __name__], cwd=Path(__file__).parents[2], stdin=theirs)
    atexit.register(process.wait)
    atexit.register(ours.close)
    return ours


class Forked:
    """A process that runs ``fuse_process.py``, with as much of ``subprocess.Popen`` as the tests use."""

    def __init__(self, words: Sequence[object], stderr: IO[bytes]) -> None:
        self.args = list(map(str, words))
        self.returncode: int | None = None
        self._changes, theirs = _pair()
        read, write = os.pipe()
        with theirs, open(write, "wb"):
            request = json.dumps([self.args, dict(os.environ)]).encode()
            socket.send_fds(_forker(), [request], [theirs.fileno(), write, stderr.fileno()])
        self.stdout = open(read)  # noqa: SIM115 - the caller closes it
        self.pid = int(self._changes.recv(16))

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            poller = select.poll()
            poller.register(self._changes, select.POLLIN)
            if not poller.poll(None if timeout is None else 1000 * timeout):
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
            with self._changes:
                self.returncode = int(self._changes.recv(16))
        return self.returncode

    def poll(self) -> int | None:
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _watch(pid: int, changes: socket.socket) -> None:
    """Tell a child's id and then its end.  The id stays taken until the test has heard of that end."""
    changes.send(b"%d" % pid)
    ended = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    assert ended is not None
    changes.send(b"%d" % (ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status))
    changes.recv(1)
    os.waitpid(pid, 0)


def _fork_on_request() -> None:
    """Returns only in the process of a mount, with that one's arguments, environment and output."""
    requests = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        request, fds, _, _ = socket.recv_fds(requests, _REQUEST_BYTES_MAX, 3)
        if not request:
            sys.exit()
        if not os.fork():
            break
        for fd in fds:
            os.close(fd)
    requests.close()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    changes, stdout, stderr = fds
    if pid := os.fork():
        try:
            os.close(stdout)
            _watch(pid, socket.socket(fileno=changes))
        except OSError:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.dup2(stdout, 1)
    os.dup2(stderr, 2)
    for fd in fds:
        os.close(fd)
    sys.argv[1:], environment = json.loads(request)
    os.environ.clear()
    os.environ.update(environment)


if __name__ == "__main__":
    from tests.support.fuse_process import main

    gc.collect()
    _fork_on_request()
    sys.exit(main())
