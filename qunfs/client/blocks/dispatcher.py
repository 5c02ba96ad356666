"""The block client's state machine, without I/O: server choice, failover and completion of operations.

An operation has one *job* for each block.  A PUT needs several servers to store the block.  A GET needs only one reply,
since the block's name is its hash and so exposes a lie.  A *direct* job is meant for one particular server, and cannot
fail over.  After every event that affects a job, ``_advance`` finishes it or queues it for more servers.

There is one queue (*lane*) for each server and kind of request.  The driver takes requests from the lanes as fast as
the sockets accept them.  A lane is *late* if its server takes much longer than the others, and its jobs then also go to
the next server.  A fixed timeout would not do: on a slow link every server would look late, and the extra requests
would slow the link further.  A lane is *silent* if it lags so much that no reply is expected any longer.

The time that a lane waits because this client's own link is full is *excused*: it does not count as the server's lag.
A *ping* is a USAGE query that the dispatcher sends itself, to learn a server's free space and round trip.

A server that lacks many blocks in a row becomes a suspect.  Only ``status --verbose`` and ``--json`` show that, because
writers also pass over a server that is merely slow.
"""

import errno
import math
from collections import Counter
from dataclasses import dataclass
from typing import Any, Final

from qunfs.client.blocks.request_queue import BlockJob, RequestQueue
from qunfs.client.blocks.timing import Timing
from qunfs.net.blocks import messages, placing
from qunfs.net.blocks.messages import GET, KINDS, MORE, NOTICE, PUT, QUESTION, BlockStatus, SpaceNotice, Usage, Verb
from qunfs.net.blocks.names import name_of
from qunfs.protocol.client.state_machine import Completion, Output
from qunfs.protocol.model.errors import MalformedMessage, Moved
from qunfs.protocol.model.evidence import Evidence, SuspicionReason
from qunfs.protocol.model.quorum import QuorumSystem

TICK_S: Final = 0.05
FEW: Final = 4
"""Operations of at most this many blocks are urgent: they overtake larger ones."""
_USAGE_EVERY_S: Final = 5.0
_PING_EVERY_S: Final = 0.5
_SLOWER_MAX: Final = 4
"""A server lags once it takes this many times as long as is usual."""
_COMMON_WAIT_MAX_S: Final = 2.5
"""Limit on the usual wait, so that timeouts still expire if many servers hang."""
_MISSES_MAX: Final = 8
"""Number of consecutive missing blocks at which a server becomes a suspect."""
_DIRECT_S: Final = 15.0
"""Lag after which a request to one specific server fails, for which there is no failover."""
_FAILURE_DELAY_S: Final = 30.0
"""How long a failure is deferred for a server that is still replying, but only to older requests."""


@dataclass(slots=True)
class _Operation:
    jobs: list[BlockJob]
    left: int
    """Number of jobs that have not finished."""
    began: float


