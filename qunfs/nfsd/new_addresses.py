"""Addresses that this machine has just got, perhaps from another NFS server (docs/internals/nfs-server.md).

That server's last calls arrived before the address did.  So once it is RECENT_S old here, none of them is recent.
"""

import errno
import logging
import math
import socket
from typing import Final

import trio

from qunfs.nfsd.arrival import RECENT_S
from qunfs.nfsd.rpc import Address

log = logging.getLogger("qunfs.nfs")

_GROUPS: Final = 0x10 | 0x100
"""RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR."""
_NOTICE_BYTES: Final = 8192


class NewAddresses:
    """All are new at first, but for those of loopback."""

    def __init__(self) -> None:
        self._kernel: socket.socket | None = None
        self._all_new_until = trio.current_time() + RECENT_S
        self._notices: list[tuple[float, bytes]] = []
        """Until when each counts.  One that has an address's bytes by chance costs only a wait."""

    async def watch(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Until cancelled."""
        try:
            self._kernel = kernel = _subscribe()
        except OSError as error:
            log.warning(
                "the kernel does not tell of new addresses (%s): allow this process AF_NETLINK, or wait %g s "
                "before you give it another server's",
                error.strerror,
                RECENT_S,
            )
            task_status.started()
            return
        with kernel:
            try:
                task_status.started()
                while True:
                    await trio.lowlevel.wait_readable(kernel)
                    self._take_notices()
            finally:
                self._kernel = None

    def old_at(self, address: Address) -> float:
        """From when on clients may be served at an address of this machine."""
        if address.is_loopback:
            return -math.inf
        self._take_notices()
        return max([self._all_new_until, *(until for until, notice in self._notices if address.packed in notice)])

    def _take_notices(self) -> None:
        now = trio.current_time()
        self._notices = [notice for notice in self._notices if notice[0] > now]
        while self._kernel is not None:
            try:
                self._notices.append((now + RECENT_S, self._kernel.recv(_NOTICE_BYTES, socket.MSG_DONTWAIT)))
            except BlockingIOError:
                return
            except OSError as error:  # some are lost
                self._all_new_until = now + RECENT_S
                if error.errno != errno.ENOBUFS:
                    return


def _subscribe() -> socket.socket:
    kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, socket.NETLINK_ROUTE)
    try:
        kernel.bind((0, _GROUPS))
    except OSError:
        kernel.close()
        raise
    return kernel
