"""Fetch missing object versions from peers, and ask peers to vouch for records (the paper's Figure 3, line 1014).

An update goes to a quorum and not to all servers, so a replica often lacks the version that the next one builds on.  It
can believe neither the client nor any single peer, and a version's timestamp is no hash of its state.  So it asks
several peers the same question, and counts each reply as a *vote*.  A ``Job`` asks one of two questions:

    job        question                         votes needed
    sync       which rows does a version have?  b+1 alike, so that one is from a correct server
    vouching   do you hold this record?         a repairable set; a record that fewer hold may have been abandoned

A job asks only as many peers as could settle the question, and another whenever one disagrees or is late.  Late peers
are asked last for a while, or a slow liar would delay every question.  A peer that lacks the version settles nothing,
since correct peers miss and prune versions too.

A version is fetched as its difference from one that this replica has, its *base*.  The job tries the newest local
version, then the established one, and then the initial one, which every peer has.  It moves on when b+1 peers lack one
of the two versions and the remaining peers are too few.

The difference comes in *chunks*, in key order, and each chunk has a vote of its own.  One peer sends the rows, and the
others only their digest.  A single vote on the whole state would make each peer hash a large directory in one go, and
would let a liar send any amount of data before it is found out.  Agreed rows collect in memory.  If they outgrow it,
the job fetches the whole state instead, and writes it into the store chunk by chunk.  Either way the version exists
only once it is complete.  If the peers drop the version meanwhile, the sync starts again.  It finishes at the latest
when this replica is needed for a quorum, since the object then cannot change without it.

Any client can cause jobs, so it gets no more of them than remain for all others, and one large fetch for each object.
A job that makes no progress fails, and the client retries with newer histories.

Nothing here blocks.  Replies and timer ticks drive the jobs while the replica keeps serving.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged, VersionMissing
from qunfs.protocol.model.history import ZERO_TIMESTAMP, Candidate, LogicalTimestamp
from qunfs.protocol.model.in_flight import PING_OBJECT, InFlight
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.messages import Sync, SyncReply, Vouch, VouchReply, rows_digest
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of
from qunfs.protocol.replica.acceptance import histories_of, is_in_all
from qunfs.protocol.replica.peer_requests import NUMBER_MAX
from qunfs.protocol.store.interface import PartialState, StoreView

OWN: Final = -1
"""Placeholder client number for a job that the replica started for its own rebuild."""
ANSWER_WAIT_S: Final = 0.25
"""Minimum time to wait for a peer's reply before asking the next peer."""
LATE_FOR_S: Final = 10.0
"""Time for which a silent or slow peer is asked last.  A prompt reply ends it early."""
_PROMPT_S: Final = 0.05
"""A peer that replies within this time never counts as slow."""
_SLOW_FACTOR: Final = 8
"""A peer is slow if it takes longer than ``_PROMPT_S`` and this many times as long as the fastest peer."""
GIVE_UP_S: Final = 5.0
"""Minimum time without progress after which a job is aborted.  The client then retries with fresher histories."""

_LARGE_STATE_DIVISOR: Final = 4
"""A state is large if it exceeds ``staged_bytes_max`` divided by this."""

_UNKNOWN: Final = b""
"""Vote of a peer that lacks one of the two versions to compare.  It decides nothing, as others may have them."""
_NOT_VOUCHED: Final = b"-"
"""Vote of a peer that does not hold the record to be vouched for."""
_VOUCHED: Final = b"+"
"""Vote of a peer that holds the record."""
_LATER: Final = b"later"
"""Vote, and reply text, of a peer whose history has moved past the record, whether or not it ever held it."""

Rows = tuple[tuple[bytes, bytes | None], ...]


def _bytes_of(rows: Rows) -> int:
    return sum([len(key) + len(value or b"") for key, value in rows])


