"""The sweep: goes over the objects that are awake, a short slice at a time, and lets those rest that have been idle.

A pass takes a quarter of the time after which objects rest, and is spread evenly over it.  So the sweep works as fast
as objects come, and hardly at all where none do.  Nothing is lost when it stops halfway: the next pass finds the rest.
"""

import time
from typing import Any, Final

from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits
from qunfs.server.store import ReplicaStore

SLICE_S: Final = 0.003
"""How long requests wait for a slice, but for its last object."""
_LATE_SLICE_S: Final = 0.008
"""When a pass is overdue, a slice takes as long as the requests before it, up to this."""
HURRIED_IDLE_S: Final = 1.0
"""A hurried pass spares only what has changed within this time."""
_PASSES_PER_REST: Final = 4
_PASS_S_MIN: Final = 0.25
_LOOKED_AT: Final = 128
"""Headers read at a time."""
_RESTED_MAX: Final = 128
"""Objects that come to rest with one checkpoint: in a large store each of them changes a page of its own."""
_STEP_S_MAX: Final = 1.0
"""How soon other limits, or room on the disk, are noticed."""


class Sweep:
    """The sweep of one store; the service loop calls :meth:`step` when it is ``due``, by the monotonic clock."""

    def __init__(self, store: ReplicaStore, limits: Limits = DEFAULT_LIMITS) -> None:
        self._store = store
        self.limits = limits
        """May be replaced at any time."""
        self.passes = 0
        """How many have been finished."""
        self.is_hurried = False
        self.due = 0.0
        self._began = time.monotonic()
        self._after: int | None = None
        """The last id that the pass has dealt with; None between passes."""
        self._seen = self._awake = 0
        self._slice_s_max = self._ended = 0.0

    def hurry(self) -> None:
        """Begin a pass that does not pause, and rests all that is unchanged for a second."""
        self.is_hurried, self._after, self.due = True, None, 0.0

    def step(self, has_room: bool) -> None:
        """Do a slice, if it is time and the disk has room.  Raises StorageError."""
        now = time.monotonic()
        self.due = now + _STEP_S_MAX
        if not has_room:
            return
        if self._needs_checkpoint():
            self._store.checkpoint()
        elif now >= self._next_slice():
            if self._after is None:
                self._begin(now)
            else:
                is_late = not self.is_hurried and now > self._began + self._pass_s()
                self._slice(self._after, now + max(SLICE_S, min(now - self._ended, _LATE_SLICE_S) if is_late else 0.0))
        end = self._ended = time.monotonic()
        self._slice_s_max = max(self._slice_s_max, end - now)
        earliest = end if self.is_hurried else end + (end - now)  # requests get at least half of the time
        self.due = max(earliest, end if self._needs_checkpoint() else min(self.due, self._next_slice()))

    def status(self) -> dict[str, Any]:
        """How far it is, and the longest that it or a checkpoint has kept requests waiting."""
        return {
            "sweep_passes": self.passes,
            "sweep_part": 0.0 if self._after is None else self._part(),
            "sweep_hurried": self.is_hurried,
            "stall_s_max": max(self._slice_s_max, self._store.checkpoint_s_max),
            "slice_s_max": self._slice_s_max,
            "checkpoint_s_max": self._store.checkpoint_s_max,
        }

    def _needs_checkpoint(self) -> bool:
        return self._store.has_leftovers() or self._store.about_to_rest() >= _RESTED_MAX

    def _pass_s(self) -> float:
        return max(_PASS_S_MIN, self.limits.rest_after_s / _PASSES_PER_REST)

    def _part(self) -> float:
        return min(1.0, self._seen / max(1, self._awake))

    def _next_slice(self) -> float:
        if self.is_hurried:
            return 0.0 if self._after is None else self._began + HURRIED_IDLE_S
        return self._began + self._pass_s() * (1.0 if self._after is None else self._part())

    def _begin(self, now: float) -> None:
        self._store.flush()  # only what is written says how long it has been idle
        census = self._store.census()
        self._awake = census["live_objects"] + census["dead_objects"] - census["resting_objects"]
        self._began, self._after, self._seen = time.monotonic() if self.is_hurried else now, -1, 0

    def _slice(self, after: int, end: float) -> None:
        store = self._store
        now_ms = time.time_ns() // 1_000_000
        idle_s = min(self.limits.rest_after_s, HURRIED_IDLE_S) if self.is_hurried else self.limits.rest_after_s
        before_ms = now_ms - int(idle_s * 1000)
        is_over = False
        while not is_over and time.monotonic() < end and store.about_to_rest() < _RESTED_MAX:
            awake, last = store.awake(after, _LOOKED_AT)
            for obj, written_ms in awake:
                self._seen += 1
                if not before_ms < written_ms <= now_ms:  # a clock that was wrong keeps nothing awake
                    store.rest_soon(obj)
                    if time.monotonic() >= end or store.about_to_rest() >= _RESTED_MAX:
                        last = obj
                        break
            is_over = last is None
            after = after if last is None else last
        self._after = None if is_over else after
        if is_over:
            if store.about_to_rest():
                store.checkpoint()
            self.passes += 1
            self.is_hurried = False
