"""Fair scheduling of incoming messages: each sender gets an equal time slice ("turn"), however much it sends.

Each principal (a client or server) has one queue of frames for all its connections.  In a round, every principal with
queued frames gets one time slice.  Usually a round is a single batch with a single commit, and covers all frames from
one poll of the reactor.

A principal whose frames do not fit in its slice keeps the rest for later rounds, where it is served in a separate batch
after the others have had their replies.  Its sockets are not read until its queue is empty, which applies backpressure.

A frame is never interrupted.  After a slow one, its sender waits until each other principal could have had as much
time.

A replica has one thread.  If it served requests in the order of their arrival, whoever sends most would get most.  The
other remedies are worse:

* A rate limit would depend on the machine, and refuse work while the replica is idle.
* Counting requests or bytes would miss expensive queries.
* Threads would need locks, and a commit each.
* Exact fair queueing gains nothing for clients that wait for their replies.
"""

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

from qunfs.net.connection import Connection
from qunfs.net.tls import Peer

TURN_S: Final = 0.002
"""Length of one sender's time slice.  It fits about forty small updates, as many as a busy mount has in flight.

That is too short for other clients to notice.
"""
LONG_TURN_S: Final = 0.02
"""Time slice for a peer that has been the only sender for :data:`ALONE_AFTER_S`.  Larger batches save disk commits."""
ALONE_AFTER_S: Final = 1.0
STORE_S_PER_BYTE: Final = 20e-9
"""Estimated time that each received byte adds to a synchronous commit."""
PUT_OFF_S: Final = 1.0
"""Time for which a client that causes wasted work is not served.  It doubles if the client continues right away."""
PUT_OFF_MAX_S: Final = 8.0
"""Upper limit for the doubling of ``PUT_OFF_S``."""
FINISH_S: Final = 2.0
"""Time allowed at shutdown for serving frames that were already read.  Only a flood takes longer."""

Frame = tuple[Connection, bytes]


class FrameHandler(Protocol):
    """The interface of the service to which the scheduler passes frames and connection events."""

    def on_connected(self, connection: Connection) -> None:
        """Handle a new connection."""

    def on_frames(self, batch: Iterable[Frame]) -> None:
        """Handle frames in order.  Each frame is charged the time until the next one is taken from ``batch``."""

    def on_closed(self, connection: Connection, reason: str) -> None:
        """Handle a closed connection.  Frames that it had queued may still be delivered."""

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Handle a failed connection attempt."""


class Poll(Protocol):
    """The part of the reactor's interface that the scheduler uses."""

    def poll(self, timeout_s: float) -> None:
        """Wait up to ``timeout_s`` for I/O and dispatch the events."""


class _PeerQueue:
    """The queue and scheduling state of one client or server, across all its connections."""

    __slots__ = ("connections", "frames", "not_before", "paused", "put_off_s", "put_off_until")

    def __init__(self) -> None:
        self.connections: set[Connection] = set()
        self.frames: deque[Frame] = deque()
        self.not_before = 0.0
        """Earliest time for the principal's next time slice."""
        self.paused = False
        """True while the principal's connections are not being read."""
        self.put_off_s = 0.0
        """Duration of the principal's last penalty."""
        self.put_off_until = 0.0


