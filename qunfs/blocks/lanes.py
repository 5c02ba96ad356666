"""A client's requests of one kind to one block server, and how well that server keeps up with the others."""

import math
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from typing import Any, Final

from qunfs.blocks.messages import GET, PUT, QUESTION

WINDOW: Final = {PUT: 64, GET: 32, QUESTION: 4}
"""Requests that may be sent and not answered."""
PATIENCE_S: Final = {PUT: 1.0, GET: 0.2, QUESTION: 2.0}
"""How far a server may fall behind before others step in.  A needless put leaves a needless copy."""
SILENT_S: Final = 5.0
_AVOIDED_FIRST_S: Final = 2.0
_AVOIDED_MAX_S: Final = 120.0


@dataclass(eq=False, slots=True)
class Job:
    """One block to put or get, or one question."""

    kind: int
    name: bytes
    body: bytes
    order: list[int]
    """The servers that may do it, the preferred ones first."""
    verb: int = 0
    direct: bool = False
    """Whether it is for one server, for which no other steps in."""
    ticket: int = 0
    began: float = 0.0
    answered: float = 0.0
    """When the last reply to it came."""
    pending: set[int] = field(default_factory=set)
    late: set[int] = field(default_factory=set)
    taken: set[int] = field(default_factory=set)
    refusals: dict[int, int] = field(default_factory=dict)
    over: bool = False
    result: Any = None
    awaited_until: float = math.inf
    """For a direct one: how long it waits for a new connection, however often that is lost."""
    draw: int = 0
    """For a put: what becomes its ``verb`` once the servers have refused it."""
    has_priority: bool = False
    """True if it goes ahead of all unsent jobs, because other clients may be waiting for it."""


class Lane:
    """Delays add up, so a server gains nothing by answering each request just in time."""

    def __init__(self, server: int, kind: int) -> None:
        self.server: Final = server
        self.kind: Final = kind
        self.unsent: OrderedDict[Job, None] = OrderedDict()
        self.sent: deque[Job] = deque()
        self.quiet_s = 0.0
        """For how long it has owed a reply and given none."""
        self.pace_s = 0.0
        """The recent mean of that time."""
        self.stalled = False
        """Whether it was found late and has said nothing since."""
        self.avoided_until = 0.0
        self._avoided_s = 0.0
        self._behind_s = 0.0

    def can_send(self) -> bool:
        """Whether a request waits and the window has room for it."""
        return bool(self.unsent) and len(self.sent) < WINDOW[self.kind]

    def jobs(self) -> list[Job]:
        """Those that still wait for it."""
        return [job for job in (*self.sent, *self.unsent) if not job.over]

    def answered(self, allowed_s: float) -> Job:
        """The job that a reply is for; ``allowed_s`` is what a reply may take."""
        self._behind_s = 0.0 if self.stalled else max(0.0, self._behind_s + self.quiet_s - allowed_s)
        self.pace_s += (self.quiet_s - self.pace_s) / 16
        self.quiet_s, self.stalled = 0.0, False
        return self.sent.popleft()

    def is_late(self, allowed_s: float) -> bool:
        """Whether others should step in."""
        return self._behind_s + self.quiet_s - allowed_s > PATIENCE_S[self.kind]

    def is_silent(self) -> bool:
        """Whether no reply is to be expected."""
        return self.quiet_s > SILENT_S

    def avoid(self, now: float) -> None:
        """Prefer others for a while; twice as long as before, unless that was long ago."""
        if now >= self.avoided_until:
            again = now - self.avoided_until < 4 * self._avoided_s
            self._avoided_s = min(_AVOIDED_MAX_S, 2 * self._avoided_s) if again else _AVOIDED_FIRST_S
            self.avoided_until = now + self._avoided_s

    def clear(self) -> None:
        """The connection is gone."""
        self.sent.clear()
        self.unsent.clear()
        self.quiet_s, self._behind_s, self.stalled = 0.0, 0.0, False
