"""Decide when to send the write-back queue, and what to do with the outcome.

The queue holds updates that a mount has run on its own copies and *acknowledged*: the program already believes that
they succeeded.  They go to the replicas in *chains*, which are batches that run in order and stop at the first
failure.  Only one chain is in flight, since the network could otherwise reorder two.  ``Sender`` is in one of these
states:

    state       when                                            the next chain is due
    idle        nothing is queued, or its blocks are unstored   never
    batching    updates are queued                              after a short delay, or at once if somebody waits
    sending     a chain is in flight                            after that has ended
    blocked     ``obstacle`` is set                             every RETRY_S

An ordinary client passes an error to its caller, but here no caller is left.  Retrying for ever would not do either,
since one bad update would block all later ones.  So each outcome has its own treatment:

    outcome                                 treatment
    all updates ran                         They leave the queue.
    full disks, or a wrong clock            An operator can fix this, so the updates stay and the queue is blocked.
    servers lack the method, or lost data   The same, since the right release or disks may return.
    a copy of the journal has gone further  Another mount has sent the updates, so they are skipped.
    one update was refused                  Those before it leave the queue, and those after it stay.  It is rewritten
                                            if something of it can be saved (see ``conflicts``), and is otherwise lost.
    any other error                         All of the chain's updates are lost.

A loss is never silent: it is logged, and counted in ``refused``, from which the file layer fails a later fsync.  It
also spreads to the queued updates that would now do harm, such as the rename of an incomplete file over a good one.
Those are *barred*, and are dropped when they reach the front of the queue.

The sender also limits the queue.  A client that recalls the lease waits only briefly for it, so the queue may hold no
more than recent chains suggest can be sent in DRAIN_S.
"""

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
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import (
    JournalUnwritable,
    NoSpace,
    OutcomeUnknown,
    QunfsError,
    Superseded,
    UnknownMethod,
    Unrepairable,
    WrongClock,
    cause_of,
)
from qunfs.protocol.model.lease import CONFLICT, LEASE_S
from qunfs.protocol.model.operation import MEMBERS_MAX
from qunfs.protocol.replica.execution import digest_of

WRITE_BACK_DELAY_S: Final = 0.03
"""How long a queued update waits for others to be batched with."""
RETRY_S: Final = 1.0
"""Interval at which a blocked queue is tried again."""
_REFUSED: Final = "is now refused"
_UNKNOWN: Final = "may not have taken effect"
_CONFLICT: Final = "another client has changed what it would overwrite or remove"
DRAIN_S: Final = LEASE_S / 2
"""Time budget for sending the whole write-back queue.  Clients that recall a lease wait little beyond its expiry."""
_DECAY: Final = 0.75
"""Decay factor, per batch, of the estimated send time.  One fast batch must not let the queue grow after a slow one."""


