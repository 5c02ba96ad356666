"""Connect to a host that may have several addresses, much as in Happy Eyeballs (RFC 8305).

The first address gets a head start, and then all are tried in parallel.  The winner is the first that shows the peer's
certificate, not the first that accepts a connection, because an address may lead to another machine.
"""

import errno
import os
from collections.abc import Callable, Sequence
from typing import Final

from qunfs.net.addresses import Address
from qunfs.net.handshake import Handshake

_PARALLEL_MAX: Final = 8
"""Maximum handshakes of one dial, so that a name's owner cannot use up our descriptors.  More addresses share them."""


class Dial:
    """The handshakes that compete to connect to one peer."""

    def __init__(self, first: Handshake, addresses: Sequence[Address], start: Callable[[Dial], Handshake]) -> None:
        """Take over a handshake that has not begun.  ``start`` creates further ones."""
        self._start = start
        self._deadline = first.deadline
        self._shares = [addresses[index::_PARALLEL_MAX] for index in range(min(len(addresses), _PARALLEL_MAX))]
        """The addresses, dealt out into one list for each parallel handshake."""
        self._attempts = {0: first}
        self._failures: list[tuple[bool, bool, str]] = []
        """For each failure: whether it had connected, whether it was refused, and its reason.

        The greatest tuple is the most informative.
        """

    def begin(self) -> None:
        """Try the first address."""
        self._attempts[0].connect(self._shares[0])

    def try_all(self) -> None:
        """Try each address that has no pending handshake, so that a silent one does not hide a restart at another."""
        self._try([index for index in range(len(self._shares)) if not self._is_pending(index)])

    def handshakes(self) -> list[Handshake]:
        """Return the latest handshake for each address."""
        return list(self._attempts.values())

    def failed(self, handshake: Handshake, reason: str, now: float) -> str | None:
        """Handle a failed handshake.  Return None if the dial goes on, and otherwise the most informative reason."""
        self._failures.append((handshake.has_connected, reason == os.strerror(errno.ECONNREFUSED), reason))
        untried = list(range(len(self._attempts), len(self._shares)))
        if now >= self._deadline or not (untried or any(map(self._is_pending, self._attempts))):
            return max(self._failures)[-1]
        self._try(untried)
        return None

    def _is_pending(self, index: int) -> bool:
        return index in self._attempts and not self._attempts[index].over

    def _try(self, indexes: list[int]) -> None:
        # Create all before connecting any, because ``connect`` may call ``failed`` at once.
        self._attempts |= {index: self._start(self) for index in indexes}
        for index in indexes:
            if self._is_pending(index):
                self._attempts[index].connect(self._shares[index])
