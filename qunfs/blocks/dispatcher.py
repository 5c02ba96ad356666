"""The client of the block servers without I/O: whom to ask for each block, who steps in, and when it is over.

An operation has one job for each block.  Whenever something happens to a job, ``_advance`` ends it or puts it into the
lanes of more servers.  The driver takes requests out of the lanes as fast as the sockets take them.
"""

import errno
import math
from collections import Counter
from dataclasses import dataclass
from statistics import median_low
from typing import Any, Final

from qunfs.blocks import messages, placing
from qunfs.blocks.lanes import Job, Lane
from qunfs.blocks.messages import GET, KINDS, MORE, NOTICE, PUT, QUESTION, Left, Status, Usage, Verb
from qunfs.blocks.names import name_of
from qunfs.protocol.client.state_machine import Completion, Output
from qunfs.protocol.model.errors import MalformedMessage, Moved
from qunfs.protocol.model.evidence import Evidence, Ground
from qunfs.protocol.model.quorum import QuorumSystem

TICK_S: Final = 0.05
FEW: Final = 4
"""An operation of no more blocks goes ahead of large ones."""
_OVERTAKEN_S: Final = 1.0
"""But not ahead of one that has waited so long."""
_USAGE_EVERY_S: Final = 5.0
_MISSES_MAX: Final = 8
"""Blocks in a row that a server may lack before it is suspected."""
_DIRECT_S: Final = 15.0
"""How long a server may be quiet when nobody can step in for it."""
_HOPE_S: Final = 30.0
"""How long an error is held back for a server that keeps answering, but only older requests."""


@dataclass(slots=True)
class _Operation:
    jobs: list[Job]
    left: int
    began: float