class Dispatcher:
    """The scheduler of block requests.  An operation completes with the list of its jobs' results, or an OSError."""

    def __init__(self, quorums: QuorumSystem) -> None:
        self.wall_ns = 0
        self.may_wait = True
        """If false, a GET fails once a quorum denies having the block, although a slow server may have it."""
        self.evidence: Final = Evidence(quorums)
        self.counters: Final = Counter(blocks_put=0, blocks_got=0, block_requests=0, block_servers_late=0)
        self.usages: Final[dict[int, Usage]] = {}
        self.left: Final[dict[int, SpaceNotice | None]] = {}
        """Map from each connected server to its latest free-space notice, or None before the first."""
        self.space = math.inf
        """Number of bytes that can still be stored, according to those notices."""
        self._notices = [0] * quorums.n
        """For each server, the number of free-space notices since its last reply to USAGE."""
        self.sending: Final[set[int]] = set()
        """Servers for which :meth:`next_request` may have a request."""
        self._quorums = quorums
        self._copies = placing.copies(quorums)
        self._lanes = [[RequestQueue(server, kind) for server in range(quorums.n)] for kind in KINDS]
        self._busy: dict[RequestQueue, None] = {}
        """The lanes that may have requests, as an ordered set."""
        self._timing = Timing(quorums)
        self._carried: dict[int, int] = {}
        """Map from each server on another machine to the bytes that its connection has carried."""
        self._carried_total = 0
        self.excused_s: Final = [0.0] * quorums.n
        """Total time for which each server's transfers were queued on this client's link."""
        self._gets: dict[bytes, BlockJob] = {}
        """Map from a block's name to the GET that others of the same block follow."""
        self._up: set[int] = set()
        self._awaited: dict[int, float] = {}
        """Map from each disconnected server to the time until which jobs meant only for it wait for it to reconnect."""
        self._silent: set[RequestQueue] = set()
        self._misses = [0] * quorums.n
        """For each server, the number of consecutive blocks that it lacked although it was preferred for them."""
        self._operations: dict[int, _Operation] = {}
        self._completions: list[Completion] = []
        self._ticket = 0
        self._now = self._ticked = self._pinged = 0.0

    # ---- Interface for the driver

    def submit(self, jobs: list[BlockJob], now: float) -> int:
        """Begin an operation of at least one job, and return its ticket."""
        self._advance_clock(now)
        if self._carried and not self._operations:
            self._ping(_PING_EVERY_S)
        self._ticket += 1
        self._operations[self._ticket] = _Operation(jobs, len(jobs), now)
        for job in jobs:
            job.ticket = self._ticket
            job.began = now
            self._start(job, urgent=len(jobs) <= FEW)
        return self._ticket

    def successor(self, quorums: QuorumSystem) -> Dispatcher:
        """Return a dispatcher for a new set of servers.  It fails this dispatcher's operations with Moved."""
        new = Dispatcher(quorums)
        new._ticket = self._ticket
        new.counters.update(self.counters)
        new._completions = [Completion(ticket, None, Moved()) for ticket in self._operations]
        return new

    def cancel(self, ticket: int, _now: float, /) -> None:
        """Abandon an operation, and withdraw its unsent requests."""
        operation = self._operations.pop(ticket, None)
        if operation is None:
            return
        for job in reversed(operation.jobs):
            if self._gets.get(job.name) is job:
                del self._gets[job.name]
            if not job.over:
                self._drop(job)

    def carried(self, server: int, count: int) -> None:
        """Record how many bytes a connection to another machine has delivered so far, in both directions."""
        self._carried_total += max(0, count - self._carried.get(server, 0))
        self._carried[server] = count

    def idle_round_trip_s(self, server: int) -> float:
        """Return a server's latest round trip while no blocks were on their way."""
        return self._timing.idle_round_trip_s(server)

    def next_request(self, server: int) -> tuple[bytes, bytes] | None:
        """Return the header and body of the next frame for a server, if any, and count it as sent."""
        for kind in (QUESTION, GET, PUT):
            lane = self._lanes[kind][server]
            if lane.can_send():
                job = lane.take()
                if len(lane.sent) == 1 and not job.direct and self._carried:
                    lane.timed = job, len(job.body), self._now
                self.counters["block_requests"] += 1
                detail = job.verb | (MORE if kind == PUT and lane.can_send() else 0)
                return bytes((kind, detail)) + job.name, job.body
        self.sending.discard(server)
        return None

    def take_output(self) -> Output:
        """Return the completed operations.  The list of messages is empty: use :meth:`next_request` for those."""
        completions = self._completions
        self._completions = []
        return [], completions

    def connected(self, server: int, now: float, /) -> None:
        """Handle a new connection: request the server's usage, and dispatch the waiting jobs."""
        self._advance_clock(now)
        self._up.add(server)
        self._awaited.pop(server, None)
        self.left[server] = None
        self._notices[server] = 0
        self._count_space()
        self._ask_usage(server)
        self._advance_all()

    def await_return(self, server: int, now: float) -> None:
        """Let the jobs meant only for this server wait up to ``_DIRECT_S`` for it to reconnect after a brief outage.

        Call this before :meth:`disconnected`.
        """
        self._awaited[server] = now + _DIRECT_S

    def await_no_more(self, server: int) -> None:
        """Stop waiting for a disconnected server to reconnect, so that the jobs meant only for it fail."""
        if self._awaited.pop(server, None) is not None:
            self._advance_all()

    def disconnected(self, server: int, now: float, /) -> None:
        """Handle a lost connection: dispatch again the jobs that were queued or in flight on it."""
        self._advance_clock(now)
        self._up.discard(server)
        self.sending.discard(server)
        self.usages.pop(server, None)
        self.left.pop(server, None)
        self._count_space()
        for lanes in self._lanes:
            jobs = lanes[server].jobs()
            lanes[server].clear()
            for job in jobs:
                lanes[server].avoid(now)
                job.pending.discard(server)
                job.late.add(server)  # Otherwise a server could stall the job for ever by disconnecting repeatedly.
                self._advance(job)

    def receive(self, server: int, payload: bytes, now: float, /) -> None:
        """Handle a reply or a free-space notice from a server.  Raise MalformedMessage if it is invalid."""
        self._advance_clock(now)
        if payload and payload[0] == NOTICE:
            self._take_notice_untrusted(server, payload)
            return
        kind, status, body = messages.parse_reply_untrusted(payload)
        lane = self._lanes[kind][server]
        if not lane.sent:
            raise MalformedMessage("a reply without a request")
        status, result = self._checked_untrusted(server, lane.sent[0], status, body)
        waited_s = lane.quiet_s
        job = lane.answered(lane.allowed_s)
        if self._carried:
            self._time_reply(lane, job, status, len(body), waited_s)
        if lane.unsent:
            self.sending.add(server)
        if job.over:
            return
        job.pending.discard(server)
        job.answered = now
        job.excused_s = tuple(self.excused_s)
        if status == BlockStatus.OK:
            job.taken.add(server)
            job.result = result
        else:
            job.refusals[server] = status
        self._advance(job)

    def tick(self, now: float, /) -> None:
        """Run the timers: fail over from late servers, and periodically request each server's usage."""
        self._advance_clock(now)
        self._ticked = now
        self._busy = {lane: None for lane in self._busy if lane.sent or lane.unsent}
        self._allow_for_link()
        self._silent = {lane for lane in self._silent if lane.is_silent()}
        for lane in list(self._busy):
            self._check_lane(lane)
        for server in [server for server, until in self._awaited.items() if until <= now]:
            self.await_no_more(server)
        self._ping(_USAGE_EVERY_S)

    def next_tick(self) -> float:
        """Return the time at which :meth:`tick` is next due."""
        is_idle = not self._operations and self._busy.keys() <= self._silent
        return self._pinged + _USAGE_EVERY_S if is_idle else self._ticked + TICK_S

    def overdue(self, since: float, /) -> list[float]:
        """Return the start times of the unfinished operations that began at or before ``since``."""
        return [operation.began for operation in self._operations.values() if operation.began <= since]

    def missing(self) -> list[int]:
        """Return the servers that are disconnected or late."""
        stalled = {lane.server for lane in self._busy if lane.stalled}
        return [server for server in range(self._quorums.n) if server in stalled or server not in self._up]

    # ---- Jobs

    def _start(self, job: BlockJob, urgent: bool) -> None:
        """Dispatch a job, unless it is a GET of a block that an unfinished operation awaits or has received."""
        first = job
        if job.kind == GET and not job.direct:
            first = self._gets.setdefault(job.name, job)
        job.follows = first is not job
        if not job.follows:
            self._advance(job, urgent)
        elif first.over:
            job.result = first.result
            self._end(job)
        else:
            first.followers.append(job)
            for lane in self._lanes[GET]:
                if first in lane.unsent:
                    lane.add(first, urgent=urgent)

    def _advance_all(self) -> None:
        for operation in list(self._operations.values()):
            for job in operation.jobs:
                self._advance(job)

    def _advance(self, job: BlockJob, urgent: bool = False) -> None:
        """Finish a job if enough servers have succeeded.  Otherwise queue it for more servers or fail it, as needed."""
        if job.over or job.follows:
            return
        needed = self._copies if job.kind == PUT and not job.direct else 1
        lacking = needed - len(job.taken)
        if not lacking:
            self._note_success(job)
            self._end(job)
            return
        if self._needs_another_server(job, lacking):
            for server in self._candidates(job):
                self._enqueue(job, self._lanes[job.kind][server], urgent)
                if not self._needs_another_server(job, lacking):
                    break
        if job.direct:
            self._settle_direct(job)
        elif job.refusals and not self._has_hope(job):
            self._settle(job)

    def _needs_another_server(self, job: BlockJob, lacking: int) -> bool:
        """Return whether to send a job to one more server.

        At most t spare requests go to responsive servers: if all are merely slow, more would make that worse.
        """
        if len(job.pending - job.late) >= lacking:
            return False
        alive = [server for server in job.pending if not self._lanes[job.kind][server].is_silent()]
        return len(alive) < lacking + self._quorums.t

    def _candidates(self, job: BlockJob) -> list[int]:
        """Return the connected servers that have not yet been tried for a job, best first."""
        lanes = self._lanes[job.kind]
        now = self._now
        is_proven = self.evidence.is_proven
        unasked = self._up.difference(job.pending, job.taken, job.refusals)
        order = job.order
        if self._carried and not job.direct:  # Only servers on other machines differ much in distance.
            order = self._timing.ordered(job.kind, order)
        servers = [server for server in order if server in unasked]
        # Proven liars come last, and before them the servers that are late, or recently were.
        return sorted(servers, key=lambda s: (is_proven(s), lanes[s].stalled, now < lanes[s].avoided_until))

    def _enqueue(self, job: BlockJob, lane: RequestQueue, urgent: bool) -> None:
        lane.add(job, urgent=urgent)
        job.pending.add(lane.server)
        if lane.stalled:
            job.late.add(lane.server)
        self._busy[lane] = None
        self.sending.add(lane.server)

    def _has_hope(self, job: BlockJob) -> bool:
        """Return whether a pending server may still reply.  Even the last copy of a block is worth waiting for."""
        lanes = self._lanes[job.kind]
        if not self.may_wait:
            return False
        alive = [server for server in job.pending if not lanes[server].is_silent()]
        waited_s = self._now - job.answered
        return any(waited_s - (self.excused_s[s] - job.excused_s[s]) < _FAILURE_DELAY_S for s in alive)

    def _settle(self, job: BlockJob) -> None:
        """Fail a job if enough servers have refused it.  A PUT that may use reserved space first retries with it."""
        if job.kind == GET and placing.is_gone(self._quorums, len(job.refusals)):
            self._fail(job, placing.error_of(placing.believed_denial(self._quorums, job.refusals.values())))
        elif job.kind == PUT and placing.is_refused(self._quorums, len(job.taken), len(job.refusals)):
            if job.verb == job.overcommit:
                self._fail(job, placing.error_of(placing.believed_refusal(self._quorums, job.refusals.values())))
            else:  # Use reserved space only now, or it would be consumed while other servers still have free space.
                job.verb = job.overcommit
                job.refusals.clear()
                self._advance(job)

    def _settle_direct(self, job: BlockJob) -> None:
        """End a single-server job if the server has refused it, stayed disconnected or timed out."""
        (server,) = job.order
        lane = self._lanes[job.kind][server]
        if not job.pending:
            job.awaited_until = min(job.awaited_until, self._awaited.get(server, self._now))
        is_gone = not job.pending and job.awaited_until <= self._now
        if job.kind == GET and job.refusals.get(server) == BlockStatus.MISSING:
            self._end(job)
        elif job.refusals:
            self._fail(job, placing.error_of(job.refusals[server]))
        elif is_gone or lane.lag_s(lane.allowed_s) > _DIRECT_S:
            self._fail(job, OSError(errno.EHOSTUNREACH, f"block server {server} does not answer: see its log"))

    def _end(self, job: BlockJob) -> None:
        """Finish a job that has succeeded, and its operation if it was the last."""
        self._drop(job)
        operation = self._operations.get(job.ticket)
        if operation is not None:
            operation.left -= 1
            # Progress restarts the operation's age, so that one slow server does not make its caller look stalled.
            # _settle_direct() limits that server's lag.
            if job.direct:
                operation.began = self._now
            if not operation.left:
                self.cancel(job.ticket, self._now)
                self._completions.append(Completion(job.ticket, [one.result for one in operation.jobs], None))

    def _fail(self, job: BlockJob, error: OSError) -> None:
        """Fail a job's whole operation.  The dispatcher's own requests have no ticket, and fail unnoticed."""
        if job.ticket:
            self.cancel(job.ticket, self._now)
            self._completions.append(Completion(job.ticket, error, None))

    def _drop(self, job: BlockJob) -> None:
        """Stop working on a job.  The GETs that followed it take its result, or one of them takes its place."""
        job.over = True
        if job.kind == PUT:
            job.body = b""  # Free the block, because a silent server's queue keeps the job alive.
        for server in job.pending:
            self._lanes[job.kind][server].withdraw(job)
        while job.followers:
            follower = job.followers.pop()
            if not follower.over:
                self._start(follower, urgent=True)

    def _ping(self, every_s: float) -> None:
        """Request every server's usage, unless that was done within ``every_s``."""
        if self._now >= self._pinged + every_s:
            self._pinged = self._now
            for server in self._up:
                self._ask_usage(server)

    def _ask_usage(self, server: int) -> None:
        lane = self._lanes[QUESTION][server]
        if not lane.sent and not lane.unsent:
            if server in self._carried:
                self._timing.pinged(server, not self._operations, self._now)
            question = messages.pack_question(time_ns=messages.WATCH)
            self._advance(BlockJob(QUESTION, b"", question, [server], Verb.USAGE, direct=True, began=self._now))

    # ---- Servers

    def _take_notice_untrusted(self, server: int, payload: bytes) -> None:
        self._notices[server] += 1
        if self._notices[server] > messages.NOTICES_MAX:
            raise MalformedMessage("too many notices of free space")
        self.left[server] = messages.parse_notice_untrusted(payload)
        self._count_space()

    def _count_space(self) -> None:
        self.space = placing.space_left(self._quorums, list(self.left.values()))

    def _checked_untrusted(self, server: int, job: BlockJob, status: int, body: memoryview) -> tuple[int, Any]:
        """Verify a reply, and return its status and result.  A wrong block is noted as a lie and counts as missing."""
        if status != BlockStatus.OK or job.kind == PUT:
            return status, None
        if job.kind == QUESTION:
            answer = messages.parse_answer_untrusted(job.verb, job.body, body)
            if isinstance(answer, Usage):
                self.usages[server] = answer
                self._notices[server] = 0
            return status, answer
        if name_of(body) == job.name:
            return status, body
        self.evidence.note(server, SuspicionReason.WRONG_BLOCK, self.wall_ns)
        return BlockStatus.MISSING, None

    def _note_success(self, job: BlockJob) -> None:
        """Count a finished job, and penalise the preferred servers that refused it although others succeeded."""
        if job.direct:
            return
        self.counters["blocks_put" if job.kind == PUT else "blocks_got"] += 1
        for server in job.order[: self._copies]:
            if job.kind == GET and server in job.taken:
                self._misses[server] = 0
            elif job.kind == GET and server in job.refusals:
                self._note_miss(server)
            elif server in job.refusals:
                self._lanes[PUT][server].avoid(self._now)

    def _note_miss(self, server: int) -> None:
        self._misses[server] += 1
        if self._misses[server] >= _MISSES_MAX and not self.evidence.is_proven(server):
            self.evidence.note(server, SuspicionReason.MISSING_BLOCKS, self.wall_ns)
            self._lanes[GET][server].avoid(self._now)

    def _advance_clock(self, now: float) -> None:
        """Advance the clock, and add the elapsed time to the wait of each busy queue.

        The step is capped, because a long gap means that this process was busy or stopped, which is no server's fault.
        """
        passed = min(now - self._now, 2 * TICK_S)
        self._now = now
        if passed <= 0:
            return
        for lane in self._busy:
            if lane.sent or lane.unsent:
                lane.quiet_s += passed

    def _time_reply(self, lane: RequestQueue, job: BlockJob, status: int, size: int, waited_s: float) -> None:
        """Use a reply to measure its server's round trip and transfer rate."""
        server = lane.server
        questions = self._lanes[QUESTION][lane.server]
        if not job.ticket and self._timing.echoed(server, self._now):
            self._ask_usage(server)
        if lane.timed and lane.timed[0] is job:
            _, sent, began = lane.timed
            lane.timed = None
            if status == BlockStatus.OK:
                self._timing.transferred(server, job.kind, sent or size, self._now - began, self._now)
        elif job.kind == GET and status == BlockStatus.OK and not job.direct:  # PUTs are acknowledged in groups.
            self._timing.transferred(server, GET, size, waited_s, self._now, is_first=False)
        if questions.sent and job.began <= questions.sent[0].began:  # A query cannot overtake earlier blocks.
            questions.excused_s = questions.quiet_s

    def _allow_for_link(self) -> None:
        """Work out how much of each queue's wait is not its server's fault.

        Each lane gets its ``allowed_s``, a multiple of the wait that is usual among all servers.  A lane to another
        machine is also excused for the time that its bytes spent queued on this client's link.
        """
        timing = self._timing
        share_min = 1 / (_SLOWER_MAX * self._quorums.n)
        # A ping behind blocks on its own connection says nothing about the wait for a first byte on another.
        idle = self._up - {lane.server for lane in self._busy if lane.kind != QUESTION}
        first_byte_s = 0.001 + min(timing.queueing_s(idle, self._now), _COMMON_WAIT_MAX_S)
        # Each server may take several times as long as is usual among all of them.
        for lanes in self._lanes:
            usual_s = timing.usual(max(lane.pace_s, lane.quiet_s, timing.distances_s[lane.server]) for lane in lanes)
            for lane in lanes:
                lane.allowed_s = first_byte_s + _SLOWER_MAX * min(usual_s, _COMMON_WAIT_MAX_S)
        queueing_s = min(timing.queueing_s(self._up, self._now), _COMMON_WAIT_MAX_S)
        # Remote servers share this client's link, so a lane is also excused while the link is busy.
        remote = [lane for lane in self._busy if lane.server in self._carried and lane not in self._silent]
        for lane in remote:
            more_s = lane.excuse(self._carried[lane.server], self._carried_total, share_min, queueing_s)
            if lane.kind != QUESTION:
                self.excused_s[lane.server] += more_s
                if lane.quiet_s >= TICK_S and self._operations:  # Pings load the link, so hurry only before a failover.
                    is_close = not lane.stalled and lane.is_late(lane.allowed_s - 3 * TICK_S)
                    self._ping(TICK_S if is_close else _PING_EVERY_S)

    def _check_lane(self, lane: RequestQueue) -> None:
        """Fail over the jobs of a queue whose server has become late or silent."""
        if lane.is_silent():
            if lane not in self._silent:
                self._silent.add(lane)
                self.evidence.note(lane.server, SuspicionReason.SILENT, self.wall_ns)
        elif lane.stalled or not lane.is_late(lane.allowed_s):
            return
        if not lane.stalled:
            lane.stalled = True
            lane.avoid(self._now)
            self.counters["block_servers_late"] += 1
        for job in lane.jobs():
            job.late.add(lane.server)
            self._advance(job)
