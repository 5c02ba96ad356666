"""A client's queues of requests to block servers, with the timing that detects slow servers."""

import math
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from typing import Any, Final

from qunfs.net.blocks.messages import GET, PUT, QUESTION
from qunfs.net.blocks.names import SEALED_BYTES_MAX

WINDOW: Final = {PUT: 64, GET: 32, QUESTION: 4}
"""Maximum number of requests in flight to one server, by kind."""
TIMEOUT_S: Final = {PUT: 1.0, GET: 0.2, QUESTION: 2.0}
"""Lag after which requests fail over to other servers.  Longer for PUT, where failover leaves an extra copy."""
SILENT_S: Final = 5.0
"""Lag after which no reply is expected from a server any longer."""
OVERTAKES_MAX: Final = 8
"""Number of urgent jobs that may be sent in a row ahead of an older job."""
_AVOIDED_FIRST_S: Final = 2.0
_AVOIDED_MAX_S: Final = 120.0
_QUEUED_BYTES: Final = 4096
"""A full link's buffer holds at least a few packets, so the link carries this much within its queueing delay."""


@dataclass(eq=False, slots=True)
class BlockJob:
    """One PUT, GET or query, with its progress across the servers."""

    kind: int
    """PUT, GET or QUESTION (a query)."""
    name: bytes
    body: bytes
    order: list[int]
    """The servers that may handle the job, most preferred first."""
    verb: int = 0
    """The second byte of the request: a query's ``Verb``, or the ``Overcommit`` that a PUT currently uses."""
    direct: bool = False
    """True if the job is for one specific server, without failover."""
    ticket: int = 0
    """The ticket of the job's operation, or 0 for the dispatcher's own pings."""
    began: float = 0.0
    answered: float = 0.0
    """Time of the latest reply to this job."""
    pending: set[int] = field(default_factory=set)
    """The servers for which the job is queued, or whose reply is awaited."""
    late: set[int] = field(default_factory=set)
    """The servers that were late or disconnected while they had the job, and are no longer counted on."""
    taken: set[int] = field(default_factory=set)
    """The servers that have replied with success."""
    refusals: dict[int, int] = field(default_factory=dict)
    """Map from each server that has refused the job to the status that it gave."""
    over: bool = False
    """True once the job has finished or was abandoned."""
    result: Any = None
    awaited_until: float = math.inf
    """Time until which a single-server job waits for a new connection.  Further disconnects do not extend it."""
    overcommit: int = 0
    """The ``Overcommit`` (right to reserved disk space) with which to retry this PUT if the servers refuse it."""
    has_priority: bool = False
    """True to queue the job ahead of all unsent jobs, because other clients may be waiting for it."""
    followers: list[BlockJob] = field(default_factory=list)
    """Later GETs of the same block, which share this one's result."""
    follows: bool = False
    """True if this GET sends no request, because it is among the ``followers`` of another."""
    excused_s: tuple[float, ...] = ()
    """Each server's total wait for the client's link at the time ``answered``."""