class Dispatcher:
    """The result of a completion is the list of its jobs' results, or an OSError."""

    def __init__(self, quorums: QuorumSystem) -> None:
        self.wall_ns = 0
        self.has_patience = True
        """A dispatcher without patience gives a block up once a quorum denies it, though a slow server may have it."""
        self.evidence: Final = Evidence(quorums)
        self.counters: Final = Counter(blocks_put=0, blocks_got=0, block_requests=0, block_servers_late=0)
        self.usages: Final[dict[int, Usage]] = {}
        self.left: Final[dict[int, Left | None]] = {}
        """The last notice of each server that is connected."""
        self.space = math.inf
        """The bytes that can be stored, by those."""
        self._notices = [0] * quorums.n
        self.sending: Final[set[int]] = set()
        """Servers for which :meth:`next_request` may have something."""
        self._quorums, self._copies = quorums, placing.copies(quorums)
        self._lanes = [[Lane(server, kind) for server in range(quorums.n)] for kind in KINDS]
        self._busy: dict[Lane, None] = {}
        self._allowed_s = [0.0 for _ in KINDS]
        self._up: set[int] = set()
        self._awaited: dict[int, float] = {}
        """Until when direct jobs wait for servers whose connection is gone."""
        self._silent: set[Lane] = set()
        self._misses = [0] * quorums.n
        self._operations: dict[int, _Operation] = {}
        self._completions: list[Completion] = []
        self._ticket = 0
        self._now = self._ticked = self._usage_due = 0.0

    # ---- for the driver

    def submit(self, jobs: list[Job], now: float) -> int:
        """Begin an operation of at least one job, and return its ticket."""
        self._pass_time(now)
        self._ticket += 1
        self._operations[self._ticket] = _Operation(jobs, len(jobs), now)
        for job in jobs:
            job.ticket, job.began = self._ticket, now
            self._advance(job, urgent=len(jobs) <= FEW)
        return self._ticket

    def successor(self, quorums: QuorumSystem) -> "Dispatcher":
        """Return a dispatcher for other servers.  It completes this one's operations with Moved."""
        new = Dispatcher(quorums)
        new._ticket = self._ticket
        new.counters.update(self.counters)
        new._completions = [Completion(ticket, None, Moved()) for ticket in self._operations]
        return new

    def cancel(self, ticket: int, _now: float, /) -> None:
        """Nobody waits for an operation any more."""
        operation = self._operations.pop(ticket, None)
        for job in operation.jobs if operation else ():
            self._drop(job)

    def next_request(self, server: int) -> tuple[bytes, bytes] | None:
        """Head and body of a frame, which counts as sent."""
        for kind in (QUESTION, GET, PUT):
            lane = self._lanes[kind][server]
            if lane.can_send():
                job, _ = lane.unsent.popitem(last=False)
                lane.sent.append(job)
                self.counters["block_requests"] += 1
                detail = job.verb | (MORE if kind == PUT and lane.can_send() else 0)
                return bytes((kind, detail)) + job.name, job.body
        self.sending.discard(server)
        return None

    def take_output(self) -> Output:
        """What is complete; requests are fetched one by one."""
        completions, self._completions = self._completions, []
        return [], completions

    def connected(self, server: int, now: float, /) -> None:
        """A connection is up."""
        self._pass_time(now)
        self._up.add(server)
        self._awaited.pop(server, None)
        self.left[server], self._notices[server] = None, 0
        self._count_space()
        self._ask_usage(server)
        self._advance_all()

    def await_return(self, server: int, now: float) -> None:
        """Before :meth:`disconnected`: the network may only be cut, so the server gets the time of a quiet one."""
        self._awaited[server] = now + _DIRECT_S

    def await_no_more(self, server: int) -> None:
        """Direct jobs for a server without a connection fail from now on."""
        if self._awaited.pop(server, None) is not None:
            self._advance_all()

    def disconnected(self, server: int, now: float, /) -> None:
        """A connection is gone, and with it what was asked there."""
        self._pass_time(now)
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
                job.late.add(server)  # or hanging up again and again would hold the job for ever
                self._advance(job)

    def receive(self, server: int, payload: bytes, now: float, /) -> None:
        """Take in a reply.  Raises MalformedMessage."""
        self._pass_time(now)
        if payload and payload[0] == NOTICE:
            self._take_notice_untrusted(server, payload)
            return
        kind, status, body = messages.parse_reply_untrusted(payload)
        lane = self._lanes[kind][server]
        if not lane.sent:
            raise MalformedMessage("a reply to nothing")
        status, result = self._checked_untrusted(server, lane.sent[0], status, body)
        job = lane.answered(self._allowed_s[kind])
        if lane.unsent:
            self.sending.add(server)
        if job.over:
            return
        job.pending.discard(server)
        job.answered = now
        if status == Status.OK:
            job.taken.add(server)
            job.result = result
        else:
            job.refusals[server] = status
        self._advance(job)

    def tick(self, now: float, /) -> None:
        """Look for servers that are late."""
        self._pass_time(now)
        self._ticked = now
        self._allowed_s = [0.001 + 4 * median_low(lane.pace_s for lane in lanes) for lanes in self._lanes]
        self._busy = {lane: None for lane in self._busy if lane.sent or lane.unsent}
        self._silent = {lane for lane in self._silent if lane.is_silent()}
        for lane in list(self._busy):
            self._look_at(lane)
        for server in [server for server, until in self._awaited.items() if until <= now]:
            self.await_no_more(server)
        if now >= self._usage_due:
            self._usage_due = now + _USAGE_EVERY_S
            for server in self._up:
                self._ask_usage(server)

    def next_tick(self) -> float:
        """When there is something to do next."""
        is_idle = not self._operations and self._busy.keys() <= self._silent
        return self._usage_due if is_idle else self._ticked + TICK_S

    def overdue(self, since: float, /) -> list[float]:
        """When the operations were begun that are older than a time."""
        return [operation.began for operation in self._operations.values() if operation.began <= since]

    def missing(self) -> list[int]:
        """The servers that are out of reach or late."""
        stalled = {lane.server for lane in self._busy if lane.stalled}
        return [server for server in range(self._quorums.n) if server in stalled or server not in self._up]

    # ---- jobs

    def _advance_all(self) -> None:
        for operation in list(self._operations.values()):
            for job in operation.jobs:
                self._advance(job)

    def _advance(self, job: Job, urgent: bool = False) -> None:
        if job.over:
            return
        lacking = (self._copies if job.kind == PUT and not job.direct else 1) - len(job.taken)
        if not lacking:
            self._note_success(job)
            self._end(job)
            return
        if self._wants_another(job, lacking):
            for server in self._candidates(job):
                self._enqueue(job, self._lanes[job.kind][server], urgent)
                if not self._wants_another(job, lacking):
                    break
        if job.direct:
            self._settle_direct(job)
        elif job.refusals and not self._has_hope(job):
            self._settle(job)

    def _wants_another(self, job: Job, lacking: int) -> bool:
        """When all are merely slow, more copies make it worse: t spare ones are enough."""
        if len(job.pending - job.late) >= lacking:
            return False
        alive = [server for server in job.pending if not self._lanes[job.kind][server].is_silent()]
        return len(alive) < lacking + self._quorums.t

    def _candidates(self, job: Job) -> list[int]:
        """Who can still be asked, the best first."""
        lanes, now, is_proven = self._lanes[job.kind], self._now, self.evidence.is_proven
        unasked = self._up.difference(job.pending, job.taken, job.refusals)
        servers = [server for server in job.order if server in unasked]
        return sorted(servers, key=lambda s: (is_proven(s), lanes[s].stalled, now < lanes[s].avoided_until))

    def _enqueue(self, job: Job, lane: Lane, urgent: bool) -> None:
        lane.unsent[job] = None
        if job.has_priority or (urgent and next(iter(lane.unsent)).began > self._now - _OVERTAKEN_S):
            lane.unsent.move_to_end(job, last=False)
        job.pending.add(lane.server)
        if lane.stalled:
            job.late.add(lane.server)
        self._busy[lane] = None
        self.sending.add(lane.server)

    def _has_hope(self, job: Job) -> bool:
        """Whether somebody may yet answer: even a last copy is worth waiting for."""
        lanes = self._lanes[job.kind]
        if not self.has_patience:
            return False
        return self._now - job.answered < _HOPE_S and any(not lanes[server].is_silent() for server in job.pending)

    def _settle(self, job: Job) -> None:
        if job.kind == GET and placing.is_gone(self._quorums, len(job.refusals)):
            self._fail(job, placing.error_of(placing.believed_denial(self._quorums, job.refusals.values())))
        elif job.kind == PUT and placing.is_refused(self._quorums, len(job.taken), len(job.refusals)):
            if job.verb == job.draw:
                self._fail(job, placing.error_of(placing.believed_refusal(self._quorums, job.refusals.values())))
            else:  # only now, or reserves would be used while other servers have space
                job.verb = job.draw
                job.refusals.clear()
                self._advance(job)

    def _settle_direct(self, job: Job) -> None:
        (server,) = job.order
        if not job.pending:
            job.awaited_until = min(job.awaited_until, self._awaited.get(server, self._now))
        is_gone = not job.pending and job.awaited_until <= self._now
        if job.kind == GET and job.refusals.get(server) == Status.MISSING:
            self._end(job)
        elif job.refusals:
            self._fail(job, placing.error_of(job.refusals[server]))
        elif is_gone or self._lanes[job.kind][server].quiet_s > _DIRECT_S:
            self._fail(job, OSError(errno.EHOSTUNREACH, f"block server {server} does not answer: see its log"))

    def _end(self, job: Job) -> None:
        self._drop(job)
        operation = self._operations.get(job.ticket)
        if operation is not None:
            operation.left -= 1
            if not operation.left:
                del self._operations[job.ticket]
                self._completions.append(Completion(job.ticket, [one.result for one in operation.jobs], None))

    def _fail(self, job: Job, error: OSError) -> None:
        if job.ticket:
            self.cancel(job.ticket, self._now)
            self._completions.append(Completion(job.ticket, error, None))

    def _drop(self, job: Job) -> None:
        job.over = True
        if job.kind == PUT:
            job.body = b""  # a silent server's lane keeps the job
        for server in job.pending:
            self._lanes[job.kind][server].unsent.pop(job, None)

    def _ask_usage(self, server: int) -> None:
        lane = self._lanes[QUESTION][server]
        if not lane.sent and not lane.unsent:
            question = messages.pack_question(time_ns=messages.WATCH)
            self._advance(Job(QUESTION, b"", question, [server], Verb.USAGE, direct=True))

    # ---- servers

    def _take_notice_untrusted(self, server: int, payload: bytes) -> None:
        self._notices[server] += 1
        if self._notices[server] > messages.NOTICES_MAX:
            raise MalformedMessage("too many notices")
        self.left[server] = messages.parse_notice_untrusted(payload)
        self._count_space()

    def _count_space(self) -> None:
        self.space = placing.space_left(self._quorums, list(self.left.values()))

    def _checked_untrusted(self, server: int, job: Job, status: int, body: memoryview) -> tuple[int, Any]:
        if status != Status.OK or job.kind == PUT:
            return status, None
        if job.kind == QUESTION:
            answer = messages.parse_answer_untrusted(job.verb, job.body, body)
            if isinstance(answer, Usage):
                self.usages[server], self._notices[server] = answer, 0
            return status, answer
        if name_of(body) == job.name:
            return status, body
        self.evidence.note(server, Ground.WRONG_BLOCK, self.wall_ns)
        return Status.MISSING, None

    def _note_success(self, job: Job) -> None:
        """Those who refused what others did are asked later next time."""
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
            self.evidence.note(server, Ground.MISSING_BLOCKS, self.wall_ns)
            self._lanes[GET][server].avoid(self._now)

    def _pass_time(self, now: float) -> None:
        """A long gap means that this process was busy or stopped, which is no server's fault."""
        passed, self._now = min(now - self._now, 2 * TICK_S), now
        for lane in self._busy if passed > 0 else ():
            if lane.sent or lane.unsent:
                lane.quiet_s += passed

    def _look_at(self, lane: Lane) -> None:
        if lane.is_silent():
            if lane not in self._silent:
                self._silent.add(lane)
                self.evidence.note(lane.server, Ground.SILENT, self.wall_ns)
        elif lane.stalled or not lane.is_late(self._allowed_s[lane.kind]):
            return
        if not lane.stalled:
            lane.stalled = True
            lane.avoid(self._now)
            self.counters["block_servers_late"] += 1
        for job in lane.jobs():
            job.late.add(lane.server)
            self._advance(job)
