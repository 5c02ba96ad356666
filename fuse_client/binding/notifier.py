"""A standalone helper program that writes a mount's notifications to the kernel. notifications.py explains why.

Its arguments are the descriptors of a socket and of a clone of the mount's FUSE device.  Each message on the socket
carries notifications and a reply socket, on which the helper signals completion.  If the reply socket is passed twice,
the helper also signals as soon as the write blocks in the kernel.
"""

import errno
import mmap
import os
import signal
import socket
import struct
import sys
import threading
import time
from contextlib import suppress
from typing import Final

OUT_HEADER: Final = struct.Struct("=IiQ")
"""The FUSE output header: length, error or notification type, and the id of the request replied to or 0."""
_IN_HEADER: Final = struct.Struct("=8xQ")
_MESSAGE_BYTES_MAX: Final = 8192
_REQUEST_BYTES_MAX: Final = 4096 * mmap.PAGESIZE
_POLL_S: Final = 0.001
BLOCKED_AFTER_S: Final = 0.2
"""Without /proc, a notification counts as blocked after this time."""
STORE: Final = 4
EXTEND: Final = -STORE
"""The type of a STORE whose one byte is to be sent from unreadable memory, so that only the file's size changes."""
_UNREADABLE: Final = mmap.mmap(-1, 1, prot=0)


def write_all(device: int, notifications: bytes) -> None:
    """Write notifications to the kernel, one after the other."""
    while notifications:
        length, kind, _ = OUT_HEADER.unpack_from(notifications)
        with suppress(OSError):  # The kernel has no such inode or name, or the mount has ended.
            if kind == EXTEND:  # The kernel raises the size, and then fails with EFAULT.
                body = notifications[OUT_HEADER.size : length]
                os.writev(device, [OUT_HEADER.pack(length + len(_UNREADABLE), STORE, 0) + body, _UNREADABLE])
            else:
                os.write(device, notifications[:length])
        notifications = notifications[length:]


def _serve(device: int, notifications: bytes, caller: int, impatient: int | None = None) -> None:
    done = threading.Event()
    if impatient is not None:
        thread = os.path.realpath("/proc/thread-self")
        try:
            threading.Thread(target=_reply_when_blocked, args=(thread, done, impatient)).start()
        except RuntimeError:  # No thread can be started.
            _reply(impatient)
    write_all(device, notifications)
    done.set()
    _reply(caller)


def _reply_when_blocked(thread: str, done: threading.Event, caller: int) -> None:
    """Reply once a thread is in uninterruptible sleep, as it is while it waits for a page's lock."""
    try:
        while not done.wait(_POLL_S):
            with open(f"{thread}/stat", "rb") as stat:
                if stat.read().rpartition(b") ")[2].startswith(b"D"):
                    break
    except OSError:
        done.wait(BLOCKED_AFTER_S)
    _reply(caller)


def _reply(caller: int) -> None:
    with suppress(OSError):  # The mount is no longer waiting for the reply.
        os.write(caller, b".")
    os.close(caller)


def _refuse_requests(device: int) -> None:
    """Fail a dead mount's unread requests until all notifications have finished, since these may wait for one.

    The main thread does this.  Another could be killed during a read when the process exits, and the kernel would then
    fail that request with EIO instead of reporting that the mount is gone.
    """
    os.set_blocking(device, False)
    request = mmap.mmap(-1, _REQUEST_BYTES_MAX)
    while threading.active_count() > 1:
        try:
            os.readv(device, [request])
        except OSError:  # There is no request, or the file system is unmounted.
            time.sleep(_POLL_S)
        else:
            write_all(device, OUT_HEADER.pack(OUT_HEADER.size, -errno.ENOTCONN, *_IN_HEADER.unpack_from(request)))


def _main(mount: socket.socket, device: int) -> None:
    """Serve until the mount ends.  The process and its FUSE connection then last until all notifications finish."""
    # Ignore these signals, which a service manager sends to all processes of a service.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    while True:
        notifications, callers, flags, _ = socket.recv_fds(mount, _MESSAGE_BYTES_MAX, 2)
        if not notifications:
            break
        try:
            # A truncated message means that this process is out of descriptors.
            if callers and not flags & socket.MSG_CTRUNC:
                threading.Thread(target=_serve, args=(device, notifications, *callers)).start()
                continue
        except RuntimeError:  # No thread can be started.
            pass
        for caller in callers:
            os.close(caller)
    _refuse_requests(device)


if __name__ == "__main__":
    _main(socket.socket(fileno=int(sys.argv[1])), int(sys.argv[2]))
