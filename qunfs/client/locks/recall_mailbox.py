"""Poll this client's recall mailbox: the replicated object where others ask for lock ranges that it holds.

Such a request is a *recall*.  The mailbox gets a notice with the file's id for each, so one query covers all
of a client's claims.

A mailbox keeps only the latest notices.  A locker that has missed more checks all its claims, so no recall is lost.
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
"""The usual interval between polls."""
EAGER_S: Final = 0.02
"""The shorter interval between polls after a notification."""
EAGER_FOR_S: Final = 1.0
"""How long the mailbox is polled at the shorter interval after a notification, since more are likely to follow."""
_WAITING_S: Final = 10.0
"""Interval between the polls of a locker that only waits.  They keep its count of revocations fresh."""
_NEVER_POLLED: Final = -1


class RecallMailbox:
    """The poller of the replicated object in which other clients ask for (recall) this client's lock claims.

    It calls ``on_notices`` with the files whose claims were recalled, and with whether that list is complete.  Only
    then does it advance :attr:`polled_at`.  It polls rarely while ``is_urgent`` returns False.
    """

    def __init__(
        self,
        claims: ClaimClient,
        runtime: AsyncRuntime,
        on_notices: Callable[[Sequence[int], bool], None],
        is_urgent: Callable[[], bool] = lambda: True,
    ) -> None:
        self._claims = claims
        self._runtime = runtime
        self._on_notices = on_notices
        self._is_urgent = is_urgent
        self.polled_at = LONG_AGO
        """Time before which all notifications have been passed to ``on_notices``."""
        self.revoked = 0
        """Lower bound on the number of this client's claims that have been revoked."""
        self._total = _NEVER_POLLED
        self._eager_until = 0.0
        self._is_listening = False
        self._who = Credentials(0, 0)

    def listen(self, who: Credentials, is_needed: Callable[[], bool]) -> None:
        """Start polling for recalls, before a lock is taken.  It continues while ``is_needed`` returns True."""
        if not self._is_listening:
            self._is_listening = True
            self._who = who
            self._runtime.spawn(lambda: self._listen(is_needed))

    def use_credentials(self, who: Credentials) -> None:
        """Use these credentials for further polls.  The replicas have just accepted them from this client."""
        self._who = who

    async def _listen(self, is_needed: Callable[[], bool]) -> None:
        while is_needed():
            try:
                if self._is_urgent() or not self.polled_at.is_within(_WAITING_S, self._runtime.now()):
                    await self.poll()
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
        if not self.polled_at.is_within(RELY_S, self._runtime.now()):
            await self.poll()

    async def poll(self) -> None:
        """Poll once for the files whose locks other clients have asked for, and pass them to ``on_notices``."""
        sent = self._runtime.now()
        reply = await self._claims.read_mailbox(self._total, self._who)
        self._on_notices(reply.files, reply.is_all)
        if reply.files and self._total != _NEVER_POLLED:
            self._eager_until = sent.monotonic + EAGER_FOR_S
        self._total = reply.total
        self.revoked = reply.revoked
        self._renew(sent)

    def _renew(self, sent: ClockReading) -> None:
        """Advance :attr:`polled_at` to the time at which the poll was sent.  A recall may have arrived since then."""
        self.polled_at = max(self.polled_at, sent)