class RequestQueue:
    """The queue (*lane*) of requests of one kind to one server.

    Delays accumulate, so a server gains nothing by replying to each request just before the timeout.
    """

    def __init__(self, server: int, kind: int) -> None:
        self.server: Final = server
        self.kind: Final = kind
        self.unsent: OrderedDict[BlockJob, None] = OrderedDict()
        self._urgent: OrderedDict[BlockJob, None] = OrderedDict()
        """The unsent jobs that may overtake the others."""
        self._overtakes = 0
        self.sent: deque[BlockJob] = deque()
        self.quiet_s = 0.0
        """Seconds for which requests have been waiting without any reply."""
        self.pace_s = 0.0
        """Moving average of the wait for each reply.  It adapts fast, because small blocks say little about a link."""
        self.allowed_s = 0.0
        """The wait for a reply that is normal at present, judging by the other servers."""
        self.excused_s = 0.0
        """The part of ``quiet_s`` that the link has caused."""
        self._carried: tuple[int, int] | None = None
        """The byte counts of this connection and of all connections at the first tick of the present wait."""
        self.timed: tuple[BlockJob, int, float] | None = None
        """The latest job that was sent with no other ahead of it, the size of its body, and when it was sent."""
        self.stalled = False
        """True if the server was found to be late and has not replied since."""
        self.avoided_until = 0.0
        """Time until which other servers are preferred to this one."""
        self._avoided_s = 0.0
        self._behind_s = 0.0
        """The lag accumulated over earlier replies.  Replies that come early reduce it."""

    def can_send(self) -> bool:
        """Return whether a request is queued and the window is not full."""
        return bool(self.unsent) and len(self.sent) < WINDOW[self.kind]

    def add(self, job: BlockJob, *, urgent: bool) -> None:
        """Queue a job."""
        self.unsent[job] = None
        if job.has_priority:
            self.unsent.move_to_end(job, last=False)
        elif urgent:
            self._urgent[job] = None

    def withdraw(self, job: BlockJob) -> None:
        """Remove a job from the queue, unless it has been sent."""
        self.unsent.pop(job, None)
        self._urgent.pop(job, None)

    def take(self) -> BlockJob:
        """Return the next job, and count it as sent."""
        job = next(iter(self.unsent))
        if self._urgent and not (job.has_priority or job in self._urgent) and self._overtakes < OVERTAKES_MAX:
            job = next(iter(self._urgent))
            self._overtakes = self._overtakes + 1
        else:
            self._overtakes = 0
        self.withdraw(job)
        self.sent.append(job)
        return job

    def jobs(self) -> list[BlockJob]:
        """Return the unfinished jobs, both sent and unsent."""
        return [job for job in (*self.sent, *self.unsent) if not job.over]

    def answered(self, allowed_s: float) -> BlockJob:
        """Record a reply's timing, and pop the job that it answers.  A wait beyond ``allowed_s`` counts as lag."""
        self._behind_s = 0.0 if self.stalled else max(0.0, self._behind_s + self.lag_s(allowed_s))
        self.pace_s += (self.quiet_s - self.pace_s) / 4
        self._end_wait()
        return self.sent.popleft()

    def _end_wait(self) -> None:
        self.quiet_s = 0.0
        self.excused_s = 0.0
        self._carried = None
        self.stalled = False

    def excuse(self, own: int, total: int, share_min: float, queueing_s: float) -> float:
        """Excuse the time that a full link needed for the bytes of the present wait, and return the increase.

        ``own`` and ``total`` count the bytes of this connection and of all.  A server that trickles either leaves the
        link idle, so that there is no queueing, or has less than ``share_min`` of the bytes.
        """
        before = self.excused_s
        self._carried = self._carried or (own, total)
        own = own - self._carried[0]
        total = total - self._carried[1]
        needed_s = min(own, SEALED_BYTES_MAX) / _QUEUED_BYTES * queueing_s
        earned_s = self.quiet_s * own / max(1, total) / share_min
        self.excused_s = max(before, min(self.quiet_s, needed_s, earned_s))
        return self.excused_s - before

    def lag_s(self, allowed_s: float) -> float:
        """Return the part of the present wait that is the server's fault.  All time limits apply to this."""
        return self.quiet_s - self.excused_s - allowed_s

    def is_late(self, allowed_s: float) -> bool:
        """Return whether the server lags so much that its jobs should fail over to other servers."""
        return self._behind_s + self.lag_s(allowed_s) > TIMEOUT_S[self.kind]

    def is_silent(self) -> bool:
        """Return whether the server has been quiet for so long that no reply is expected."""
        return self.lag_s(self.allowed_s) > SILENT_S

    def avoid(self, now: float) -> None:
        """Prefer other servers for a while, with exponential backoff if the server was avoided recently."""
        if now >= self.avoided_until:
            again = now - self.avoided_until < 4 * self._avoided_s
            self._avoided_s = min(_AVOIDED_MAX_S, 2 * self._avoided_s) if again else _AVOIDED_FIRST_S
            self.avoided_until = now + self._avoided_s

    def clear(self) -> None:
        """Drop all requests and reset the lag, after the connection has closed."""
        self.sent.clear()
        self.unsent.clear()
        self._urgent.clear()
        self._behind_s = 0.0
        self.timed = None
        self._end_wait()
