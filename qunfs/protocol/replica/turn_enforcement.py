"""Makes clients keep to their :mod:`turns`, by the :mod:`common_clock` (docs/internals/protocol.md, "Turns")."""

from collections.abc import Sequence

from qunfs.protocol.model.messages import AskTurns, ClockQuestion, Status, UpdateReply
from qunfs.protocol.replica.admission import IMPATIENT_COST, Patience
from qunfs.protocol.replica.common_clock import CommonClock
from qunfs.protocol.replica.turns import Turns


class TurnEnforcer:
    """What a replica does with requests for contended objects."""

    def __init__(self, turns: Turns, clock: CommonClock, patience: Patience) -> None:
        self._turns, self._clock, self._patience = turns, clock, patience

    def ask(self, client: int, message: AskTurns, now: float, wall_ns: int) -> None:
        """A client asks that objects go by turns, or claims its turn before it reads them."""
        time = self._clock.read(now, wall_ns)
        if message.begin:
            self._turns.begin(client, message.objects, time)
        self._turns.wait(client, message.objects, time)

    def put_off(self, client: int, objects: Sequence[int], now: float, wall_ns: int) -> UpdateReply | None:
        """The reply that tells a client how many microseconds to wait; None if it is its turn."""
        time = self._clock.read(now, wall_ns)
        wait = self._turns.wait(client, objects, time)
        if not wait:
            return None
        self._turns.told(client, objects, time)
        return UpdateReply(Status.BUSY, answer=b"%d" % (wait * 1e6))

    def ignores(self, client: int, objects: Sequence[int], now: float, wall_ns: int) -> bool:
        """Whether a client has asked out of turn so often that this request gets no reply."""
        time = self._clock.read(now, wall_ns)
        if not self._turns.is_deaf(client, objects, time) or self._turns.wait(client, objects, time) <= 0:
            return False
        self._patience.try_with(client, IMPATIENT_COST, now)
        return True

    def tick(self, now: float, wall_ns: int) -> list[tuple[int, bytes]]:
        """End the contests that are over and keep the clock in step; what to send to which server."""
        self._turns.end(self._clock.read(now, wall_ns))
        question = ClockQuestion().pack(self._clock.number(now))
        return [(server, question) for server in self._clock.round(now, wall_ns)]
