"""Fetching what a replica lacks from its peers: object sync and vouching (Figure 3, line 1014; section 3.5).

A record counts when a repairable set vouches for it, rows when more servers agree than can lie.  State travels as the
net difference from a version the asker has, in chunks that are agreed on one by one: one server sends the rows, the
others a digest of them.  What is too much to be held in memory is built in the store's rows, chunk by chunk, and
becomes a version when it is whole.  Nothing waits here: replies and ticks move the jobs on, and the replica carries on
meanwhile.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged, VersionMissing
from qunfs.protocol.model.history import ZERO_TIMESTAMP, Candidate, LogicalTimestamp
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.messages import Sync, SyncReply, Vouch, VouchReply, rows_digest
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of
from qunfs.protocol.replica.acceptance import histories_of, is_in_all
from qunfs.protocol.replica.inquiry import NUMBER_MAX
from qunfs.protocol.store.interface import Building, StoreView

OWN: Final = -1
"""In place of the client that a job is for: the replica itself."""
ANSWER_WAIT_S: Final = 0.25
"""How long a host may take before the next one is asked."""
LATE_FOR_S: Final = 10.0
"""How long a silent or slow host is asked last; a timely answer ends that."""
_SOON_S: Final = 0.05
"""A host that answers within this time is never slow."""
_MUCH_LATER: Final = 8
"""Beyond it, a host is slow if it takes this many times as long as the fastest."""
GIVE_UP_S: Final = 5.0
"""How long a job may take without progress; the client asks again, with fresher views."""

_LARGE_STATE_DIVISOR: Final = 4
"""A state is large if it exceeds ``staged_bytes_max`` divided by this."""

_UNKNOWN: Final = b""
"""The vote of a host that lacks the version to be fetched, or the one to begin with: it settles nothing, for others may
have them."""
_NOT_VOUCHED: Final = b"-"
"""The same of a record that is to be vouched for."""
_VOUCHED: Final = b"+"
"""The vote of a host that holds the record."""
_LATER: Final = b"later"
"""The vote, and the answer, of a host that has gone past the record, if it ever had it."""

Rows = tuple[tuple[bytes, bytes | None], ...]


def _bytes_of(rows: Rows) -> int:
    return sum([len(key) + len(value or b"") for key, value in rows])


def answer_sync(store: StoreView, question: Sync, limits: Limits) -> SyncReply:
    """A host's reply to a part of an object sync."""
    try:
        rows, more = store.difference(
            question.obj, question.base, question.target, question.after, limits.sync_chunk_bytes
        )
    except VersionMissing:
        return SyncReply(False, b"", (), False)
    chunk = tuple(rows)
    return SyncReply(True, rows_digest(chunk, more), chunk if question.whole else (), more)


def answer_vouch(store: StoreView, question: Vouch) -> VouchReply:
    """A host vouches for a record that it holds on all its objects."""
    history = store.history(question.obj)
    record = history.find(question.lt)
    if record is None and history.latest.lt > question.lt:
        return VouchReply(b"", _LATER)
    if record is None or not record.objects or not is_in_all(record, histories_of(store, record)):
        return VouchReply(b"")
    return VouchReply(record.wire)


def _vote_on_chunk(reply: SyncReply) -> bytes:
    """A host that sends rows votes for their real digest, whichever it claims."""
    if not reply.known:
        return _UNKNOWN
    return rows_digest(reply.rows, reply.more) if reply.rows else reply.digest


