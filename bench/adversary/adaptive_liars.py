"""Adaptive Byzantine replicas, which react to each attempt of a client so that its retry fails too.

Replicas of one kind collude as far as separate processes can.  None sees another's store, but clients' requests show
all of them the histories of a quorum.

For the terms, see :mod:`qunfs.bench.adversary`.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final

from qunfs.bench.adversary.lies import damaged, under_a_barrier, with_histories
from qunfs.bench.adversary.lying import LyingReplica
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.messages import (
    QUEUE_UP,
    Culled,
    QueryReply,
    Reply,
    SignedHistory,
    Status,
    ToServer,
    Type,
    Update,
    UpdateReply,
)
from qunfs.protocol.replica.contention_queue import Waiter
from qunfs.protocol.replica.state_machine import Origin, Send
from qunfs.server.wrong_answers import REMEMBERED_MAX, Objects

AHEAD: Final = 1000
"""Logical time by which a forged barrier exceeds the newest timestamp seen: more than a few real retries add."""


def always() -> bool:
    """Return True.  This is the default for ``begun``, and makes a replica lie from the start."""
    return True


class AdaptiveLiar(LyingReplica):
    """Base class of adaptive lying replicas.  It tracks clients' requests and provides the tactics for subclasses."""

    def __init__(self, *arguments: Any, begun: Callable[[], bool] = always, lasts: bool = True, **named: Any) -> None:
        """Start lying once ``begun()`` returns True.  If ``lasts`` is False, lie only while it returns True."""
        super().__init__(*arguments, **named)
        self._begun = begun
        self._lasts = lasts
        self._lying = False
        self._newest: dict[int, int] = {}
        """Map from object id to the latest logical time seen in any request."""
        self._relied_on = 0
        """Bit mask of the servers whose histories the last update request was conditioned on."""
        self.rounds = 0
        """Number of update requests received."""

    def hear(self, message: ToServer) -> None:
        """Decide whether to lie, and record an update's newest timestamps and the servers that it relies on."""
        self._lying = (self._lasts and self._lying) or self._begun()
        if not isinstance(message, Update):
            return
        self.rounds += 1
        self._relied_on = 0
        if len(self._newest) >= REMEMBERED_MAX:
            self._newest.clear()
        for view in (*message.request.views, *message.request.evidence):
            times = [history.latest.lt.time for history, _ in view.groups]
            self._newest[view.obj] = max([self._newest.get(view.obj, 0), *times])
        for view in message.request.views:
            self._relied_on |= view.mask

    def lie(self, reply: Reply, objects: Objects) -> Reply | None:
        """Return the result of :meth:`attack` while lying, and the true reply otherwise."""
        return self.attack(reply, objects) if self._lying else reply

    def attack(self, reply: Reply, objects: Objects) -> Reply | None:
        """Return the reply to send instead of the true one, or None to send nothing."""
        raise NotImplementedError

    # ---- tactics

    def topped(self, reply: Reply, objects: Objects) -> Reply:
        """Refuse updates, and add to each history a forged barrier that is newer than any timestamp seen."""
        return with_histories(self.refused(reply, objects), objects, self._under_a_newer_barrier)

    def refused(self, reply: Reply, objects: Objects) -> Reply:
        """Reply FAIL to an update, whatever its real outcome, with true histories."""
        if not isinstance(reply, UpdateReply):
            return reply
        return UpdateReply(Status.FAIL, histories=self._current(objects[0] if objects else ()))

    def _under_a_newer_barrier(self, obj: int, shown: SignedHistory) -> SignedHistory:
        history = shown.history or self.store.history(obj)
        ahead = max(0, self._newest.get(obj, 0) - history.latest.lt.time) + AHEAD + self.counters["lies"]
        unlike_others = (self.server << 64 | self.counters["lies"]).to_bytes(32, "big")
        forged = under_a_barrier(history, obj, ahead, 1, unlike_others)
        return SignedHistory(forged, shown.vector and self._authenticator.tags(obj, forged).vector)

    def framed(self, reply: Reply, objects: Objects) -> Reply:
        """Frame a different server in each round, by rejecting its MACs or by sending MACs that are invalid for it."""
        others = [server for server in range(self.quorums.n) if server != self.server]
        victim = others[self.rounds % len(others)]
        if isinstance(reply, UpdateReply) and self._relied_on >> victim & 1:
            ids = objects[0] if objects else ()
            return UpdateReply(Status.CULLED, culled=tuple(Culled(obj, victim, False) for obj in ids))
        return with_histories(
            reply,
            objects,
            lambda _, shown: SignedHistory(shown.history, damaged(shown.vector, (victim,), lambda: bytes(MAC_BYTES))),
        )

    def two_faced(self, reply: Reply, objects: Objects) -> Reply:
        """Reply truthfully to queries, but refuse updates and show a newer forged barrier."""
        return self.topped(reply, objects) if isinstance(reply, UpdateReply) else reply

    def withheld(self, reply: Reply, objects: Objects) -> Reply | None:  # noqa: ARG002 - as the others
        """Withhold the reply to an update that relies on this server's history, and reply truthfully otherwise."""
        is_relied_on = self._relied_on >> self.server & 1
        return None if isinstance(reply, UpdateReply) and is_relied_on else reply


