"""The end of the notifier, with a socket in place of the FUSE device."""

import socket
import subprocess
import sys

import pytest

from qunfs.fuse_client.binding import notifier

pytestmark = pytest.mark.full

COUNTING_THREADS = f"""
import runpy, threading
runpy.run_path({notifier.__file__!r}, run_name="__main__")
print(threading.active_count())
"""


def test_no_thread_is_reading_requests_when_the_notifier_exits():
    """The exit would kill it, and the kernel would give a program EIO instead of saying that the mount is gone."""
    kernel, device = socket.socketpair(type=socket.SOCK_SEQPACKET)
    mount, channel = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with kernel, device, channel:
        mount.close()
        passed = channel.fileno(), device.fileno()
        command = [sys.executable, "-I", "-S", "-c", COUNTING_THREADS, *map(str, passed)]
        assert int(subprocess.check_output(command, pass_fds=passed)) == 1