@dataclass(slots=True)
class Job:
    """One thing to fetch.  ``record`` is set when a record is to be vouched for, else a version is to be synced."""

    obj: int
    target: LogicalTimestamp
    hosts: list[int]
    give_up: float
    asker: int
    """The client whose request it began for."""
    record: Candidate | None = None
    answer: bytes = b""
    """The answer to be stored with the version."""
    is_made_up: bool = False
    """Whether more than can be faulty do not know a record to be vouched for, and no more do than can lie."""
    bases: list[LogicalTimestamp] = field(default_factory=list)
    rows: dict[bytes, bytes | None] = field(default_factory=dict)
    size: int = 0
    """What it holds in memory."""
    building: Building | None = None
    """The version, once it is too large for that."""
    after: bytes = b""
    pending: dict[int, float] = field(default_factory=dict)
    """Who has not answered yet, and when it was asked."""
    soonest_s: float = ANSWER_WAIT_S
    """How long the fastest host took."""
    asked: int = 0
    votes: dict[bytes, int] = field(default_factory=dict)
    chunks: dict[bytes, tuple[Rows, bool]] = field(default_factory=dict)
    chunk_bytes: int = 0
    """What these hold in memory."""
    asked_whole: int = 0
    """The bitmap of the hosts that were asked for rows, and not for their digest."""
    sources: int = 0
    """The bitmap of those that were asked for the rows that others had agreed to."""
    numbers: list[int] = field(default_factory=list)

    def restart(self) -> None:
        """Forget the votes: the next question is another one."""
        self.pending.clear()
        self.votes.clear()
        self.asked = self.asked_whole = self.sources = 0
        self.soonest_s = ANSWER_WAIT_S

    def is_whole_state(self) -> bool:
        """Whether all rows of the version are fetched, and not its difference from another."""
        return self.bases[0] == ZERO_TIMESTAMP

    def useful_votes(self) -> list[bytes]:
        """The votes that would settle the question if enough hosts agreed."""
        return [vote for vote in self.votes if vote not in (_UNKNOWN, _NOT_VOUCHED, _LATER)]

    def overdue(self, now: float) -> list[int]:
        """The hosts that have been silent for so long that others are asked in their place."""
        return [server for server, asked in self.pending.items() if now >= asked + ANSWER_WAIT_S]

    def is_slow(self, took_s: float) -> bool:
        """Whether an answer took much longer than the fastest."""
        return took_s > max(_SOON_S, _MUCH_LATER * self.soonest_s)

    def question(self, whole: bool) -> Vouch | Sync:
        """What to ask a host now."""
        if self.record is not None:
            return Vouch(self.obj, self.target)
        return Sync(self.obj, self.bases[0], self.target, self.after, whole)


@dataclass(frozen=True, slots=True)
class Finished:
    """A job that ended: the version is in the store, or the record vouched for; or neither."""

    job: Job
    success: bool


JobKey = tuple[int, LogicalTimestamp, Candidate | None]
"""With the record to be vouched for: anybody can make up another one of the same time."""