def answer_sync(store: StoreView, question: Sync, limits: Limits) -> SyncReply:
    """Answer a peer's request for one chunk of the difference between two versions."""
    try:
        rows, more = store.difference(
            question.obj, question.base, question.target, question.after, limits.sync_chunk_bytes
        )
    except VersionMissing:
        return SyncReply(False, b"", (), False)
    chunk = tuple(rows)
    return SyncReply(True, rows_digest(chunk, more), chunk if question.whole else (), more)


def answer_vouch(store: StoreView, question: Vouch) -> VouchReply:
    """Answer a peer's request to vouch for a record.  Vouch only if the record is held on all its objects."""
    history = store.history(question.obj)
    record = history.find(question.lt)
    if record is None and history.latest.lt > question.lt:
        return VouchReply(b"", _LATER)
    if record is None or not record.objects or not is_in_all(record, histories_of(store, record)):
        return VouchReply(b"")
    return VouchReply(record.wire)


def _vote_on_chunk(reply: SyncReply) -> bytes:
    """Return the digest that a reply votes for.  If it has rows, compute the digest instead of trusting the sender."""
    if not reply.known:
        return _UNKNOWN
    return rows_digest(reply.rows, reply.more) if reply.rows else reply.digest


@dataclass(slots=True)
class Job:
    """One fetch from peers: collecting vouchers for ``record`` if that is set, otherwise syncing version ``target``."""

    obj: int
    target: LogicalTimestamp
    hosts: list[int]
    """All peers, with those first that are said to have the data."""
    give_up: float
    """The time at which the job fails.  Each agreed chunk postpones it."""
    asker: int
    """The client whose request started the job."""
    record: Candidate | None = None
    answer: bytes = b""
    """The answer to be stored with the version."""
    is_forged: bool = False
    """True if the record appears forged: more than t peers deny holding it, and at most b reply otherwise."""
    bases: list[LogicalTimestamp] = field(default_factory=list)
    """The local versions to request a difference from.  The first is in use, and the others are the fallbacks."""
    rows: dict[bytes, bytes | None] = field(default_factory=dict)
    """The agreed rows so far.  None deletes a row of the base."""
    size: int = 0
    """Bytes held in ``rows``."""
    fetched_rows: int = 0
    fetched_bytes: int = 0
    building: PartialState | None = None
    """The partial version in the store, once it has become too large for memory."""
    after: bytes = b""
    """The last key of the previous chunk."""
    pending: dict[int, float] = field(default_factory=dict)
    """Map from each peer that has not replied yet to the time it was asked."""
    fastest_s: float = ANSWER_WAIT_S
    """Response time of the fastest peer."""
    asked: int = 0
    """Bit mask of the peers that were asked the current question."""
    votes: dict[bytes, int] = field(default_factory=dict)
    """Map from each vote, such as a chunk's digest, to the bit mask of the peers that cast it."""
    chunks: dict[bytes, tuple[Rows, bool]] = field(default_factory=dict)
    """Map from a digest to the rows that a peer has sent for it, and whether more chunks follow."""
    chunk_bytes: int = 0
    """Bytes held in ``chunks``."""
    asked_whole: int = 0
    """Bit mask of the peers that were asked for the rows instead of only their digest."""
    sources: int = 0
    """Bit mask of the peers that were asked for the rows after their digest had been agreed on."""
    numbers: list[int] = field(default_factory=list)
    """The message numbers of the requests for the current question."""
    began: float = 0.0
    turn: int = 0
    """Number of jobs that were running when this one began.  It varies the peer that is asked first."""

    def restart(self) -> None:
        """Reset the votes and pending requests before asking for a different chunk."""
        self.pending.clear()
        self.votes.clear()
        self.asked = self.asked_whole = self.sources = 0
        self.fastest_s = ANSWER_WAIT_S

    def is_whole_state(self) -> bool:
        """Return whether the job fetches all rows of the version instead of a difference from another version."""
        return self.bases[0] == ZERO_TIMESTAMP

    def useful_votes(self) -> list[bytes]:
        """Return the votes that would complete the current request if enough peers agreed."""
        return [vote for vote in self.votes if vote not in (_UNKNOWN, _NOT_VOUCHED, _LATER)]

    def overdue(self, now: float) -> list[int]:
        """Return the peers that have not replied within the timeout, so that others are asked instead."""
        return [server for server, asked in self.pending.items() if now >= asked + ANSWER_WAIT_S]

    def is_slow(self, took_s: float) -> bool:
        """Return whether a reply took much longer than the fastest one."""
        return took_s > max(_PROMPT_S, _SLOW_FACTOR * self.fastest_s)

    def question(self, whole: bool) -> Vouch | Sync:
        """Return the request to send to a peer.  ``whole`` asks for the rows instead of their digest."""
        if self.record is not None:
            return Vouch(self.obj, self.target)
        return Sync(self.obj, self.bases[0], self.target, self.after, whole)