class Sender:
    """The scheduler of the write-back queue, which has at most one batch of updates (a chain) in flight.

    ``log`` is called with a log line for each update that fails or is delayed.
    """

    def __init__(self, backlog: Backlog, session: bytes, n: int, log: Callable[[str], None]) -> None:
        self._backlog = backlog
        self.n = n
        """The number of servers, which a resize changes."""
        self._log = log
        backlog.session = session
        self._is_sending = False
        self._has_not_run = False
        """True if the next batch is one that the replicas have refused beyond doubt."""
        self._retry_at = 0.0
        self._sent_at = 0.0
        self._chain_s = 0.0
        """Estimated time that one batch takes, or 0 before the first."""
        self.obstacle: QunfsError | None = None
        """The error that blocks the queue until it is fixed: full disks, a wrong clock or an unwritable journal."""
        self.refused = 0
        """Number of acknowledged updates that did not take effect as acknowledged."""
        self.lost_objects: Final[dict[int, int]] = {}
        """Map from each object of a wholly or partly lost update to the value of ``refused`` after its last loss."""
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
        fills_chain = len(entries) >= MEMBERS_MAX
        if is_awaited or fills_chain:
            return entries[0].since
        return entries[0].since + WRITE_BACK_DELAY_S

    def next_chain(self, now: float) -> Call | None:
        """Return the batch of queued updates to send, or None if the journal cannot be written.

        Call :meth:`ended` or :meth:`again` when the batch has finished.
        """
        call = self._backlog.chain(self.n)
        if call is None:
            self._block(JournalUnwritable("the journal in the contents folder cannot be written: check its disk"), now)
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
        self._chain_s = max(now - self._sent_at, self._chain_s * _DECAY)
        agrees = self._handle_outcome(call, completion, now, wall_ns)
        refused_before = self.refused
        self._drop_barred()
        return agrees and self.refused == refused_before

    def _drop_barred(self) -> None:
        """Drop the updates at the front of the queue that depend on a lost one."""
        while self._backlog.is_barred():
            self._lose(self._backlog.entries[0], "it builds on an update that was lost", "is dropped")
            self._backlog.finish(1)

    def _handle_outcome(self, call: Call, completion: Completion, now: float, wall_ns: int) -> bool:
        """Treat a batch as the module's table says.  Return whether its updates gave the answers that were expected."""
        backlog = self._backlog
        error = completion.error
        cause = cause_of(error)
        if isinstance(cause, NoSpace):
            backlog.renumber()
        if isinstance(cause, WrongClock):
            # Otherwise the error is OutcomeUnknown: this attempt was refused, but an earlier one may have run.
            has_not_run = cause is error
            self._handle_wrong_clock(call, cause, has_not_run, wall_ns)
        if isinstance(cause, NoSpace | WrongClock | UnknownMethod | Unrepairable):
            self._block(cause, now)
            return False
        self.obstacle = None
        if isinstance(cause, Superseded):
            self._skip()
            return False
        if error is not None:
            fate = _UNKNOWN if isinstance(error, OutcomeUnknown) else _REFUSED
            for index in range(len(call.members)):
                self._lose(backlog.entries[index], str(cause), fate)
            backlog.finish(len(call.members))
            return False
        # The result has the number of updates that ran, a hash of their answers, and why the next one did not run.
        count, digest, refusal = msgpack.unpackb(completion.result)
        # The answer may be that of a longer or shorter chain from a copy of the journal.  So a chain that ends early
        # without a reason has its rest sent again.
        count = min(count, len(backlog.entries))
        agrees: bool = digest == digest_of([backlog.entries[index].answer for index in range(count)])
        if count < len(call.members) and (refusal or not count):
            self._stopped_at(count, refusal)
            return False
        backlog.finish(count)
        return agrees

    def _handle_wrong_clock(self, call: Call, refusal: WrongClock, has_not_run: bool, wall_ns: int) -> None:
        """Prepare the retry of a batch that the replicas have refused for its time."""
        if has_not_run and not refusal.is_right_now:
            # Send the updates as a new batch, which cannot be mistaken for one that has expired from the
            # duplicate-request cache.
            self._backlog.finish(0)
        elif refusal.is_right_now and call.since > wall_ns:
            # The clock has been corrected, but the batch still has a time from when it was ahead.
            self._backlog.backdate(wall_ns)
            self._has_not_run = has_not_run

    def _skip(self) -> None:
        """Handle a chain that came too late, because another mount with the same journal has gone beyond it."""
        backlog = self._backlog
        if backlog.inherited:
            self._log(f"the journal is outdated by another copy of it: its {backlog.inherited} update(s) are not sent")
            backlog.finish(backlog.inherited)
        else:
            # The other mount's journal lacks the updates queued here since it was copied, so skip only one at a time.
            # That leads to the other mount's last chain, whose answer says how many updates it contained.
            self._log(f"{describe(backlog.entries[0].member)} was sent by a mount with a copy of this contents folder")
            backlog.finish(1)

    def _stopped_at(self, index: int, refusal: bytes) -> None:
        """Handle a batch in which the update at ``index`` was refused: redo it in a modified form, or drop it."""
        entry = self._backlog.entries[index]
        member = entry.member
        writes = only_the_writes(member, refusal, entry.mtime)
        instead = under_another_name(member, refusal)
        if writes is not None:  # Another client has changed the file, but its writes may still apply.
            if sets_rights(member):
                self.refused += 1
                self.lost_objects[member.home] = self.refused
                self._log(f"{describe(member)}: another client has changed the file; mode and owner stay as they are")
            self._backlog.finish(index, writes)
        elif entry.appended and has_lost_its_base(member, refusal):
            # Another client has changed the contents.  The file layer redoes the append at the new end.
            self._backlog.finish(index)
            entry.is_held = entry.is_overtaken = True
            if self.on_overtaken is not None:
                self.on_overtaken()
        elif instead is None:
            self._lose(entry, _CONFLICT if refusal.startswith(CONFLICT) else status_of(refusal).name)
            self._backlog.finish(index + 1)
        else:  # The name is taken, so keep both files.
            self.refused += 1
            self._log(f"{describe(member)}: another client has taken the name; doing {describe(instead)} instead")
            self._backlog.finish(index, instead)

    def _lose(self, entry: QueuedUpdate, why: str, fate: str = _REFUSED) -> None:
        """Log that an acknowledged update is lost, and mark the queued updates that depend on it to be dropped.

        A file that has lost writes must not be renamed over a good one, and an id whose creation was refused may belong
        to another client.
        """
        member = entry.member
        written = written_by(entry.member)
        self.refused += 1
        self.lost_objects.update(dict.fromkeys(member.objects, self.refused))
        self._log(f"{describe(member)} was acknowledged and {fate} ({why}); run qunfs fsck to find leftovers")
        never_created = frozenset() if fate == _UNKNOWN else entry.fresh
        if written is not None or never_created:
            dependent: list[int] = []
            for index, queued in enumerate(self._backlog.entries):
                if written in named_by(queued.member) or never_created & set(queued.member.objects):
                    dependent.append(index)
            self._backlog.bar(dependent)
        if written is not None and self.on_lost_writes is not None:
            self.on_lost_writes(written)

    def _block(self, error: QunfsError, now: float) -> None:
        """Block the queue until the next retry.  Only the first failure in a row is logged."""
        if self.obstacle is None:
            self._log(f"{len(self._backlog.entries)} acknowledged update(s) cannot be sent yet: {error}")
        self.obstacle = error
        self._retry_at = now + RETRY_S
