"""Make the kernel ask for an open file's attributes in a request whose reply it does not ignore.

``kernel_sizes`` uses this to lower the size that the kernel has cached.  The *notifier* is the mount's helper process
(notifier.py).

To *touch* a file, the notifier process calls ``chown(path, -1, -1)`` on a name in the mount's root that exists only for
that process.  The kernel sends the SETATTR under the inode's lock, and takes the size in the reply.  If the kernel
refuses the call, as on a read-only mount, the notifier causes a GETATTR instead, whose reply the kernel may ignore.

Meanwhile the notifier can *look* at the size that the kernel has cached, which needs neither a request nor a lock.
"""

import os
import secrets
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, NamedTuple

import pyfuse3
import trio

from qunfs.fuse_client.binding import notifier
from qunfs.fuse_client.binding.handlers import current
from qunfs.fuse_client.binding.notifications import drop_name, to_kernel
from qunfs.host import mount_table


class TouchState(NamedTuple):
    """The state of a touch at one point in time."""

    size: int
    """The kernel's cached size of the file, or -1 until the notifier has found the file."""
    is_blocked: bool
    """True if the touch waits for a lock in the kernel, or if /proc does not show whether it does."""
    is_done: bool


class Touch:
    """A touch in progress."""

    def __init__(self, inode: int, channel: socket.socket) -> None:
        self.inode: Final = inode
        self._channel = channel
        self._asking = trio.Lock()

    async def look(self) -> TouchState:
        """Return a state that the touch had during this call.  Raises OSError."""
        async with self._asking:
            self._channel.send(b"?")
            await trio.lowlevel.wait_readable(self._channel)
            if not (reply := self._channel.recv(notifier.LOOK.size)):
                raise OSError("the notifier process has exited or is out of threads")
            return TouchState(*notifier.LOOK.unpack(reply))

    async def end(self) -> None:
        """Wait until the notifier has let go of the file, and so no longer keeps the mount busy."""
        async with self._asking:
            self._channel.shutdown(socket.SHUT_WR)
            await trio.lowlevel.wait_readable(self._channel)


class Touches:
    """The touches of the mount that this process serves."""

    def __init__(self) -> None:
        self.named: Final[dict[bytes, Touch]] = {}
        """The touches in progress, by the name that the notifier looks up."""
        self._mountpoint = self._device = b""

    def mounted_at(self, mountpoint: Path) -> None:
        """Record the mount point, and the device number by which the notifier finds the mount if it is moved."""
        mount = mount_table.place_of(mountpoint).mounted_here
        self._mountpoint = os.fsencode(mountpoint)
        self._device = b"" if mount is None else mount.device.encode()

    @asynccontextmanager
    async def of(self, inode: int) -> AsyncIterator[Touch]:
        """Touch a file.  Stay in the block until :meth:`Touch.look` shows that the touch is done.  Raises OSError."""
        # Nobody can guess the name, so it leads to no other file even if the path no longer leads to this mount.
        name = b".qunfs-" + secrets.token_hex().encode()
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with ours:
            with theirs:
                current.notifier = to_kernel.start_touch(b"\0".join((name, self._mountpoint, self._device)), theirs)
            touch = self.named[name] = Touch(inode, ours)
            try:
                yield touch
                await touch.end()
            finally:
                del self.named[name]
                if not self.named:
                    current.notifier = 0
        # The cached name would keep a removed file's inode alive.
        to_kernel.send_soon(drop_name(pyfuse3.ROOT_INODE, name))


touches: Final = Touches()
"""The single instance, since a process serves at most one mount."""
