"""PBFT agreement on the order of batches: the three phases, checkpoints, water marks and retransmission.

:mod:`ordering` forms the batches and executes them.  Section numbers refer to Castro and Liskov, OSDI 1999.

Each sequence number has a slot in the log, which goes through these states:

    proposed    the primary's PRE-PREPARE has arrived, but requests that it names only by digest may be missing
    accepted    all its requests are here, and a backup sends its PREPARE
    prepared    2f backups have sent a PREPARE, and this replica sends its COMMIT
    committed   2f+1 replicas have sent a COMMIT

A vote is only a MAC over the view, the sequence number and the batch's digest, so it cannot be checked without the
batch.  Votes that overtake their batch wait in the slot until it is accepted.

A batch is executed as soon as it is prepared and all earlier ones are committed.  So ``executed`` is at most one ahead
of ``committed``.  Clients do not wait for COMMITs, so these are held back briefly to travel with the next PREPARE or
PRE-PREPARE, unless a read or a later batch waits for them.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from hmac import compare_digest
from typing import Final

from qunfs.bench.baselines.pbft.core.macs import ReplicaMacs
from qunfs.bench.baselines.pbft.core.messages import (
    Checkpoint,
    Entry,
    PrePrepare,
    Status,
    batch_digest,
    pack_batch,
    pack_checkpoint,
    pack_pre_prepare,
    pack_status,
    pack_votes,
    parse_batch_untrusted,
    parse_votes_untrusted,
)
from qunfs.bench.baselines.pbft.core.slots import Log, Slot
from qunfs.bench.baselines.pbft.core.tuning import PRIMARY, VIEW, Tuning, replicas_for
from qunfs.protocol.model.errors import MalformedMessage, QunfsError

STATUS_AFTER_S: Final = 0.25
"""Seconds without progress after which a waiting replica broadcasts a STATUS and retransmits its messages."""
_RESENT_MAX: Final = 32
"""Maximum number of batches to retransmit at a time."""


class StateDiffers(QunfsError):
    """Raised when 2f+1 replicas agree on a state that differs from this replica's.

    Either execution is not deterministic, or the disk has failed.
    """


class Agreement:
    """One replica's side of the PBFT agreement protocol.

    It calls ``execute`` once per batch in sequence order, ``digest`` at each checkpoint, and ``forget`` when a batch is
    dropped from the log.  ``bundles`` maps digests to the request bundles received directly from clients.
    """

    def __init__(
        self,
        replica: int,
        faults: int,
        macs: ReplicaMacs,
        tuning: Tuning,
        start: int,
        execute: Callable[[Slot], None],
        digest: Callable[[], bytes],
        forget: Callable[[Slot], None],
        bundles: dict[bytes, bytes],
    ) -> None:
        self.log = Log(start, tuning.log_batches_max)
        self.executed = start
        """Sequence number of the last executed batch.  That batch may have been executed only tentatively."""
        self.committed = start
        """Highest sequence number up to which all batches are committed."""
        self.outgoing: list[tuple[int, bytes]] = []
        """Messages to send to other replicas, as (replica index, payload) pairs."""
        self.hurry = False
        """True if queued COMMITs must be sent at once, not piggybacked, because a read or later batch needs them."""
        self.counters: Counter[str] = Counter()
        self.peers: Final = tuple(other for other in range(replicas_for(faults)) if other != replica)
        self._me = replica
        self._bit = 1 << replica
        self._faults = faults
        self._quorum = 2 * faults + 1
        self._prepares_needed = 2 * faults
        self._macs = macs
        self._tuning = tuning
        self._execute = execute
        self._digest = digest
        self._forget = forget
        self._bundles = bundles
        self._waiting_for: dict[bytes, list[Slot]] = {}
        """Map from the digest of each client request (bundle) that has not arrived to the log slots that need it."""
        self._newest = start
        """Highest sequence number seen in any PRE-PREPARE, PREPARE or COMMIT."""
        self._accepted = start
        """Highest sequence number of a batch that this replica has accepted."""
        self._checkpoints: dict[int, dict[int, bytes]] = {}
        """State digests of the checkpoints that are not yet stable, by sequence number and replica."""
        self._claimed: dict[int, int] = {}
        """The latest checkpoint above the high water mark that each replica has announced."""
        self._stable: Checkpoint | None = None
        self._prepares_out: list[tuple[int, tuple[bytes, ...]]] = []
        self._commits_out: list[tuple[int, tuple[bytes, ...]]] = []
        self._commits_due = 0.0
        self._status_due = 0.0
        self._reached = (start, start)
        """``committed`` and the low water mark when the STATUS timer was set, to detect a lack of progress."""
        self._now = 0.0

    # ---- PRE-PREPARE (section 4.2)

    def propose(self, sequence: int, entries: list[Entry], vectors: Sequence[tuple[bytes, ...]]) -> None:
        """Assign ``sequence`` to a batch and broadcast its PRE-PREPARE.  Only the primary calls this.

        ``vectors`` holds the clients' MACs, indexed by entry and then by replica.
        """
        slot = self.log.slot(sequence)
        assert slot is not None
        assert slot.tags is None
        inline_max = self._tuning.inline_bytes_max
        slot.batch = pack_batch([e if len(e.bundle) <= inline_max else e._replace(bundle=b"") for e in entries])
        slot.entries = entries
        slot.digest = batch_digest(entries)
        slot.macs = tuple(zip(*vectors, strict=True))
        slot.tags_to_be = self._macs.tags(VIEW, sequence, slot.digest)
        self._accept(slot)
        self._pre_prepare(slot, self.peers)

    def _pre_prepare(self, slot: Slot, peers: Sequence[int]) -> None:
        assert slot.tags is not None
        issued = slot.tags.prepare_issued
        macs = slot.macs
        sequence = slot.sequence
        batch = slot.batch
        self.outgoing += [(p, pack_pre_prepare(VIEW, sequence, issued[p], macs[p], batch)) for p in peers]

    def on_pre_prepare(self, sender: int, message: PrePrepare) -> None:
        """Handle a PRE-PREPARE.

        Raises MalformedMessage if it is not from the primary, or if the primary's or a client's MAC is invalid.
        """
        if sender != PRIMARY or self._me == PRIMARY or message.view != VIEW:
            raise MalformedMessage("a batch that is not from the primary")
        slot = self.log.slot(message.sequence)
        if slot is None:
            return
        entries = parse_batch_untrusted(message.batch)
        digest = batch_digest(entries)
        tags = self._macs.tags(VIEW, message.sequence, digest)
        if not compare_digest(tags.prepare_awaited[PRIMARY], message.tag):
            raise MalformedMessage("a batch with a forged MAC")
        if slot.digest:
            if slot.digest != digest:
                self.counters["conflicting_batches"] += 1
            return
        self._check_clients_untrusted(entries, message.macs)
        self._newest = max(self._newest, message.sequence)
        slot.digest = digest
        slot.batch = message.batch
        slot.entries = entries
        slot.tags_to_be = tags
        slot.missing = {entry.digest for entry in entries if not entry.bundle and entry.digest not in self._bundles}
        for missing in slot.missing:
            self._waiting_for.setdefault(missing, []).append(slot)
        if not slot.missing:
            self._accept(slot)

    def _check_clients_untrusted(self, entries: Sequence[Entry], macs: Sequence[bytes]) -> None:
        """Verify the client's MAC on each inline request, unless that request also arrived directly from the client.

        Raises MalformedMessage.
        """
        if len(entries) != len(macs):
            raise MalformedMessage("the numbers of MACs and requests differ")
        for entry, mac in zip(entries, macs, strict=True):
            if entry.bundle and entry.digest not in self._bundles:
                self._macs.check_request_untrusted(entry.client, entry.digest, mac)

    def bundle_came(self, digest: bytes) -> None:
        """Handle the arrival of a client's request (a bundle of operations), and accept batches that lacked only it."""
        for slot in self._waiting_for.pop(digest, ()):
            slot.missing.discard(digest)
            if not slot.missing and slot.tags is None and slot.sequence > self.log.low:
                self._accept(slot)

    def _accept(self, slot: Slot) -> None:
        """Accept a complete, authenticated batch, and queue a PREPARE if this replica is a backup.

        Then count the PREPARE and COMMIT votes that arrived before the batch did.
        """
        for index, entry in enumerate(slot.entries):
            if not entry.bundle:
                slot.entries[index] = entry._replace(bundle=self._bundles[entry.digest])
        tags = slot.tags = slot.tags_to_be
        assert tags is not None
        self._newest = max(self._newest, slot.sequence)
        self._accepted = max(self._accepted, slot.sequence)
        self.counters["batches"] += 1
        if self._me != PRIMARY:
            slot.prepares |= self._bit
            self._prepares_out.append((slot.sequence, tags.prepare_issued))
        for sender, tag in slot.early_prepares.items():
            self._count_prepare(slot, sender, tag)
        for sender, tag in slot.early_commits.items():
            self._count_commit(slot, sender, tag)
        slot.early_prepares = {}
        slot.early_commits = {}
        self._progress(slot)

    # ---- PREPARE and COMMIT (section 4.2)

    def on_votes(self, sender: int, payload: bytes) -> None:
        """Handle a message with another replica's PREPARE and COMMIT votes."""
        view, prepares, commits = parse_votes_untrusted(payload)
        if view != VIEW:
            raise MalformedMessage("votes for a different view")
        for sequence, tag in prepares:
            slot = self.log.slot(sequence)
            if slot is None or slot.prepared:
                continue
            if slot.tags is None:
                self._newest = max(self._newest, sequence)
                slot.early_prepares[sender] = tag
            elif self._count_prepare(slot, sender, tag):
                self._progress(slot)
        for sequence, tag in commits:
            slot = self.log.slot(sequence)
            if slot is None or slot.committed:
                continue
            if slot.tags is None:
                self._newest = max(self._newest, sequence)
                slot.early_commits[sender] = tag
            elif self._count_commit(slot, sender, tag):
                self._progress(slot)

    def _count_prepare(self, slot: Slot, sender: int, tag: bytes) -> bool:
        assert slot.tags is not None
        if sender == PRIMARY or not compare_digest(slot.tags.prepare_awaited[sender], tag):
            self.counters["refused_votes"] += 1
            return False
        slot.prepares |= 1 << sender
        return True

    def _count_commit(self, slot: Slot, sender: int, tag: bytes) -> bool:
        assert slot.tags is not None
        if not compare_digest(slot.tags.commit_awaited[sender], tag):
            self.counters["refused_votes"] += 1
            return False
        slot.commits |= 1 << sender
        return True

    def _progress(self, slot: Slot) -> None:
        """Mark an accepted batch as prepared or committed if it has enough votes, and execute what is ready."""
        if not slot.prepared:
            if slot.prepares.bit_count() < self._prepares_needed:
                return
            slot.prepared = True
            slot.commits |= self._bit
            assert slot.tags is not None
            if not self._commits_out:
                self._commits_due = self._now + self._tuning.commit_delay_s
            self._commits_out.append((slot.sequence, slot.tags.commit_issued))
            # A later batch is waiting for this COMMIT.  That batch's PREPARE is already out, so there is no message
            # left to piggyback the COMMIT on.
            if self._accepted > slot.sequence:
                self.hurry = True
        elif slot.committed:
            return
        if slot.commits.bit_count() >= self._quorum:
            slot.committed = True
        self._advance()

    def _advance(self) -> None:
        """Execute each prepared batch once all earlier ones are committed (section 5.1), and advance ``committed``."""
        find = self.log.find
        while True:
            if self.executed == self.committed:
                slot = find(self.executed + 1)
                if slot is None or not slot.prepared:
                    return
                self.executed += 1
                self._execute(slot)
            slot = find(self.executed)
            if slot is None or not slot.committed:
                return
            self.committed = self.executed
            if self.committed % self._tuning.checkpoint_every == 0:
                self._take_checkpoint()

    # ---- checkpoints (section 4.3)

    def _take_checkpoint(self) -> None:
        sequence = self.committed
        digest = self._digest()
        self._checkpoints.setdefault(sequence, {})[self._me] = digest
        self._send_checkpoint(Checkpoint(sequence, digest, b""), self.peers)
        self._stabilise(sequence)

    def _send_checkpoint(self, checkpoint: Checkpoint, peers: Sequence[int]) -> None:
        sequence, digest, _ = checkpoint
        for peer in peers:
            mac = self._macs.checkpoint(peer, sequence, digest, issued=True)
            self.outgoing.append((peer, pack_checkpoint(Checkpoint(sequence, digest, mac))))

    def on_checkpoint(self, sender: int, checkpoint: Checkpoint) -> None:
        """Handle another replica's CHECKPOINT message.  Raises MalformedMessage or StateDiffers."""
        sequence, digest, mac = checkpoint
        if not compare_digest(self._macs.checkpoint(sender, sequence, digest, issued=False), mac):
            raise MalformedMessage("a checkpoint with a forged MAC")
        if sequence % self._tuning.checkpoint_every:
            raise MalformedMessage("a checkpoint at an invalid sequence number")
        if sequence > self.log.high:
            self._claimed[sender] = sequence
        elif sequence > self.log.low:
            self._checkpoints.setdefault(sequence, {})[sender] = digest
            self._stabilise(sequence)

    def _stabilise(self, sequence: int) -> None:
        """Make a checkpoint stable and truncate the log, if 2f+1 replicas including this one report the same state."""
        digests = self._checkpoints[sequence]
        mine = digests.get(self._me)
        if mine is None:
            return
        alike = Counter(digests.values())
        if alike[mine] < self._quorum:
            if any(count >= self._quorum for count in alike.values()):
                raise StateDiffers(f"the state after batch {sequence} differs from that of the other replicas")
            return
        self._stable = Checkpoint(sequence, mine, b"")
        self._checkpoints = {at: digests for at, digests in self._checkpoints.items() if at > sequence}
        for slot in self.log.stabilise(sequence):
            self._forget(slot)
        self.counters["checkpoints"] += 1

    # ---- sending

    def finish(self, now: float) -> None:
        """End an event-loop iteration by packing the queued votes into one message per peer.

        Unless they are urgent or overdue, hold COMMITs back until they can be piggybacked on a PREPARE or PRE-PREPARE.
        """
        if not self._waits():
            self._status_due = 0.0
        elif not self._status_due:
            self._status_due = now + STATUS_AFTER_S
            self._reached = (self.committed, self.log.low)
        carried = self._prepares_out or (self.outgoing and self._me == PRIMARY)
        if self._commits_out and not carried and not self.hurry and now < self._commits_due:
            return
        self.hurry = False
        if self._prepares_out or self._commits_out:
            self.outgoing += pack_votes(VIEW, self._prepares_out, self._commits_out, self.peers)
            self._prepares_out = []
            self._commits_out = []

    def begin(self, now: float) -> None:
        """Record the current time before a message or timer is handled."""
        self._now = now

    def is_behind(self) -> bool:
        """Return whether more than f replicas have announced checkpoints above this replica's high water mark.

        The replica could then catch up only by state transfer, which is not implemented.
        """
        return sum(1 for sequence in self._claimed.values() if sequence > self.log.high) > self._faults

    def due(self) -> float | None:
        """Return the time of the next timer (delayed COMMITs or a STATUS), or None if none is pending."""
        status = self._status_due or None
        if self._commits_out:
            return self._commits_due if status is None else min(status, self._commits_due)
        return status

    def tick(self, now: float) -> None:
        """Broadcast a STATUS and retransmit if this replica has made no progress, since messages may be lost."""
        if not self._status_due or now < self._status_due:
            return
        self._status_due = now + STATUS_AFTER_S
        reached = (self.committed, self.log.low)
        if reached == self._reached:
            self.counters["statuses"] += 1
            status = Status(self.log.low, self.executed, self.committed)
            self._retransmit(status, self.peers)
            self.outgoing += [(peer, pack_status(status)) for peer in self.peers]
        self._reached = reached

    def _waits(self) -> bool:
        """Return whether this replica is waiting for others to commit a batch or to confirm a checkpoint."""
        return self.committed < self._newest or bool(self._checkpoints)

    def on_status(self, sender: int, status: Status) -> None:
        """Handle a stalled replica's STATUS by retransmitting the messages that it may have missed."""
        self._retransmit(status, (sender,))

    def _retransmit(self, status: Status, peers: Sequence[int]) -> None:
        """Retransmit this replica's checkpoints, PRE-PREPAREs and votes beyond the progress shown in ``status``."""
        if self._stable is not None and status.stable < self._stable.sequence:
            self._send_checkpoint(self._stable, peers)
        for sequence, digests in self._checkpoints.items():
            if self._me in digests:
                self._send_checkpoint(Checkpoint(sequence, digests[self._me], b""), peers)
        prepares: list[tuple[int, tuple[bytes, ...]]] = []
        commits: list[tuple[int, tuple[bytes, ...]]] = []
        for slot in self.log.above(status.committed, _RESENT_MAX):
            if slot.tags is None:
                continue
            if self._me == PRIMARY:
                self._pre_prepare(slot, peers)
            else:
                prepares.append((slot.sequence, slot.tags.prepare_issued))
            if slot.prepared:
                commits.append((slot.sequence, slot.tags.commit_issued))
        if prepares or commits:
            self.outgoing += pack_votes(VIEW, prepares, commits, peers)
