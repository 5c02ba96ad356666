"""Decide when to send the write-back queue, and handle the outcome of each batch of updates (a *chain*)."""

from collections.abc import Callable
from dataclasses import replace
from typing import Final

import msgpack

from qunfs.client.delegation.commit_timestamps import has_lost_its_base
from qunfs.client.delegation.conflicts import (
    describe,
    named_by,
    only_the_writes,
    sets_rights,
    status_of,
    under_another_name,
    written_by,
)
from qunfs.client.delegation.write_back_queue import Backlog, QueuedUpdate
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.errors import (
    JournalUnwritable,
    NoRoom,
    OutcomeUnknown,
    QunfsError,
    Superseded,
    WrongClock,
    cause_of,
)
from qunfs.protocol.model.lease import CONFLICT, LEASE_S
from qunfs.protocol.model.operation import MEMBERS_MAX, Call
from qunfs.protocol.replica.execution import digest_of

WRITE_BACK_DELAY_S: Final = 0.03
"""How long a queued update waits for others to be batched with."""
RETRY_S: Final = 1.0
_REFUSED: Final = "is now refused"
_UNKNOWN: Final = "may not have taken effect"
_CONFLICT: Final = "another client has changed what it would overwrite or remove"
DRAIN_S: Final = LEASE_S / 2
"""Time budget for sending the whole write-back queue.  Clients that recall a lease wait little beyond its expiry."""
_FADING: Final = 0.75
"""Decay factor, per batch, of the estimated send time.  One fast batch must not let the queue grow after a slow one."""


