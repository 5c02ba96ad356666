"""Delay service on IP addresses that this machine has just acquired, perhaps by failover from another server.

The other server received its last calls before the address moved.  So once the address has been here for RECENT_S
seconds, all those calls are too old to run (see ``arrival_times``), and cannot undo a change that is made here.
"""

import errno
import logging
import math
import socket
from typing import Final

import trio

from qunfs.nfsd.arrival_times import RECENT_S
from qunfs.nfsd.rpc import Address

log = logging.getLogger("qunfs.nfs")

_GROUPS: Final = 0x10 | 0x100
"""RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR."""
_NOTICE_BYTES: Final = 8192


class AddressWatcher:
    """A netlink watcher for newly added IP addresses.  At startup, all but loopback addresses count as new."""

    def __init__(self) -> None:
        self._kernel: socket.socket | None = None
        self._all_new_until = trio.current_time() + RECENT_S
        self._notices: list[tuple[float, bytes]] = []
        """Recent netlink messages, each with its expiry time.

        They are searched for an address's bytes instead of being parsed.  A false match only causes a delay.
        """

    async def watch(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Collect the kernel's address notifications until cancelled."""
        try:
            self._kernel = kernel = _subscribe()
        except OSError as error:
            log.warning(
                "cannot watch for new IP addresses (%s): allow this process AF_NETLINK, or wait %g s "
                "before you move another server's address to this machine",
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
        """Return the time from which clients may be served at a local address."""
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
            except OSError as error:  # Notifications were lost, so treat every address as new.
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