class NewerBarriers(AdaptiveLiar):
    """A replica that refuses every update, and tops every history with an ever newer forged barrier."""

    def attack(self, reply: Reply, objects: Objects) -> Reply:
        return self.topped(reply, objects)


class FalseAccuser(AdaptiveLiar):
    """A replica that frames another server in each round, by corrupting the MACs for it or rejecting those from it."""

    def attack(self, reply: Reply, objects: Objects) -> Reply:
        return self.framed(reply, objects)


class TwoFaced(AdaptiveLiar):
    """A replica that replies truthfully to queries, but refuses updates."""

    def attack(self, reply: Reply, objects: Objects) -> Reply:
        return self.two_faced(reply, objects)


class Withholds(AdaptiveLiar):
    """A replica that stays silent exactly when a client's update relies on it, and replies to everything else."""

    def attack(self, reply: Reply, objects: Objects) -> Reply | None:
        return self.withheld(reply, objects)


class AlternatingTactics(AdaptiveLiar):
    """A replica that switches to the next of the four tactics in each round."""

    def attack(self, reply: Reply, objects: Objects) -> Reply | None:
        turns = (self.topped, self.framed, self.two_faced, self.withheld)
        return turns[self.rounds % len(turns)](reply, objects)


class EarlyCalls(AdaptiveLiar):
    """A replica that sends every update to the queue with a false ticket, and calls every waiter at once."""

    def _enqueue(self, waiter: Waiter[Origin], now: float) -> None:
        if self._lying and waiter.request.hold_ms:
            self._contention.queue.to_call.append(waiter)
        else:
            super()._enqueue(waiter, now)

    def attack(self, reply: Reply, objects: Objects) -> Reply:  # noqa: ARG002 - as the others
        if isinstance(reply, QueryReply):  # A call claims that many waiters were served first.
            return QueryReply(tuple([result._replace(answer=result.answer or b"9" * 30) for result in reply.results]))
        if isinstance(reply, UpdateReply):
            return UpdateReply(Status.BUSY, answer=QUEUE_UP + b"9" * 30)
        return reply


class NoCalls(EarlyCalls):
    """A replica that sends every update to the queue with a false ticket, and never calls a waiter."""

    def _enqueue(self, waiter: Waiter[Origin], now: float) -> None:
        if not self._lying:
            super()._enqueue(waiter, now)


class Trickles(AdaptiveLiar):
    """A replica that sends true replies in order, but only 20 a second, as if its link were slow."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._delayed: deque[Send] = deque(maxlen=REMEMBERED_MAX)

    def attack(self, reply: Reply, objects: Objects) -> Reply:  # noqa: ARG002 - as the others
        return reply

    def _delays(self, send: Send) -> bool:
        return self._lying and send.origin is not None

    def _falsify(self, send: Send) -> Send | None:
        if not self._delays(send):
            return send
        self.counters["lies"] += 1
        self._delayed.append(send)
        return None

    def tick(self, now: float, wall_ns: int) -> list[Send]:
        """Run the timers, and send the oldest delayed reply."""
        return super().tick(now, wall_ns) + ([self._delayed.popleft()] if self._delayed else [])

    def busy(self) -> bool:
        """Return whether there is work or a delayed reply."""
        return super().busy() or bool(self._delayed)


class SeemsNear(Trickles):
    """A replica that delays two updates in three, and answers all else at once so as not to count as distant."""

    def _delays(self, send: Send) -> bool:
        return super()._delays(send) and send.payload[0] == Type.UPDATE_REPLY and self.rounds % 3 > 0


KINDS: Final[Mapping[str, type[AdaptiveLiar]]] = {
    "newer-barriers": NewerBarriers,
    "frames": FalseAccuser,
    "two-faced": TwoFaced,
    "withholds": Withholds,
    "fickle": AlternatingTactics,
    "early-calls": EarlyCalls,
    "no-calls": NoCalls,
    "trickles": Trickles,
    "seems-near": SeemsNear,
}
