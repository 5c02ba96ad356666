"""Whose frames a replica serves next: everybody who waits has a turn, and nobody a longer one for sending more.

A principal has one queue for all its connections.  In each round all who wait have a turn one after the other, which
ends when its time is over.  Mostly a round is one batch, with one commit: all frames of a wake-up.  Who has more to do
than fits into a turn keeps the rest for the next rounds, and its turns are a batch of their own, after the others have
been answered.  Until all has been served nothing more is read from it, and its sockets push back.

A frame is never interrupted.  After a long one, its sender waits until each of the others has had as much time.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

from qunfs.net.connection import Connection
from qunfs.net.tls import Peer

TURN_S: Final = 0.002
"""About forty increments: as many as a busy mount has under way, yet too short for others to notice."""
LONG_TURN_S: Final = 0.02
"""For a principal that has been alone for :data:`ALONE_AFTER_S`: larger batches need fewer commits."""
ALONE_AFTER_S: Final = 1.0
STORE_S_PER_BYTE: Final = 20e-9
"""Roughly what each byte received adds to a commit that waits for the disk."""
PUT_OFF_S: Final = 1.0
"""How long a principal that wastes work is not served; doubled if it carries on at once."""
PUT_OFF_MAX_S: Final = 8.0
"""The limit of that doubling."""
FINISH_S: Final = 2.0
"""Time to serve what was already read when the replica is told to stop; more than that is a flood."""

Frame = tuple[Connection, bytes]


class Server(Protocol):
    """Who serves the frames."""

    def on_connected(self, connection: Connection) -> None:
        """A connection is established."""

    def on_frames(self, batch: Iterable[Frame]) -> None:
        """Serve one frame after the other: a frame's time is what passes until the next is asked for."""

    def on_closed(self, connection: Connection, reason: str) -> None:
        """A connection is over; frames of it may still come."""

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """A call came to nothing."""


class Poll(Protocol):
    """The reactor, of which this is the handler."""

    def poll(self, timeout_s: float) -> None:
        """One wake-up."""


class _Principal:
    """What a principal has sent on all its connections, and has not been served."""

    __slots__ = ("connections", "frames", "not_before", "paused", "put_off_s", "put_off_until")

    def __init__(self) -> None:
        self.connections: set[Connection] = set()
        self.frames: deque[Frame] = deque()
        self.not_before = 0.0
        """When its next turn may begin."""
        self.paused = False
        """Whether its connections are not read."""
        self.put_off_s, self.put_off_until = 0.0, 0.0
        """How long it was put off the last time, and until when."""