class FairScheduler:
    """A fair scheduler between the reactor and the service, which gives each sender a time slice per round."""

    def __init__(
        self,
        server: FrameHandler,
        clock: Callable[[], float] = time.monotonic,
        processor_clock: Callable[[], float] = time.thread_time,
    ) -> None:
        """Create the scheduler.

        ``processor_clock`` measures the time slices.  ``clock`` is cheaper to read, and decides when to consult it.
        """
        self._server = server
        self._clock = clock
        self._processor_clock = processor_clock
        self._principals: dict[Peer, _PeerQueue] = {}
        self._of: dict[Connection, _PeerQueue] = {}
        self._waiting: dict[_PeerQueue, None] = {}
        """Clients and servers with queued frames, least recently served first."""
        self._round: list[_PeerQueue] = []
        """Principals still to be served in this round, in reverse order."""
        self._overran: tuple[_PeerQueue, float, float] | None = None
        """The sender that overran the last time slice, the time it used and when it ended, or None."""
        self._only: _PeerQueue | None = None
        """The principal that was the only one with queued frames last time, or None."""
        self._alone_from = 0.0
        self._served = False
        self._ending = False

    def poll(self, reactor: Poll, timeout_s: float) -> None:
        """Poll the reactor once, and serve queued frames even if no new ones arrive."""
        self._served = False
        reactor.poll(self._wait_s(timeout_s) if self._waiting else timeout_s)
        if self._waiting and not self._served:
            self._serve()

    def finish(self, reactor: Poll) -> None:
        """Stop reading, and serve the queued frames for up to ``FINISH_S``."""
        self._ending = True
        for principal in self._principals.values():
            self._pause(principal, True)
        end = self._clock() + FINISH_S
        while self._waiting and self._clock() < end:
            self.poll(reactor, 0.0)

    def put_off(self, peer: Peer) -> None:
        """Stop serving a client or server for a while.  Its sockets soon stop being read, as backpressure."""
        principal = self._principals.get(peer)
        now = self._clock()
        if principal is None or now < principal.put_off_until:
            return
        is_repeated = now - principal.put_off_until < principal.put_off_s
        principal.put_off_s = min(PUT_OFF_MAX_S, 2 * principal.put_off_s) if is_repeated else PUT_OFF_S
        principal.put_off_until = now + principal.put_off_s
        principal.not_before = max(principal.not_before, principal.put_off_until)

    # ---- reactor callbacks

    def on_connected(self, connection: Connection) -> None:
        """Add a new connection to its principal and notify the service."""
        principal = self._principals.setdefault(connection.peer, _PeerQueue())
        principal.connections.add(connection)
        self._of[connection] = principal
        if principal.paused or self._ending:
            connection.pause(True)
        self._server.on_connected(connection)

    def on_frames(self, batch: list[Frame]) -> None:
        """Queue new frames by principal and serve a batch."""
        of = self._of
        waiting = self._waiting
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
        """Remove a closed connection from its principal and notify the service."""
        self._of.pop(connection).connections.discard(connection)
        self._server.on_closed(connection, reason)

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Pass a failed connection attempt on to the service."""
        self._server.on_dial_failed(peer, reason)

    # ---- scheduling

    def _serve_at_once(self, batch: list[Frame], principal: _PeerQueue) -> None:
        """Serve a single frame without queuing it.  This is the fast path for the usual case."""
        self._served = True
        if principal is not self._only:
            self._only = None  # The previous sender is no longer the only one.
        began = self._clock()
        processor_began = self._processor_clock()
        self._server.on_frames(batch)
        ended = self._clock()
        if ended - began > 2 * TURN_S:
            self._overran = principal, self._processor_clock() - processor_began, ended

    def _serve(self) -> None:
        self._served = True
        self._server.on_frames(self._turns())

    def _turns(self) -> Iterator[Frame]:
        """Yield the frames of one batch, giving each sender at most ``TURN_S`` or ``LONG_TURN_S`` of processing.

        The service handles each frame before it takes the next, so the time between two yields is that frame's cost.
        """
        now = self._clock()
        if self._overran is not None:
            self._hold_back(*self._overran)
            self._overran = None
        waiting = self._waiting
        turn_s = self._turn_s(now)
        if not self._round:
            without_backlog = [queue for queue in waiting if not queue.paused]
            with_backlog = [queue for queue in waiting if queue.paused]
            self._round = (without_backlog + with_backlog)[::-1]
        in_turn = self._round
        # A batch has either the senders with a backlog or the others, whose replies thus need not wait for a flood.
        is_backlog_batch = self._round[-1].paused
        while in_turn and in_turn[-1].paused is is_backlog_batch:
            principal = in_turn.pop()
            if principal.not_before > now:
                self._pause(principal, True)
                continue
            principal.not_before = 0.0
            frames = principal.frames
            began = self._processor_clock()
            took_s = 0.0
            stored_s = 0.0
            measure_at = now + turn_s
            while frames and took_s < turn_s:
                frame = frames.popleft()
                stored_s += len(frame[1]) * STORE_S_PER_BYTE
                yield frame
                now = self._clock()
                if now + stored_s >= measure_at:  # The slice may be used up, so read the more expensive clock.
                    took_s = self._processor_clock() - began + stored_s
                    measure_at = now + stored_s + turn_s - took_s
            del waiting[principal]
            if frames:
                waiting[principal] = None  # Move the principal to the back of the queue.
            self._pause(principal, bool(frames) or self._ending)
            if took_s > 2 * turn_s:
                self._overran = principal, took_s, now
                in_turn.clear()  # End the round, so that principals that arrived meanwhile go first.
                return

    def _turn_s(self, now: float) -> float:
        """Return the length of a time slice, which is longer if one principal has been the only sender for a while."""
        only = next(iter(self._waiting)) if len(self._waiting) == 1 else None
        if only is None or only is not self._only:
            self._only = only
            self._alone_from = now + ALONE_AFTER_S
        return TURN_S if now < self._alone_from else LONG_TURN_S

    def _hold_back(self, principal: _PeerQueue, took_s: float, ended: float) -> None:
        """Delay a sender whose frames took too long (``took_s``), by that time for each other sender that is waiting.

        The others get that time whether they use it at once or in several requests.
        """
        others = len(self._waiting) - (principal in self._waiting)
        if others:
            principal.not_before = max(principal.not_before, ended + others * took_s)

    def _wait_s(self, timeout_s: float) -> float:
        """Return ``timeout_s``, shortened to the time until a waiting principal may be served."""
        first = min([principal.not_before for principal in self._waiting])
        return min(timeout_s, max(0.0, first - self._clock()))

    def _pause(self, principal: _PeerQueue, paused: bool) -> None:
        if principal.paused is not paused:
            principal.paused = paused
            for connection in principal.connections:
                connection.pause(paused)
