"""The state machine of a client that lists all registers, or stores copies of records.  It does one thing at a time.

A copy keeps the timestamp and signature of its original writer.  ``CopyClient`` has the same interface for its
network driver as ``RegisterClient``.
"""

import math
from collections.abc import Sequence
from typing import Final

from qunfs.protocol.client.state_machine import Completion, Output
from qunfs.protocol.model.quorum import servers_of
from qunfs.registers.limits import RESEND_FIRST_S, RESEND_MAX_S, TIMEOUT_S
from qunfs.registers.listing import Listing
from qunfs.registers.messages import OK, PAGE, REPLY, pack_store, parse_page_untrusted, parse_reply_untrusted
from qunfs.registers.records import variant_of
from qunfs.registers.variants import Variant


class _Copy:
    """A record on its way to the servers of its variant.

    ``silent`` is the bitmap of the servers that have not replied, and ``refusing`` of those that have refused it.
    """

    def __init__(self, key: bytes, payload: bytes, variant: Variant) -> None:
        self.key: Final = key
        self.payload: Final = payload
        self.variant: Final = variant
        self.silent = (1 << variant.n) - 1
        self.refusing = 0

    def is_refused(self) -> bool:
        return self.refusing.bit_count() > self.variant.f

    def is_stored(self) -> bool:
        return (self.silent | self.refusing).bit_count() <= self.variant.f


class CopyClient:
    """A client for the registers of all variants on ``n`` servers.  ``usual`` is the cluster's default variant."""

    def __init__(self, n: int, usual: Variant) -> None:
        self.wall_ns = 0
        self.usual: Final = usual
        self.listing: Final = Listing(range(n), usual)
        self._copies: Final[dict[int, _Copy]] = {}
        self._outgoing: list[tuple[int, bytes]] = []
        self._completions: list[Completion] = []
        self._last_number = 0
        self._ticket = 0
        """The ticket of the running operation, or 0."""
        self._began = 0.0
        self._tick_at = math.inf
        self._resend_at = math.inf
        self._slow = 0
        """Bitmap of the servers that are down, or have not stored a copy in time.  They are not waited for."""

    def submit_take(self, now: float, was_useful: bool) -> int:
        """Start to wait for the listing's next entries, which are the result, and return the ticket.

        If ``was_useful`` is false, the caller had no use for the previous entries.  The time that it spent on them then
        counts as delay by the servers that the listing waits for.
        """
        ticket = self._begin(now)
        if was_useful:
            self.listing.resume(now)
        self._advance(now)
        return ticket

    def submit_store(self, rows: Sequence[tuple[bytes, bytes]], now: float) -> int:
        """Start to store one or more (key, record) pairs, and return the ticket.  The result is the refused keys."""
        ticket = self._begin(now)
        for key, record in rows:
            variant = variant_of(key)
            assert variant is not None
            self._last_number += 1
            self._copies[self._last_number] = _Copy(key, pack_store(self._last_number, key, record), variant)
        self._resend_at = now
        self._advance(now)
        return ticket

    def awaited(self) -> list[int]:
        """Return the servers whose replies are missing."""
        return servers_of(self._silent()) if self._copies else self.listing.awaited()

    def take_output(self) -> Output:
        """Return and clear the messages to send and the completed operations."""
        output = self._outgoing, self._completions
        self._outgoing = []
        self._completions = []
        return output

    def cancel(self, _ticket: int, _now: float) -> None:
        """Stop waiting for the operation."""
        self._end()

    def connected(self, server: int, now: float) -> None:
        """Handle a new connection to a server by resending requests."""
        self._slow &= ~(1 << server)
        self.listing.set_reachable(server, True)
        self._resend_at = self._tick_at = now

    def disconnected(self, server: int, now: float) -> None:
        """Handle a lost or failed connection to a server."""
        self._slow |= 1 << server
        self.listing.set_reachable(server, False)
        self._tick_at = now

    def receive(self, server: int, payload: bytes, now: float) -> None:
        """Handle a message from a server.  Raises MalformedMessage."""
        if payload and payload[0] == PAGE:
            self.listing.note(server, parse_page_untrusted(payload))
            self._advance(now)
        elif payload and payload[0] == REPLY:
            number, status, _ = parse_reply_untrusted(payload)
            copy = self._copies.get(number)
            if copy is not None and copy.silent >> server & 1:
                copy.silent &= ~(1 << server)
                if status != OK:
                    copy.refusing |= 1 << server
                if copy.silent & ~self._slow == 0:
                    self._advance(now)

    def tick(self, now: float) -> None:
        """Resend requests, and stop waiting for servers that are late."""
        self._advance(now)

    def next_tick(self) -> float | None:
        """Return the time at which :meth:`tick` next has work to do, or None."""
        return self._tick_at if self._ticket else None

    def overdue(self, since: float) -> list[float]:
        """Return the time at which the running operation began, if that was at or before ``since``."""
        return [self._began] if self._ticket and self._began <= since else []

    def _begin(self, now: float) -> int:
        self._last_number += 1
        self._ticket = self._last_number
        self._began = now
        return self._ticket

    def _end(self) -> None:
        self._ticket = 0
        self._copies.clear()

    def _advance(self, now: float) -> None:
        self._tick_at = now + RESEND_FIRST_S
        if self._copies:
            self._advance_copies(now)
        elif self._ticket:
            entries = self.listing.take(now)
            self._outgoing += self.listing.requests(now)
            if entries or self.listing.is_done():
                self._completions.append(Completion(self._ticket, entries, None))
                self._end()

    def _advance_copies(self, now: float) -> None:
        """Finish once n-f servers have each record and the rest have had their time, or else resend what is due."""
        copies = list(self._copies.values())
        awaits_others = self._silent() & ~self._slow != 0 and now < self._began + TIMEOUT_S
        is_decided = all(copy.is_stored() or copy.is_refused() for copy in copies)
        if now >= self._resend_at:
            self._resend_at = now + RESEND_MAX_S
            self._outgoing += [(server, copy.payload) for copy in copies for server in servers_of(copy.silent)]
        if is_decided and not awaits_others:
            self._slow |= self._silent()
            self._completions.append(Completion(self._ticket, [copy.key for copy in copies if copy.is_refused()], None))
            self._end()

    def _silent(self) -> int:
        silent = 0
        for copy in self._copies.values():
            silent |= copy.silent
        return silent
