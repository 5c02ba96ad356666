"""Enforce time slices (:mod:`time_slicing`) on contended objects by the :mod:`common_clock` (protocol.md, "Turns")."""

from collections.abc import Sequence

from qunfs.protocol.model.messages import AskTurns, ClockQuestion, Status, UpdateReply
from qunfs.protocol.replica.admission import OVER_LIMIT_COST, WastedWorkLimit
from qunfs.protocol.replica.common_clock import CommonClock
from qunfs.protocol.replica.time_slicing import Turns


class TurnEnforcer:
    """The gate that defers or ignores requests for a contended object outside the client's time slice."""

    def __init__(self, turns: Turns, clock: CommonClock, wasted_work: WastedWorkLimit) -> None:
        self._turns = turns
        self._clock = clock
        self._wasted_work = wasted_work

    def ask(self, client: int, message: AskTurns, now: float, wall_ns: int) -> None:
        """Handle a client's request to start time slicing on objects, or to claim its slice before it reads them."""
        time = self._clock.read(now, wall_ns)
        if message.begin:
            self._turns.begin(client, message.objects, time)
        self._turns.wait(client, message.objects, time)

    def put_off(self, client: int, objects: Sequence[int], now: float, wall_ns: int) -> UpdateReply | None:
        """Return a BUSY reply with the number of microseconds to wait, or None if the client may proceed now."""
        time = self._clock.read(now, wall_ns)
        wait = self._turns.wait(client, objects, time)
        if not wait:
            return None
        self._turns.told(client, objects, time)
        return UpdateReply(Status.BUSY, answer=b"%d" % (wait * 1e6))

    def ignores(self, client: int, objects: Sequence[int], now: float, wall_ns: int) -> bool:
        """Return whether to drop a request without a reply, because the client keeps sending outside its time slice."""
        time = self._clock.read(now, wall_ns)
        if not self._turns.is_deaf(client, objects, time) or self._turns.wait(client, objects, time) <= 0:
            return False
        self._wasted_work.try_with(client, OVER_LIMIT_COST, now)
        return True

    def tick(self, now: float, wall_ns: int) -> list[tuple[int, bytes]]:
        """End expired time slicing and synchronize the clock.  Return the (server, payload) pairs to send."""
        self._turns.end(self._clock.read(now, wall_ns))
        question = ClockQuestion().pack(self._clock.number(now))
        return [(server, question) for server in self._clock.round(now, wall_ns)]