class Turns:
    """Stands between the reactor and the server."""

    def __init__(
        self,
        server: Server,
        clock: Callable[[], float] = time.monotonic,
        processor_clock: Callable[[], float] = time.thread_time,
    ) -> None:
        """The second clock measures what turns cost; the first, which is cheaper to read, says when to consult it."""
        self._server, self._clock, self._processor_clock = server, clock, processor_clock
        self._principals: dict[Peer, _Principal] = {}
        self._of: dict[Connection, _Principal] = {}
        self._waiting: dict[_Principal, None] = {}
        """Those with frames; who had a turn last comes last."""
        self._round: list[_Principal] = []
        """Who still has a turn in this round, the last one first."""
        self._overran: tuple[_Principal, float, float] | None = None
        """Who had the last turn if it was too long: how much time it took, and when it ended."""
        self._only: _Principal | None = None
        """Who alone was waiting the last time."""
        self._alone_from = 0.0
        self._served = False
        self._ending = False

    def poll(self, reactor: Poll, timeout_s: float) -> None:
        """One wake-up of the reactor, in which those who wait have their turns even if nothing new has come."""
        self._served = False
        reactor.poll(self._wait_s(timeout_s) if self._waiting else timeout_s)
        if self._waiting and not self._served:
            self._serve()

    def finish(self, reactor: Poll) -> None:
        """Serve what has been read, as far as there is time, and read nothing more."""
        self._ending = True
        for principal in self._principals.values():
            self._pause(principal, True)
        end = self._clock() + FINISH_S
        while self._waiting and self._clock() < end:
            self.poll(reactor, 0.0)

    def put_off(self, peer: Peer) -> None:
        """Serve nothing of a principal for a while; it is soon not read any more, and its sockets push back."""
        principal = self._principals.get(peer)
        now = self._clock()
        if principal is None or now < principal.put_off_until:
            return
        goes_on = now - principal.put_off_until < principal.put_off_s
        principal.put_off_s = min(PUT_OFF_MAX_S, 2 * principal.put_off_s) if goes_on else PUT_OFF_S
        principal.put_off_until = now + principal.put_off_s
        principal.not_before = max(principal.not_before, principal.put_off_until)

    # ---- what the reactor tells

    def on_connected(self, connection: Connection) -> None:
        """A connection is established: one more for its principal."""
        principal = self._principals.setdefault(connection.peer, _Principal())
        principal.connections.add(connection)
        self._of[connection] = principal
        if principal.paused or self._ending:
            connection.pause(True)
        self._server.on_connected(connection)

    def on_frames(self, batch: list[Frame]) -> None:
        """Put new frames behind those that wait, and have everybody served in turn."""
        of, waiting = self._of, self._waiting
        if len(batch) == 1 and not waiting and self._overran is None:
            principal = of[batch[0][0]]
            if not principal.not_before:
                self._serve_at_once(batch, principal)
                return
        for frame in batch:
            principal = of[frame[0]]
            principal.frames.append(frame)
            waiting[principal] = None
        self._serve()

    def on_closed(self, connection: Connection, reason: str) -> None:
        """A connection is over."""
        self._of.pop(connection).connections.discard(connection)
        self._server.on_closed(connection, reason)

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """A call came to nothing."""
        self._server.on_dial_failed(peer, reason)

    # ---- turns

    def _serve_at_once(self, batch: list[Frame], principal: _Principal) -> None:
        """The fast path for the usual case: there is only one frame."""
        self._served = True
        if principal is not self._only:
            self._only = None  # so that who was alone is not any more
        began, processor_began = self._clock(), self._processor_clock()
        self._server.on_frames(batch)
        ended = self._clock()
        if ended - began > 2 * TURN_S:
            self._overran = principal, self._processor_clock() - processor_began, ended

    def _serve(self) -> None:
        self._served = True
        self._server.on_frames(self._turns())

    def _turns(self) -> Iterator[Frame]:
        """The frames of one batch."""
        now = self._clock()
        if self._overran is not None:
            self._hold_back(*self._overran)
            self._overran = None
        waiting = self._waiting
        turn_s = self._turn_s(now)
        if not self._round:
            self._round = [*[p for p in waiting if not p.paused], *[p for p in waiting if p.paused]][::-1]
        in_turn, behind = self._round, self._round[-1].paused
        while in_turn and in_turn[-1].paused is behind:
            principal = in_turn.pop()
            if principal.not_before > now:
                self._pause(principal, True)
                continue
            principal.not_before = 0.0
            frames, began, took_s, stored_s = principal.frames, self._processor_clock(), 0.0, 0.0
            look_at = now + turn_s
            while frames and took_s < turn_s:
                frame = frames.popleft()
                stored_s += len(frame[1]) * STORE_S_PER_BYTE
                yield frame
                now = self._clock()
                if now + stored_s >= look_at:
                    took_s = self._processor_clock() - began + stored_s
                    look_at = now + stored_s + turn_s - took_s
            del waiting[principal]
            if frames:
                waiting[principal] = None  # behind the others
            self._pause(principal, bool(frames) or self._ending)
            if took_s > 2 * turn_s:
                self._overran = principal, took_s, now
                in_turn.clear()  # who has come meanwhile is first
                return

    def _turn_s(self, now: float) -> float:
        """How long each turn may be."""
        only = next(iter(self._waiting)) if len(self._waiting) == 1 else None
        if only is None or only is not self._only:
            self._only, self._alone_from = only, now + ALONE_AFTER_S
        return TURN_S if now < self._alone_from else LONG_TURN_S

    def _hold_back(self, principal: _Principal, took_s: float, ended: float) -> None:
        """Give those who wait by now as much time each, whether they ask for all of it at once or by and by."""
        others = len(self._waiting) - (principal in self._waiting)
        if others:
            principal.not_before = max(principal.not_before, ended + others * took_s)

    def _wait_s(self, timeout_s: float) -> float:
        """The time-out, cut to the next turn of somebody who waits."""
        first = min([principal.not_before for principal in self._waiting])
        return min(timeout_s, max(0.0, first - self._clock()))

    def _pause(self, principal: _Principal, paused: bool) -> None:
        if principal.paused is not paused:
            principal.paused = paused
            for connection in principal.connections:
                connection.pause(paused)
