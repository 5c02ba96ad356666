"""One round of a register operation: send a request, wait, and resend it until a quorum has answered."""

from typing import Final

from qunfs.registers.limits import BOUND_SLICES, PROBE_S, PUNCTUAL_S, RESEND_FIRST_S, RESEND_MAX_S
from qunfs.registers.messages import OK, OUT_OF_ORDER, REFUSALS, STORE
from qunfs.registers.variants import Network, Variant


class Round:
    """One request to the servers, with the replies so far and the resend timer."""

    def __init__(self, variant: Variant, number: int, payload: bytes, now: float) -> None:
        self.number: Final = number
        self.payload: Final = payload
        self.kind: Final = payload[0]
        self.answers: Final[dict[int, bytes]] = {}
        """Map from server to the record (or only its timestamp part) in its reply.  Empty for an acknowledgement."""
        self.asked = 0
        """Bitmap of the servers that were sent the request.  The client sets it."""
        self._variant: Final = variant
        self._refusals: Final[dict[int, int]] = {}
        self._slice_s: Final = variant.bound_s / BOUND_SLICES
        self._slice_ends = now + self._slice_s
        self._slices_left = BOUND_SLICES
        """Number of intervals that remain of the variant's time bound.  At 0, fewer replies complete a read.

        Only the self-timed variants have a finite bound.
        """
        self._resend_at = now + PROBE_S
        self._resend_wait = 0.0
        """Current resend interval. Zero until the request has been sent to servers outside the preferred quorum."""

    def first_to_ask(self, preferred: list[int]) -> list[int]:
        """Return the servers that get the request first: a quorum of the preferred ones, or all.

        All get it in the synchronous (self-timed) protocols.  These count a silent server as faulty, so every server
        must get the full time bound to reply.
        """
        if self._variant.network is Network.SYNCHRONOUS:
            return preferred
        return preferred[: self.needed()]

    def needed(self) -> int:
        """Return the number of replies that complete the round."""
        if self.kind == STORE:
            return self._variant.write_quorum()
        has_time_run_out = self._slices_left == 0
        return self._variant.read_quorum(has_time_run_out)

    def note(self, server: int, status: int, record: bytes) -> None:
        """Record a server's reply.  Each server counts once, however often it replies."""
        if status in REFUSALS:
            self._refusals[server] = status
        elif self._refusals:
            self._refusals.pop(server, None)
        if self._is_answer(status):
            self.answers[server] = record

    def _is_answer(self, status: int) -> bool:
        """Return whether a reply counts toward the quorum.

        A server that would refuse a write still reports its timestamp, so that reply counts.
        """
        return status == OK if self.kind == STORE else status != OUT_OF_ORDER

    def is_complete(self) -> bool:
        """Return whether a quorum has replied."""
        return len(self.answers) >= self.needed()

    def is_refused(self) -> bool:
        """Return whether more than f servers have refused the request, so that at least one of them is correct."""
        return len(self._refusals) > self._variant.f

    def reasons(self) -> str:
        """Return an error text that lists the refusing servers and their reasons."""
        by_status: dict[int, list[int]] = {}
        for server, status in sorted(self._refusals.items()):
            by_status.setdefault(status, []).append(server)
        return "; ".join([f"at the servers {servers} {REFUSALS[status]}" for status, servers in by_status.items()])

    def silent(self) -> list[int]:
        """Return the servers that have not yet sent a reply that counts toward the quorum."""
        return [server for server in range(self._variant.n) if server not in self.answers]

    def tick(self, now: float) -> list[int]:
        """Advance the round's timers, and return the servers to which the request must be sent now."""
        if self._slices_left and now >= self._slice_ends:
            if self._was_listening(now):
                self._slices_left -= 1
            self._slice_ends = now + self._slice_s
        if now < self._resend_at:
            return []
        servers = [server for server in self.silent() if self._resend_wait or not self.asked >> server & 1]
        self._resend_wait = min(RESEND_MAX_S, max(RESEND_FIRST_S, 2 * self._resend_wait))
        self._resend_at = now + self._resend_wait
        return servers

    def _was_listening(self, now: float) -> bool:
        """Return whether the timer fired on time, which shows that the client was reading replies while it ran.

        Time in which the program was busy must not count against servers whose replies were waiting to be read.
        """
        return now - self._slice_ends <= max(PUNCTUAL_S, self._slice_s)

    def next_tick(self) -> float:
        """Return the time at which :meth:`tick` next has work to do."""
        return min(self._resend_at, self._slice_ends) if self._slices_left else self._resend_at
