"""Poll this client's recall mailbox (*bell*): the replicated object where others ask for lock ranges that it holds.

Such a request is a *recall*.  One notification in the mailbox is called a *ring*.
"""

from collections.abc import Callable, Sequence
from typing import Final

from qunfs.client.locks.claims import ClaimClient
from qunfs.client.locks.interfaces import LONG_AGO, AsyncRuntime, ClockReading
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials

RELY_S: Final = 15.0
"""How long locks are trusted, counted from sending an operation that showed no other client asking for them."""
LISTEN_S: Final = 0.2
EAGER_S: Final = 0.02
EAGER_FOR_S: Final = 1.0
"""How long the mailbox is polled at the shorter interval after a notification, since more are likely to follow."""
_WAITING_S: Final = 10.0
"""Interval between the polls of a locker that only waits.  They keep its count of revocations fresh."""
_NOTHING_HEARD: Final = -1


class RecallMailbox:
    """The poller of the replicated object in which other clients ask for (recall) this client's lock claims.

    It calls ``rung`` with the files whose claims were recalled, and with whether that list is complete.  Only then does
    it advance :attr:`heard`.  It polls rarely while ``is_urgent`` returns False.
    """

    def __init__(
        self,
        claims: ClaimClient,
        runtime: AsyncRuntime,
        rung: Callable[[Sequence[int], bool], None],
        is_urgent: Callable[[], bool] = lambda: True,
    ) -> None:
        self._claims = claims
        self._runtime = runtime
        self._rung = rung
        self._is_urgent = is_urgent
        self.heard = LONG_AGO
        """Time before which all notifications have been passed to ``rung``."""
        self.revoked = 0
        """Lower bound on the number of this client's claims that have been revoked."""
        self._total = _NOTHING_HEARD
        self._eager_until = 0.0
        self._is_listening = False
        self._who = Credentials(0, 0)

    def listen(self, who: Credentials, is_needed: Callable[[], bool]) -> None:
        """Start polling for recalls, before a lock is taken.  It continues while ``is_needed`` returns True."""
        if not self._is_listening:
            self._is_listening = True
            self._who = who
            self._runtime.spawn(lambda: self._listen(is_needed))

    def vouch(self, who: Credentials) -> None:
        """Use these credentials for further polls.  The replicas have just accepted them from this client."""
        self._who = who

    async def _listen(self, is_needed: Callable[[], bool]) -> None:
        while is_needed():
            try:
                if self._is_urgent() or not self.heard.is_within(_WAITING_S, self._runtime.now()):
                    await self.hear()
            except QunfsError as error:
                self._runtime.warn(f"cannot check whether other clients need locks held here: {error}")
                await self._runtime.signal().wait(EAGER_FOR_S)
            is_eager = self._runtime.now().monotonic < self._eager_until
            await self._runtime.signal().wait(EAGER_S if is_eager else LISTEN_S)
        self._is_listening = False

    async def catch_up(self) -> None:
        """Poll for recalled and revoked lock claims, unless that was done recently.

        With an outdated revocation count, replicas could refuse queued updates unnecessarily.
        """
        if not self.heard.is_within(RELY_S, self._runtime.now()):
            await self.hear()

    async def hear(self) -> None:
        """Poll once for the files whose locks other clients have asked for, and pass them to ``rung``."""
        sent = self._runtime.now()
        rings = await self._claims.hear(self._total, self._who)
        self._rung(rings.files, rings.is_all)
        if rings.files and self._total != _NOTHING_HEARD:
            self._eager_until = sent.monotonic + EAGER_FOR_S
        self._total = rings.total
        self.revoked = rings.revoked
        self._renew(sent)

    def _renew(self, sent: ClockReading) -> None:
        """Advance :attr:`heard` to the time at which the poll was sent.  A recall may have arrived since then."""
        self.heard = max(self.heard, sent)
