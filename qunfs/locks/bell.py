"""A locker listens to its client's bell, to learn that others ask for its claims."""

from collections.abc import Callable, Sequence
from typing import Final

from qunfs.locks.claims import Claims
from qunfs.locks.surroundings import LONG_AGO, Moment, Runtime
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials

RELY_S: Final = 15.0
"""A claim is relied on for so long after sending an operation that has shown no unanswered question."""
LISTEN_S: Final = 0.2
EAGER_S: Final = 0.02
EAGER_FOR_S: Final = 1.0
"""For so long after a ring the bell is queried more often, because more rings are likely to follow."""
_NOTHING_HEARD: Final = -1


class Bell:
    """One locker listens through this.

    It calls ``rung`` with the files that were asked for, and with whether those are all, before :attr:`heard` moves on.
    """

    def __init__(self, claims: Claims, runtime: Runtime, rung: Callable[[Sequence[int], bool], None]) -> None:
        self._claims, self._runtime, self._rung = claims, runtime, rung
        self.heard = LONG_AGO
        """All rings from before this moment have been passed to ``rung``."""
        self.revoked = 0
        """At least so many claims of this client have been revoked."""
        self._total = _NOTHING_HEARD
        self._eager_until = 0.0
        self._is_listening = False
        self._who = Credentials(0, 0)

    def listen(self, who: Credentials, is_needed: Callable[[], bool]) -> None:
        """Start listening, before a claim is made.  ``is_needed`` is true as long as there may be a claim."""
        if not self._is_listening:
            self._is_listening, self._who = True, who
            self._runtime.spawn(lambda: self._listen(is_needed))

    def vouch(self, who: Credentials) -> None:
        """Query the bell in the name of this user, for whom the replicas have let this client act."""
        self._who = who

    async def _listen(self, is_needed: Callable[[], bool]) -> None:
        while is_needed():
            try:
                await self.hear()
            except QunfsError as error:
                self._runtime.tell(f"cannot learn whether others ask for locks: {error}")
                await self._runtime.signal().wait(EAGER_FOR_S)
            is_eager = self._runtime.now().monotonic < self._eager_until
            await self._runtime.signal().wait(EAGER_S if is_eager else LISTEN_S)
        self._is_listening = False

    async def catch_up(self) -> None:
        """Query the bell unless that was done lately.

        With an old count of revocations, replicas could refuse queued updates needlessly.
        """
        if not self.heard.is_within(RELY_S, self._runtime.now()):
            await self.hear()

    async def hear(self) -> None:
        """Query the bell once."""
        sent = self._runtime.now()
        rings = await self._claims.hear(self._total, self._who)
        self._rung(rings.files, rings.is_all)
        if rings.files and self._total != _NOTHING_HEARD:
            self._eager_until = sent.monotonic + EAGER_FOR_S
        self._total, self.revoked = rings.total, rings.revoked
        self._renew(sent)

    def _renew(self, sent: Moment) -> None:
        """Count from when the query was sent, because a ring may have come while the answer was on its way."""
        self.heard = max(self.heard, sent)