@dataclass(frozen=True, slots=True)
class Finished:
    """A completed job.  On success, the version is in the store or the record has been vouched for.

    A job that yields to another large fetch of the same object also reports success.
    """

    job: Job
    success: bool


JobKey = tuple[int, LogicalTimestamp, Candidate | None]
"""Key of a fetch: object, timestamp, and the record that peers should confirm, if any.

The record is included because anyone can forge another with its timestamp.
"""


class Synchroniser:
    """The manager of one replica's sync and vouching jobs.  The replica drains ``outgoing`` after every call."""

    def __init__(self, server: int, quorums: QuorumSystem, store: StoreView, limits: Limits) -> None:
        self._server = server
        self._quorums = quorums
        self._store = store
        self._limits = limits
        self._jobs: dict[JobKey, Job] = {}
        self._jobs_of: Counter[int] = Counter()
        """Number of running jobs per client."""
        self._large: dict[tuple[int, int], JobKey] = {}
        """Map from (client, object) to the job that is fetching a version of more than one chunk."""
        self._numbers: dict[int, tuple[JobKey, int]] = {}
        """Map from the number of each unanswered request to its job and the peer that was asked."""
        self._next_number = 1
        self._in_flight = InFlight(quorums)
        self._late: dict[int, float] = {}
        """Map from each slow peer to the time until which it is asked last."""
        self._held_bytes = 0
        """Bytes of agreed rows that all jobs hold in memory."""
        self._chunk_bytes = 0
        """Bytes of chunks that are held in memory but not yet agreed on."""
        self.outgoing: list[tuple[int, bytes]] = []
        self.contradicted = 0
        """Bit mask of the peers whose data b+1 others contradicted.  The replica records the evidence and clears it."""
        self.completed = 0
        self.bytes = 0
        """Total bytes fetched so far."""

    def __len__(self) -> int:
        return len(self._jobs)

    def own_bytes(self) -> int:
        """Return the bytes that have arrived of the versions that the replica's own rebuild is fetching."""
        return sum([job.fetched_bytes for job in self._jobs.values() if job.asker == OWN])

    def want_version(
        self, obj: int, target: LogicalTimestamp, hosts: int, answer: bytes, now: float, asker: int = 0
    ) -> JobKey | None:
        """Start fetching a version from ``hosts``.  Return the job's key, or None if too many jobs are running.

        If a large version of the same object is already being fetched for the same client, return the key of that job
        instead.
        """
        key = (obj, target, None)
        if key not in self._jobs and (asker, obj) in self._large:
            return self._large[asker, obj]  # Wait for that version, from which this one will differ less.
        job = Job(obj, target, self._peers(hosts), now + GIVE_UP_S, asker, answer=answer, bases=self._bases(obj))
        return self._begin(key, job, now)

    def _bases(self, obj: int) -> list[LogicalTimestamp]:
        """Return the local versions to request a difference from, in order: newest, last established, initial."""
        head = self._store.kept(obj)[0]
        base = self._store.history(obj).base.src
        own = [head] if head == base else [head, base]
        return [lt for lt in own if lt != ZERO_TIMESTAMP] + [ZERO_TIMESTAMP]

    def want_vouched(self, record: Candidate, hosts: int, now: float, asker: int = 0) -> JobKey | None:
        """Ask ``hosts`` to vouch for a record.  Return the job's key, or None if too many jobs are running."""
        key = (record.objects[0], record.lt, record)
        job = Job(record.objects[0], record.lt, self._peers(hosts), now + GIVE_UP_S, asker, record)
        return self._begin(key, job, now)

    def _peers(self, hosts: int) -> list[int]:
        """Return all peers, ``hosts`` first.  The others may have the data too, and a client's hint may be wrong."""
        named = [s for s in servers_of(hosts) if s < self._quorums.n and s != self._server]
        return named + [s for s in range(self._quorums.n) if s not in named and s != self._server]

    def _begin(self, key: JobKey, job: Job, now: float) -> JobKey | None:
        if key not in self._jobs:
            if not self._has_space_for(job.asker):
                return None
            self._jobs_of[job.asker] += 1
            job.began = now
            job.turn = len(self._jobs)
            self._jobs[key] = job
            self._ask_enough(key, job, now)
        return key

    def _has_space_for(self, asker: int) -> bool:
        """Return whether a client may start another job.  It may not have more jobs than there are free slots."""
        return self._jobs_of[asker] < self._limits.sync_jobs_max - len(self._jobs)

    # ---- requests

    def _ask_enough(self, key: JobKey, job: Job, now: float) -> bool:
        """Ask more peers until the pending replies plus the leading vote could reach agreement.

        Return False if there are not enough peers for that.
        """
        leading = max(job.useful_votes(), key=lambda vote: job.votes[vote].bit_count(), default=None)
        supporters = 0 if leading is None else job.votes[leading]
        may_agree = supporters | mask_of(list(job.pending))
        for server in self._order(job, now):
            if self._is_enough(job, may_agree):
                return True
            if not job.asked >> server & 1:
                may_agree |= 1 << server
                # Rows are requested from the first peer, and again only if those of the leading digest are missing.
                whole = job.asked == 0 or (leading is not None and leading not in job.chunks)
                self._ask(key, job, server, whole=whole, now=now)
        return self._is_enough(job, may_agree)

    def _order(self, job: Job, now: float) -> list[int]:
        """Return the peers in the order to ask them, late ones last.

        Concurrent jobs begin with different ones of the first t+1.  If all rows came from one peer, there would be no
        other delay to compare with, and a slow liar could not be told from a slow link.
        """
        order = sorted(job.hosts, key=lambda host: self._late.get(host, now) > now)
        if order:
            order.insert(0, order.pop(job.turn % min(len(order), self._quorums.t + 1)))
        return order

    def _is_enough(self, job: Job, servers: int) -> bool:
        """Return whether agreement among ``servers`` is sufficient: b+1 for rows, or a repairable set for a record.

        A record that fewer servers hold may have been abandoned.
        """
        if job.record is not None:
            return self._quorums.contains_repairable(servers)
        return self._quorums.exceeds_malevolent(servers)

    def _send(self, server: int, question: Vouch | Sync, now: float) -> int:
        number = self._next_number
        self._next_number = self._next_number % NUMBER_MAX + 1
        self._in_flight.sent(server, number, now)
        self.outgoing.append((server, question.pack(number)))
        return number

    def _ask(self, key: JobKey, job: Job, server: int, whole: bool, now: float) -> None:
        number = self._send(server, job.question(whole), now)
        self._numbers[number] = (key, server)
        job.numbers.append(number)
        job.asked |= 1 << server
        if whole:
            job.asked_whole |= 1 << server
        job.pending[server] = now

    def _in_transit(self, job: Job) -> int:
        """Return the bit mask of the peers whose replies for a job may be on their way."""
        asked = [(self._numbers[number][1], number) for number in job.numbers if number in self._numbers]
        return mask_of([server for server, number in asked if self._in_flight.has(server, number)])

    def tick(self, now: float) -> Iterator[Finished]:
        """Replace peers whose replies are overdue, abort jobs that have timed out, and yield the jobs that end."""
        if not self._jobs:
            return
        for server in range(self._quorums.n):  # The reply to a ping shows that an earlier request was dropped.
            if self._in_flight.quiet_s(server, now) >= ANSWER_WAIT_S and self._in_flight.take_ping(server, now):
                self._send(server, Vouch(PING_OBJECT, ZERO_TIMESTAMP), now)
        for key, job in list(self._jobs.items()):
            finished = self._tick_job(key, job, now)
            if finished is not None:
                yield finished

    def _tick_job(self, key: JobKey, job: Job, now: float) -> Finished | None:
        """Apply the timeouts to one job.  Return it if that has ended it."""
        # A reply that may be on its way over a slow link gets extra time.
        in_transit = self._in_transit(job)
        is_sync = job.record is None
        extra_s = self._in_flight.allowed_s(job.began, now, is_sync) if in_transit else 0.0
        # Vouching never lasts longer, since vouchers must be recent.
        deadline = job.give_up + extra_s if is_sync else job.give_up
        if now >= deadline:
            return self._finish(key, job, success=False)
        overdue = [s for s in job.overdue(now) if not in_transit >> s & 1 or now >= job.pending[s] + extra_s]
        for server in overdue:
            del job.pending[server]
            self._late[server] = now + LATE_FOR_S
        if overdue:
            self._ask_enough(key, job, now)
        if job.pending:
            return None
        # Every peer has replied or is late, and there is no agreement.
        if not is_sync:
            return self._end_vouching(key, job)
        if self._quorums.exceeds_malevolent(job.votes.get(_UNKNOWN, 0)):
            return self._next_base(key, job, now)
        job.asked = in_transit  # Ask all others again.
        self._ask_enough(key, job, now)
        return None

    def unreachable(self, server: int, now: float) -> None:
        """Stop waiting for an unreachable peer and ask others immediately."""
        self._in_flight.closed(server)
        self._late[server] = now + LATE_FOR_S
        for key, job in list(self._jobs.items()):
            if job.pending.pop(server, None) is not None:
                self._ask_enough(key, job, now)

    # ---- replies

    def on_reply(self, server: int, number: int, reply: VouchReply | SyncReply, now: float) -> Finished | None:
        """Count a peer's reply.  Return the finished job if the reply ended it, else None."""
        self._in_flight.answered(server, number, now)
        key, asked = self._numbers.get(number, (None, -1))  # Only the peer that was asked has a vote, and only once.
        job = None if key is None else self._jobs.get(key)
        if key is None or job is None or asked != server:
            return None
        del self._numbers[number]
        self._note_time(job, server, now)
        if isinstance(reply, VouchReply):
            return self._on_vouched(key, job, server, reply, now)
        return self._on_chunk(key, job, server, reply, now)

    def _note_time(self, job: Job, server: int, now: float) -> None:
        """Record a peer's response time, to ask slow peers last.  Otherwise one of them could delay every chunk."""
        asked = job.pending.pop(server, None)
        took = ANSWER_WAIT_S if asked is None else now - asked
        job.fastest_s = min(job.fastest_s, took)
        if job.is_slow(took):
            self._late[server] = now + LATE_FOR_S
        else:
            self._late.pop(server, None)

    def _count(self, job: Job, server: int, vote: bytes) -> bool:
        """Add a peer's vote, and return whether that vote now has enough support."""
        job.votes[vote] = job.votes.get(vote, 0) | 1 << server
        return self._is_enough(job, job.votes[vote])

    def _contradict(self, job: Job, agreed: bytes) -> None:
        """Flag as lying the peers that claimed to have the version but voted for other rows than the agreed ones."""
        for vote, servers in job.votes.items():
            if vote not in (agreed, _UNKNOWN):
                self.contradicted |= servers

    def _on_vouched(self, key: JobKey, job: Job, server: int, reply: VouchReply, now: float) -> Finished | None:
        """Count a peer's vote on a record.  It vouches only by sending the identical record."""
        if job.record is None:
            return None
        vote = _LATER if reply.answer else _NOT_VOUCHED
        if reply.record == job.record.wire:
            vote = _VOUCHED
        if self._count(job, server, vote) and vote == _VOUCHED:
            return self._finish(key, job, success=True)
        self._ask_enough(key, job, now)
        return None if job.pending else self._end_vouching(key, job)

    def _end_vouching(self, key: JobKey, job: Job) -> Finished:
        """Fail a vouching job: every peer has replied or timed out, and too few have vouched."""
        holders = 0  # The peers that hold the record, or may have held it.
        for vote, servers in job.votes.items():
            if vote != _NOT_VOUCHED:
                holders |= servers
        is_denied = self._quorums.exceeds_faulty(job.votes.get(_NOT_VOUCHED, 0))
        job.is_forged = is_denied and not self._quorums.exceeds_malevolent(holders)
        return self._finish(key, job, success=False)

    def _on_chunk(self, key: JobKey, job: Job, server: int, reply: SyncReply, now: float) -> Finished | None:
        """Count a peer's vote on a chunk.  Take the chunk once its digest is agreed on and its rows have arrived."""
        if job.record is not None:
            return None
        vote = _vote_on_chunk(reply)
        if reply.rows and reply.known:
            self._hold_chunk(job, server, vote, reply)
        elif reply.known and vote == rows_digest((), False):  # The chunk is empty, so there are no rows to wait for.
            job.chunks[vote] = ((), False)
        agreed = self._count(job, server, vote)
        if vote == _UNKNOWN or not agreed:
            is_open = self._ask_enough(key, job, now)
            is_unknown = self._quorums.exceeds_malevolent(job.votes.get(_UNKNOWN, 0))
            return self._next_base(key, job, now) if is_unknown and not is_open else None
        if vote in job.chunks or reply.rows:
            self._contradict(job, vote)
            rows, more = (reply.rows, reply.more) if reply.rows else job.chunks[vote]
            return self._take_chunk(key, job, rows, more, now)
        self._ask_for_rows(key, job, vote, now)
        return None

    def _ask_for_rows(self, key: JobKey, job: Job, vote: bytes, now: float) -> None:
        """Request the rows of an agreed digest from one of its voters, each in turn.

        That peer's vote is withdrawn until it replies.  If it withholds the rows, another peer is asked as for any
        missing vote.
        """
        if not job.votes[vote] & ~job.sources:
            job.sources = 0
        source = servers_of(job.votes[vote] & ~job.sources)[0]
        job.sources |= 1 << source
        job.votes[vote] &= ~(1 << source)
        self._ask(key, job, source, whole=True, now=now)

    def _hold_chunk(self, job: Job, server: int, vote: bytes, reply: SyncReply) -> None:
        """Buffer a chunk until enough peers agree on it, provided that it was requested and fits the memory budget.

        A chunk that is not buffered is requested again later.  One chunk is always allowed, whatever its size.
        """
        size = _bytes_of(reply.rows)
        if vote in job.chunks or not job.asked_whole >> server & 1:
            return
        if self._chunk_bytes == 0 or size <= self._limits.staged_bytes_max - self._chunk_bytes:
            job.chunks[vote] = (reply.rows, reply.more)
            job.chunk_bytes += size
            self._chunk_bytes += size

    def _drop_chunks(self, job: Job) -> None:
        self._chunk_bytes -= job.chunk_bytes
        job.chunk_bytes = 0
        job.chunks.clear()

    def _next_base(self, key: JobKey, job: Job, now: float) -> Finished | None:
        """Restart the job as a difference from the next older local version, or fail it if none is left.

        The last choice is the initial version, which every peer has.
        """
        job.bases.pop(0)
        if not job.bases:
            return self._finish(key, job, success=False)
        self._discard_rows(job)
        job.after = b""
        self._ask_anew(key, job, now)
        return None

    def _take_chunk(self, key: JobKey, job: Job, rows: Rows, more: bool, now: float) -> Finished | None:
        """Store an agreed chunk, then request the next chunk or finish the job."""
        job.give_up = now + GIVE_UP_S
        self._drop_chunks(job)
        size = _bytes_of(rows)
        has_several_chunks = job.after != b"" or more
        if has_several_chunks:
            if not self._store.has_space(job.size + size):
                return self._finish(key, job, success=False)
            if not self._claim_large(key, job):
                # The requests that wait for this job will rerun and wait for the other one.
                return self._finish(key, job, success=True)
        self.bytes += size
        job.fetched_rows += len(rows)
        job.fetched_bytes += size
        if job.building is not None:
            self._store.extend(job.building, rows)
        else:
            job.rows.update(rows)
            job.size += size
            self._held_bytes += size
            # All jobs share the memory, and each may use no more than remains free.
            if more and job.size > self._limits.staged_bytes_max - self._held_bytes:
                if not job.is_whole_state():
                    # Only a complete state can be built in the store, not a difference.
                    return self._next_base(key, job, now)
                building = self._store.build(job.obj)
                self._store.extend(building, job.rows.items())
                self._discard_rows(job)
                job.building = building
        if more and rows:
            job.after = rows[-1][0]
            self._ask_anew(key, job, now)
            return None
        return self._finish(key, job, success=self._keep(job))

    def _claim_large(self, key: JobKey, job: Job) -> bool:
        """Return whether this job may fetch a multi-chunk version.  A client gets one such job per object at a time."""
        return job.asker == OWN or self._large.setdefault((job.asker, job.obj), key) == key

    def _ask_anew(self, key: JobKey, job: Job, now: float) -> None:
        """Start a new request for the job, and ignore late replies to the previous one."""
        self._forget_numbers(job)
        self._drop_chunks(job)
        job.restart()
        self._ask_enough(key, job, now)

    def _forget_numbers(self, job: Job) -> None:
        for number in job.numbers:
            self._numbers.pop(number, None)
        job.numbers.clear()

    def _keep(self, job: Job) -> bool:
        """Store the complete version.  Return False if its object is damaged, or its base was pruned meanwhile."""
        try:
            return self._add(job)
        except ObjectDamaged:
            return False

    def _add(self, job: Job) -> bool:
        is_whole = job.building is None and job.is_whole_state()
        if is_whole and self._store.outgrows(job.obj, self._limits.staged_bytes_max // _LARGE_STATE_DIVISOR):
            # Build it in the store: the difference from a large state to a small one takes as much memory as the
            # reverse.
            job.building = self._store.build(job.obj)
            self._store.extend(job.building, job.rows.items())
        if job.building is not None:
            self._store.add_built(job.obj, job.target, job.building, job.answer)
            job.building = None
        elif not self._store.has_version(job.obj, job.target):
            if not self._store.has_version(job.obj, job.bases[0]):
                return False
            self._store.add_version(job.obj, job.target, job.bases[0], job.rows, job.answer)
        return True

    def _discard_rows(self, job: Job) -> None:
        """Discard the rows that the job has received so far."""
        self._held_bytes -= job.size
        job.size = 0
        job.rows.clear()
        if job.building is not None:
            self._store.give_up(job.building)
            job.building = None

    def _finish(self, key: JobKey, job: Job, success: bool) -> Finished:
        """End a job, and release its slot and its memory."""
        del self._jobs[key]
        self._jobs_of[job.asker] -= 1
        if self._large.get((job.asker, job.obj)) == key:
            del self._large[job.asker, job.obj]
        self._forget_numbers(job)
        self._drop_chunks(job)
        self._discard_rows(job)
        if success:
            self.completed += 1
        return Finished(job, success)