class Sender:
    """The scheduler of the write-back queue, which has at most one batch of updates (a chain) in flight.

    ``tell`` is called with a log line for each update that fails or is delayed.
    """

    def __init__(self, backlog: Backlog, session: bytes, n: int, print_wrapped: Callable[[str], None]) -> None:
        self._backlog = backlog
        self.n = n
        self._log = print_wrapped
        backlog.session = session
        self._is_sending = False
        self._has_not_run = False
        """True if the next batch is one that the replicas have refused beyond doubt."""
        self._retry_at = self._sent_at = self._chain_s = 0.0
        self.obstacle: QunfsError | None = None
        """The error that blocks the queue until it is fixed: full disks, a wrong clock or an unwritable journal."""
        self.refused = 0
        """Number of acknowledged updates that did not take effect as acknowledged."""
        self.spared: Final[set[int]] = set()
        """Objects of the acknowledged updates that were lost, wholly or in part."""
        self.on_lost_writes: Callable[[int], None] | None = None
        """Called with the id of each file whose writes were acknowledged and then lost."""
        self.on_overtaken: Callable[[], None] | None = None
        """Called when the first queued update, an append, must be redone because another client changed the file."""
        self._drop_barred()

    def has_time(self, guess_s: float) -> bool:
        """Return whether the write-back queue can still be sent within DRAIN_S, and so may grow.

        The estimate uses the duration of recent batches, or ``guess_s`` before the first.
        """
        return self._backlog.load * (self._chain_s or guess_s) < DRAIN_S

    def due(self, is_awaited: bool) -> float | None:
        """Return when to send the next batch of updates, or None.  With ``is_awaited`` there is no batching delay."""
        entries = self._backlog.entries
        if self._is_sending or not entries or self._backlog.is_held():
            return None
        if self.obstacle is not None:
            return self._retry_at
        return entries[0].since + (0.0 if is_awaited or len(entries) >= MEMBERS_MAX else WRITE_BACK_DELAY_S)

    def next_chain(self, now: float) -> Call | None:
        """Return the batch of queued updates to send, or None if the journal cannot be written.

        Call :meth:`ended` or :meth:`again` when the batch has finished.
        """
        call = self._backlog.chain(self.n)
        if call is None:
            self._put_off(
                JournalUnwritable("the journal in the contents folder cannot be written: check its disk"), now
            )
        elif self._has_not_run:
            call = replace(call, is_first_try=True)
        self._is_sending = call is not None
        self._sent_at = now
        self._has_not_run = False
        return call

    def again(self) -> None:
        """Schedule the same batch to be resent, since it may have taken effect.  Call this instead of :meth:`ended`."""
        self._is_sending = False

    def ended(self, call: Call, completion: Completion, now: float, wall_ns: int) -> bool:
        """Handle a batch's outcome, and return whether the replicas gave the same answers as the local copies did."""
        self._is_sending = False
        self._chain_s = max(now - self._sent_at, self._chain_s * _FADING)
        agrees = self._take_in(call, completion, now, wall_ns)
        refused = self.refused
        self._drop_barred()
        return agrees and self.refused == refused

    def _drop_barred(self) -> None:
        while self._backlog.is_barred():
            self._lose(self._backlog.entries[0], "it builds on an update that was lost", "is dropped")
            self._backlog.finish(1)

    def _take_in(self, call: Call, completion: Completion, now: float, wall_ns: int) -> bool:
        backlog = self._backlog
        error = completion.error
        cause = cause_of(error)
        if isinstance(cause, NoRoom | WrongClock):
            if isinstance(cause, NoRoom):
                backlog.renumber()
            elif cause is error and not cause.is_right_now:
                # The batch has not run, so send its updates as a new one, which cannot be mistaken for one that has
                # expired from the duplicate-request cache.
                backlog.finish(0)
            elif cause.is_right_now and call.since > wall_ns:
                backlog.backdate(wall_ns)
                self._has_not_run = cause is error
            self._put_off(cause, now)
            return False
        self.obstacle = None
        if isinstance(cause, Superseded):
            self._skip()
            return False
        if error is not None:
            fate = _UNKNOWN if isinstance(error, OutcomeUnknown) else _REFUSED
            for place in range(len(call.members)):
                self._lose(backlog.entries[place], str(cause), fate)
            backlog.finish(len(call.members))
            return False
        count, digest, refusal = msgpack.unpackb(completion.result)
        # The answer may be that of a longer or shorter chain from a copy of the journal.  So a chain that ends early
        # without a reason has its rest sent again.
        count = min(count, len(backlog.entries))
        agrees: bool = digest == digest_of([backlog.entries[place].answer for place in range(count)])
        if count < len(call.members) and (refusal or not count):
            self._stopped_at(count, refusal)
            return False
        backlog.finish(count)
        return agrees

    def _skip(self) -> None:
        """Handle a chain that came too late, because another mount with the same journal has gone beyond it."""
        backlog = self._backlog
        if backlog.inherited:
            self._log(f"the journal is outdated by another copy of it: its {backlog.inherited} update(s) are not sent")
            backlog.finish(backlog.inherited)
        else:
            # The copy lacks what was queued since.  Single steps lead to its last chain, whose answer has its length.
            self._log(f"{describe(backlog.entries[0].member)} was sent by a mount with a copy of this contents folder")
            backlog.finish(1)

    def _stopped_at(self, place: int, refusal: bytes) -> None:
        """Handle a batch in which the update at ``place`` was refused: redo it in a modified form, or drop it."""
        entry = self._backlog.entries[place]
        member = entry.member
        writes = only_the_writes(member, refusal, entry.mtime)
        instead = under_another_name(member, refusal)
        if writes is not None:
            if sets_rights(member):
                self.refused += 1
                self.spared.add(member.home)
                self._log(f"{describe(member)}: another client has changed the file; mode and owner stay as they are")
            self._backlog.finish(place, writes)
        elif entry.appended and has_lost_its_base(member, refusal):
            self._backlog.finish(place)
            entry.is_held = entry.is_overtaken = True
            if self.on_overtaken is not None:
                self.on_overtaken()
        elif instead is None:
            self._lose(entry, _CONFLICT if refusal.startswith(CONFLICT) else status_of(refusal).name)
            self._backlog.finish(place + 1)
        else:
            self.refused += 1
            self._log(f"{describe(member)}: another client has taken the name; doing {describe(instead)} instead")
            self._backlog.finish(place, instead)

    def _lose(self, entry: QueuedUpdate, why: str, fate: str = _REFUSED) -> None:
        """Log that an acknowledged update is lost, and mark the queued updates that depend on it to be dropped.

        A file that has lost writes must not be renamed over a good one, and an id whose creation was refused may belong
        to another client.
        """
        member = entry.member
        written = written_by(entry.member)
        self.refused += 1
        self.spared.update(member.objects)
        self._log(f"{describe(member)} was acknowledged and {fate} ({why}); run qunfs fsck to find leftovers")
        unmade = frozenset() if fate == _UNKNOWN else entry.fresh
        if written is not None or unmade:
            queued = enumerate([one.member for one in self._backlog.entries])
            self._backlog.bar([at for at, one in queued if written in named_by(one) or unmade & set(one.objects)])
        if written is not None and self.on_lost_writes is not None:
            self.on_lost_writes(written)

    def _put_off(self, error: QunfsError, now: float) -> None:
        if self.obstacle is None:
            self._log(f"{len(self._backlog.entries)} acknowledged update(s) cannot be sent yet: {error}")
        self.obstacle = error
        self._retry_at = now + RETRY_S