class Synchroniser:
    """All jobs of one replica.  ``outgoing`` is drained by the replica after every call."""

    def __init__(self, server: int, quorums: QuorumSystem, store: StoreView, limits: Limits) -> None:
        self._server, self._quorums, self._store, self._limits = server, quorums, store, limits
        self._jobs: dict[JobKey, Job] = {}
        self._jobs_of: Counter[int] = Counter()
        """How many of them each client has begun."""
        self._large: dict[tuple[int, int], JobKey] = {}
        """Those that fetch more than one chunk, by client and object."""
        self._numbers: dict[int, tuple[JobKey, int]] = {}
        self._next_number = 1
        self._late: dict[int, float] = {}
        """Hosts that are asked last, and until when."""
        self._held_bytes = 0
        """What all jobs hold in memory, but for chunks that others have not agreed to."""
        self._chunk_bytes = 0
        """What those chunks hold."""
        self.outgoing: list[tuple[int, bytes]] = []
        self.contradicted = 0
        """The hosts that more than can lie contradict; for the replica to take note of."""
        self.completed = 0
        self.bytes = 0
        """What was fetched so far."""

    def __len__(self) -> int:
        return len(self._jobs)

    def want_version(
        self, obj: int, target: LogicalTimestamp, hosts: int, answer: bytes, now: float, asker: int = 0
    ) -> JobKey | None:
        """Have a version fetched from the hosts; the key of the job, None when too many are under way.

        It is that of another version when a large one of the same object is fetched for the same client already.
        """
        key = (obj, target, None)
        if key not in self._jobs and (asker, obj) in self._large:
            return self._large[asker, obj]  # from which this one differs less
        job = Job(obj, target, self._others(hosts), now + GIVE_UP_S, asker, answer=answer, bases=self._bases(obj))
        return self._begin(key, job, now)

    def _bases(self, obj: int) -> list[LogicalTimestamp]:
        """The versions to ask for a difference from, in order: the head, the base, and the one that everybody has."""
        head, base = self._store.kept(obj)[0], self._store.history(obj).base.src
        own = [head] if head == base else [head, base]
        return [lt for lt in own if lt != ZERO_TIMESTAMP] + [ZERO_TIMESTAMP]

    def want_vouched(self, record: Candidate, hosts: int, now: float, asker: int = 0) -> JobKey | None:
        """Have a record vouched for by the hosts; the key of the job, None when too many are under way."""
        key = (record.objects[0], record.lt, record)
        job = Job(record.objects[0], record.lt, self._others(hosts), now + GIVE_UP_S, asker, record)
        return self._begin(key, job, now)

    def _others(self, hosts: int) -> list[int]:
        """Named hosts first; the rest may have it too, and a client may have named badly."""
        named = [s for s in servers_of(hosts) if s < self._quorums.n and s != self._server]
        return named + [s for s in range(self._quorums.n) if s not in named and s != self._server]

    def _begin(self, key: JobKey, job: Job, now: float) -> JobKey | None:
        if key not in self._jobs:
            if not self._has_room_for(job.asker):
                return None
            self._jobs_of[job.asker] += 1
            self._jobs[key] = job
            self._ask_enough(key, job, now)
        return key

    def _has_room_for(self, asker: int) -> bool:
        """One client may have no more jobs than are left for all others."""
        return self._jobs_of[asker] < self._limits.sync_jobs_max - len(self._jobs)

    # ---- asking

    def _ask_enough(self, key: JobKey, job: Job, now: float) -> bool:
        """Ask until those asked and not yet overdue could settle the question together with the best vote.

        Returns whether there are enough of them.
        """
        favourite = max(job.useful_votes(), key=lambda vote: job.votes[vote].bit_count(), default=None)
        best = 0 if favourite is None else job.votes[favourite]
        hopeful = best | mask_of(list(job.pending))
        for server in sorted(job.hosts, key=lambda host: self._late.get(host, now) > now):
            if self._is_enough(job, hopeful):
                return True
            if not job.asked >> server & 1:
                hopeful |= 1 << server
                whole = job.asked == 0 or (favourite is not None and favourite not in job.chunks)
                self._ask(key, job, server, whole=whole, now=now)
        return self._is_enough(job, hopeful)

    def _is_enough(self, job: Job, servers: int) -> bool:
        """Whether these settle a job's question if they agree.  A record that fewer hold may have been given up."""
        if job.record is not None:
            return self._quorums.contains_repairable(servers)
        return self._quorums.exceeds_malevolent(servers)

    def _ask(self, key: JobKey, job: Job, server: int, whole: bool, now: float) -> None:
        number, self._next_number = self._next_number, self._next_number % NUMBER_MAX + 1
        self._numbers[number] = (key, server)
        job.numbers.append(number)
        job.asked |= 1 << server
        job.asked_whole |= int(whole) << server
        job.pending[server] = now
        self.outgoing.append((server, job.question(whole).pack(number)))

    def tick(self, now: float) -> Iterator[Finished]:
        """Ask others for what is overdue; give up on what takes too long."""
        for key, job in list(self._jobs.items()):
            if now >= job.give_up:
                yield self._finish(key, job, success=False)
                continue
            overdue = job.overdue(now)
            for server in overdue:
                del job.pending[server]
                self._late[server] = now + LATE_FOR_S
            if overdue:
                self._ask_enough(key, job, now)
            if job.pending:
                continue
            if job.record is not None:
                yield self._end_vouching(key, job)
            elif self._quorums.exceeds_malevolent(job.votes.get(_UNKNOWN, 0)):
                ended = self._next_base(key, job, now)
                if ended is not None:
                    yield ended
            else:
                job.asked = 0
                self._ask_enough(key, job, now)

    def unreachable(self, server: int, now: float) -> None:
        """A host will not answer what it was asked: ask others at once."""
        self._late[server] = now + LATE_FOR_S
        for key, job in list(self._jobs.items()):
            if job.pending.pop(server, None) is not None:
                self._ask_enough(key, job, now)

    # ---- answers

    def on_reply(self, server: int, number: int, reply: VouchReply | SyncReply, now: float) -> Finished | None:
        """Count a host's reply; the job if that ended it."""
        key, asked = self._numbers.get(number, (None, -1))
        job = None if key is None else self._jobs.get(key)
        if key is None or job is None or asked != server:
            return None
        del self._numbers[number]
        self._note_time(job, server, now)
        if isinstance(reply, VouchReply):
            return self._on_vouched(key, job, server, reply, now)
        return self._on_chunk(key, job, server, reply, now)

    def _note_time(self, job: Job, server: int, now: float) -> None:
        """Ask slow hosts last: a liar could otherwise delay every chunk."""
        asked = job.pending.pop(server, None)
        took = ANSWER_WAIT_S if asked is None else now - asked
        job.soonest_s = min(job.soonest_s, took)
        if job.is_slow(took):
            self._late[server] = now + LATE_FOR_S
        else:
            self._late.pop(server, None)

    def _count(self, job: Job, server: int, vote: bytes) -> bool:
        job.votes[vote] = job.votes.get(vote, 0) | 1 << server
        return self._is_enough(job, job.votes[vote])

    def _contradict(self, job: Job, agreed: bytes) -> None:
        """The question is settled: a host that claimed to know and said something else has lied."""
        for vote, servers in job.votes.items():
            if vote not in (agreed, _UNKNOWN):
                self.contradicted |= servers

    def _on_vouched(self, key: JobKey, job: Job, server: int, reply: VouchReply, now: float) -> Finished | None:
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
        """All have said what they know, or are late, and too few vouch."""
        holders = 0
        for vote, servers in job.votes.items():
            holders |= servers if vote != _NOT_VOUCHED else 0
        is_denied = self._quorums.exceeds_faulty(job.votes.get(_NOT_VOUCHED, 0))
        job.is_made_up = is_denied and not self._quorums.exceeds_malevolent(holders)
        return self._finish(key, job, success=False)

    def _on_chunk(self, key: JobKey, job: Job, server: int, reply: SyncReply, now: float) -> Finished | None:
        if job.record is not None:
            return None
        vote = _vote_on_chunk(reply)
        if reply.rows and reply.known:
            self._hold_chunk(job, server, vote, reply)
        elif reply.known and vote == rows_digest((), False):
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
        if not job.votes[vote] & ~job.sources:
            job.sources = 0
        source = servers_of(job.votes[vote] & ~job.sources)[0]
        job.sources |= 1 << source
        job.votes[vote] &= ~(1 << source)
        self._ask(key, job, source, whole=True, now=now)
        return None

    def _hold_chunk(self, job: Job, server: int, vote: bytes, reply: SyncReply) -> None:
        """Keep rows until others agree, if they were asked for and there is room; else they are asked for again.

        There is always room for one chunk.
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
        """The hosts lack the base or the target: try a base that everybody has, then give up."""
        job.bases.pop(0)
        if not job.bases:
            return self._finish(key, job, success=False)
        self._let_go(job)
        job.after = b""
        self._ask_anew(key, job, now)
        return None

    def _take_chunk(self, key: JobKey, job: Job, rows: Rows, more: bool, now: float) -> Finished | None:
        job.give_up = now + GIVE_UP_S
        self._drop_chunks(job)
        size = _bytes_of(rows)
        if job.after or more:
            if not self._store.has_room(job.size + size):
                return self._finish(key, job, success=False)
            if not self._claim_large(key, job):
                return self._finish(key, job, success=True)  # its requests will wait for the other job
        self.bytes += size
        if job.building is not None:
            self._store.extend(job.building, rows)
        else:
            job.rows.update(rows)
            job.size += size
            self._held_bytes += size
            if more and job.size > self._limits.staged_bytes_max - self._held_bytes:
                if not job.is_whole_state():
                    return self._next_base(key, job, now)  # what is built is a whole state
                building = self._store.build(job.obj)
                self._store.extend(building, job.rows.items())
                self._let_go(job)
                job.building = building
        if more and rows:
            job.after = rows[-1][0]
            self._ask_anew(key, job, now)
            return None
        return self._finish(key, job, success=self._keep(job))

    def _claim_large(self, key: JobKey, job: Job) -> bool:
        """A client may have one large version of an object fetched at a time; whether that is this job's."""
        return job.asker == OWN or self._large.setdefault((job.asker, job.obj), key) == key

    def _ask_anew(self, key: JobKey, job: Job, now: float) -> None:
        """Ask another question; what still comes in reply to the one before must not count for it."""
        self._forget_numbers(job)
        self._drop_chunks(job)
        job.restart()
        self._ask_enough(key, job, now)

    def _forget_numbers(self, job: Job) -> None:
        for number in job.numbers:
            self._numbers.pop(number, None)
        job.numbers.clear()

    def _keep(self, job: Job) -> bool:
        try:
            return self._add(job)
        except ObjectDamaged:
            return False

    def _add(self, job: Job) -> bool:
        is_whole = job.building is None and job.is_whole_state()
        if is_whole and self._store.outgrows(job.obj, self._limits.staged_bytes_max // _LARGE_STATE_DIVISOR):
            # the way from a large state to a small one takes as much memory as the other way around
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

    def _let_go(self, job: Job) -> None:
        """Forget what has come so far."""
        self._held_bytes -= job.size
        job.size = 0
        job.rows.clear()
        if job.building is not None:
            self._store.give_up(job.building)
            job.building = None

    def _finish(self, key: JobKey, job: Job, success: bool) -> Finished:
        del self._jobs[key]
        self._jobs_of[job.asker] -= 1
        if self._large.get((job.asker, job.obj)) == key:
            del self._large[job.asker, job.obj]
        self._forget_numbers(job)
        self._drop_chunks(job)
        self._let_go(job)
        self.completed += success
        return Finished(job, success)
