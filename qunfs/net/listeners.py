"""Listen on those addresses of a host name that are this machine's, and follow them when they change.

A name may have several addresses, such as one for IPv4 and one for IPv6.  The server looks its own name up every few
seconds.  Others look it up whenever they connect, and try each address.
"""

import contextlib
import errno
import logging
import socket
import threading
from collections.abc import Callable
from typing import Final

from qunfs.net.addresses import Address, own_addresses
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError

_log = logging.getLogger(__name__)

_BACKLOG: Final = 512
_LOOK_UP_EVERY_S: Final = 5.0


class TcpListeners:
    """The listening sockets for one host and port."""

    def __init__(
        self, host: str, port: int, watch: Callable[[socket.socket], None], unwatch: Callable[[int], None]
    ) -> None:
        """Prepare to listen.  ``watch`` and ``unwatch`` add a socket to the event loop and remove it."""
        self.port = port
        self.sockets: dict[Address, socket.socket] = {}
        self._host = host
        self._watch = watch
        self._unwatch = unwatch
        self._wanted: list[Address] = []
        """The result of the last lookup, which its thread replaces."""
        self._lookup: threading.Thread | None = None
        self._next_lookup = 0.0

    def open(self, when_bound: Callable[[], None]) -> None:
        """Bind all addresses, call ``when_bound``, and then accept connections.  Raises LocalError."""
        try:
            self._wanted = own_addresses(self._host)
            if not self._wanted:
                raise OSError(errno.EADDRNOTAVAIL, "")
            self._add(self._wanted, when_bound)
        except OSError as error:
            raise LocalError(f"cannot listen on {format_address(self._host, self.port)}: {_advice(error)}") from error

    def follow(self, now: float) -> None:
        """Move to the addresses that the name had at the last lookup, and start the next lookup if it is due."""
        wanted = self._wanted
        for address in wanted:
            if address not in self.sockets:
                with contextlib.suppress(OSError):  # The next call tries again.
                    self._add([address], lambda: None)
                    _log.info("now listening on %s, port %d", address[1][0], self.port)
        # A wrong answer from the name server must not leave us without any address.
        if self.sockets.keys() & wanted:
            for address in self.sockets.keys() - wanted:
                self._unwatch(self.sockets[address].fileno())
                self.sockets.pop(address).close()
        is_numeric = any(address[0] == self._host for _, address in self.sockets)
        if not is_numeric and now >= self._next_lookup and not (self._lookup and self._lookup.is_alive()):
            self._next_lookup = now + _LOOK_UP_EVERY_S
            self._lookup = threading.Thread(target=self._look_up, daemon=True)
            with contextlib.suppress(RuntimeError):  # A shortage of threads must not end the server.
                self._lookup.start()

    def close(self) -> None:
        """Close all sockets."""
        for sock in self.sockets.values():
            sock.close()

    def _look_up(self) -> None:
        with contextlib.suppress(OSError):
            self._wanted = own_addresses(self._host)

    def _add(self, addresses: list[Address], when_bound: Callable[[], None]) -> None:
        """Listen on all of these addresses, or on none.  Raises OSError."""
        with contextlib.ExitStack() as stack:
            new = {address: stack.enter_context(socket.socket(address[0])) for address in addresses}
            for (_, (host, _, *scope)), sock in new.items():
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                sock.setblocking(False)
                sock.bind((host, self.port, *scope))
                self.port = sock.getsockname()[1]
            when_bound()
            for sock in new.values():
                sock.listen(_BACKLOG)
            stack.pop_all()
        self.sockets |= new
        for sock in new.values():
            self._watch(sock)


def _advice(error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return "the address is in use; stop what listens there (ss -ltnp shows it) or change the server's port"
    if error.errno == errno.EADDRNOTAVAIL:
        return "not an address of this host; run this server on its own host, correct cluster.toml, or give --listen"
    return f"{error.strerror}; correct the server's address in cluster.toml"
