"""Operations of a client as generators: what they may wait for, and the state that they share."""

import math
from collections import defaultdict
from collections.abc import Callable, Generator
from dataclasses import dataclass, field
from typing import Any, Final

from qunfs.protocol.client.history_cache import HistoryCache
from qunfs.protocol.client.passes import Passes
from qunfs.protocol.client.quorum_rpc import MatchingReplies, Phase, QuorumRpc
from qunfs.protocol.client.repair_plan import Identity, Planner
from qunfs.protocol.client.server_choice import Trust
from qunfs.protocol.model.disk_space import Shortage
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.messages import (
    AskNews,
    Hold,
    NewsReply,
    Query,
    QueryReply,
    Reply,
    Roll,
    RollReply,
    StatusQuery,
    StatusReply,
    Sync,
    SyncReply,
)
from qunfs.protocol.model.operation import Call, Registry
from qunfs.protocol.model.quorum import QuorumSystem

BACKOFF_FIRST_S: Final = 0.001
"""The paper's first back-off period (section 4.3, contention); it doubles at each back-off."""
BACKOFF_MAX_S: Final = 0.128
_DOUBLINGS_MAX: Final = 20
"""Far beyond BACKOFF_MAX_S; it only keeps the shift small."""


class Pause:
    """Wait so long."""

    __slots__ = ("seconds",)

    def __init__(self, seconds: float) -> None:
        self.seconds: Final = seconds


class Queue:
    """Join the queues of some objects, ascending, and wait to be first in all of them."""

    __slots__ = ("objects",)

    def __init__(self, objects: tuple[int, ...]) -> None:
        self.objects: Final = objects


class Leave:
    """Leave the queue of one object; without one, all queues."""

    __slots__ = ("obj",)

    def __init__(self, obj: int = 0) -> None:
        self.obj: Final = obj


def ids_and_types(call: Call) -> tuple[tuple[int, ...], tuple[str, ...]]:
    """The objects of a call in ascending order, and the type of each."""
    if len(call.objects) == 1:
        obj, kind = call.objects[0]
        return (obj,), (kind,)
    pairs = sorted(call.objects)
    return tuple([obj for obj, _ in pairs]), tuple([kind for _, kind in pairs])


Step = Phase | Pause | Queue | Leave
Running = Generator[Step, Any, Any]


def _ignore_overtaking(_holder: int, _why: str) -> None:
    pass


@dataclass(slots=True)
class ClientContext:
    """What the operations of one client work with."""

    identity: Identity
    quorums: QuorumSystem
    registry: Registry
    uniform: Callable[[], float]
    """A random number in [0, 1)."""
    wall_ns: Callable[[], int]
    limits: Limits
    rpc: QuorumRpc
    trust: Trust
    cache: HistoryCache
    planner: Planner
    shortage: Shortage
    counters: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))
    sequence: int = 0
    """That of the last update."""
    losses: dict[int, int] = field(default_factory=dict)
    """By object, roughly how often other clients were in the way; see :mod:`qunfs.protocol.client.contention`."""

    efforts: dict[int, int] = field(default_factory=dict)
    """By object, the requests since an operation that needed any was done, or one met another client."""
    passes: Passes = field(default_factory=Passes)
    now: Callable[[], float] = float
    """The monotonic clock."""
    moved_at: float = -math.inf
    """This is when the client last went to other servers.  Holders could not answer before, so waits begin anew."""
    polled_lease_at: float = -math.inf
    on_overtaking: Callable[[int, str], None] = _ignore_overtaking
    """Called with the holder's client number and the reason when an operation goes ahead without a holder's queue."""

    def backoff(self, attempt: int, stretch: int = 1) -> Pause:
        """Randomised exponential back-off (paper section 3.5, "retry and backoff policies"), times ``stretch``."""
        self.counters["backoffs"] += 1
        period = min(BACKOFF_MAX_S, BACKOFF_FIRST_S * (1 << min(attempt, _DOUBLINGS_MAX)))
        return Pause(stretch * period * (0.5 + self.uniform()))


# ---- asking one server something for which no quorum is needed: how it is, what it holds

Question = Query | Roll | StatusQuery | AskNews | Hold | Sync

_REPLIES: Final[dict[type[Any], type[Any]]] = {
    Query: QueryReply,
    Roll: RollReply,
    StatusQuery: StatusReply,
    AskNews: NewsReply,
    Hold: StatusReply,
    Sync: SyncReply,
}


class _Ask(Phase):
    """One question to one server; ends with its reply, whatever that says."""

    __slots__ = ("_question", "_wanted")

    def __init__(self, server: int, question: Question) -> None:
        objects = tuple([item.objects for item in question.items]) if isinstance(question, Query) else ()
        super().__init__("ASK", (server,), objects)
        self.is_for_one = True
        self._question: Final = question
        self._wanted: Final[type[Any]] = _REPLIES[type(question)]

    def message(self, _server: int) -> bytes:
        return self._question.pack(self.number)

    def note(self, _alike: MatchingReplies, _servers: int) -> None:
        """Nothing to remember."""

    def judge(self, _final: bool) -> Reply | None:
        for matching in self.alike:
            if type(matching.reply) is self._wanted:
                return matching.reply
        return None


def ask(server: int, question: Question) -> Running:
    """The reply of a server, which may lie; never ends when there is none."""
    return (yield _Ask(server, question))
