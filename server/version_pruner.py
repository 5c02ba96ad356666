"""A background sweep that prunes the old versions of idle objects, in short slices.

A pruned object is *at rest*, and any other object is *awake*.  A pass over the awake objects is spread evenly over a
quarter of ``rest_after_s``.  So the sweep's work is proportional to the rate at which objects change, and negligible on
an idle server.  An interrupted pass does no harm, because the next one finds the remaining objects.
"""

import time
from typing import Any, Final

from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits
from qunfs.server.store import ReplicaStore

SLICE_S: Final = 0.003
"""Time limit of one pruning step (slice), during which requests wait.  The last object may overrun it."""
_LATE_SLICE_S: Final = 0.008
"""Time limit of a step when the sweep is behind schedule.  It may then take as long as the requests before it did."""
HURRIED_IDLE_S: Final = 1.0
"""Idle time after which an object is pruned in a sweep that an operator has requested.

Until then, replicas that lag may need its old versions to catch up cheaply.
"""
_PASSES_PER_REST: Final = 4
_PASS_S_MIN: Final = 0.25
_HEADERS_PER_READ: Final = 128
"""Number of object headers read at a time."""
_PRUNED_MAX: Final = 128
"""Maximum number of objects pruned per checkpoint.  In a large store, each dirties its own page."""
_STEP_S_MAX: Final = 1.0
"""Maximum time between steps, which bounds how late a change of limits or free space is noticed."""


class VersionPruner:
    """A background sweep that deletes the old versions of a store's idle objects, in short steps.

    The service loop calls :meth:`step` at the monotonic time ``due``.
    """

    def __init__(self, store: ReplicaStore, limits: Limits = DEFAULT_LIMITS) -> None:
        self._store = store
        self.limits = limits
        """The limits that supply ``rest_after_s``, the idle time before pruning.  The caller may replace them."""
        self.passes = 0
        """Number of completed passes."""
        self.is_hurried = False
        self.due = 0.0
        self._began = time.monotonic()
        self._began_ms = 0
        """Wall-clock time at which the current pass began."""
        self._idle_at = 0.0
        """Time at which the last change before the current pass is ``HURRIED_IDLE_S`` old."""
        self._after: int | None = None
        """Last object id that the current pass has processed, or None between passes."""
        self._seen = self._awake = 0
        self._slice_s_max = self._ended = 0.0

    def hurry(self) -> None:
        """Start an unthrottled pass, which prunes the old versions of all objects that do not change meanwhile."""
        self.is_hurried = True
        self._after = None
        self.due = 0.0

    def step(self, has_space: bool) -> None:
        """Prune for a few milliseconds if that is due and the disk has free space.  Raises StorageError."""
        now = time.monotonic()
        self.due = now + _STEP_S_MAX
        if not has_space:
            return
        if self._needs_checkpoint():
            self._store.checkpoint()
        elif now >= self._next_slice():
            if self._after is None:
                self._begin(now)
            else:
                is_late = not self.is_hurried and now > self._began + self._pass_s()
                slice_s = SLICE_S
                if is_late:
                    slice_s = max(SLICE_S, min(now - self._ended, _LATE_SLICE_S))
                self._slice(self._after, now + slice_s)
        end = self._ended = time.monotonic()
        self._slice_s_max = max(self._slice_s_max, end - now)
        # Pause for as long as the step took, so that requests get at least half of the time.
        earliest = end if self.is_hurried else end + (end - now)
        wanted = end if self._needs_checkpoint() else min(self.due, self._next_slice())
        self.due = max(earliest, wanted)

    def status(self) -> dict[str, Any]:
        """Return the sweep's progress, and the longest time that a slice or a checkpoint has stalled requests."""
        return {
            "sweep_passes": self.passes,
            "sweep_part": 0.0 if self._after is None else self._part(),
            "sweep_hurried": self.is_hurried,
            "stall_s_max": max(self._slice_s_max, self._store.checkpoint_s_max),
            "slice_s_max": self._slice_s_max,
            "checkpoint_s_max": self._store.checkpoint_s_max,
        }

    def _needs_checkpoint(self) -> bool:
        return self._store.has_leftovers() or self._store.about_to_rest() >= _PRUNED_MAX

    def _pass_s(self) -> float:
        return max(_PASS_S_MIN, self.limits.rest_after_s / _PASSES_PER_REST)

    def _part(self) -> float:
        return min(1.0, self._seen / max(1, self._awake))

    def _next_slice(self) -> float:
        """Return the time at which the next slice or pass is due."""
        if self.is_hurried:
            return 0.0 if self._after is None else self._idle_at
        part_done = 1.0 if self._after is None else self._part()
        return self._began + self._pass_s() * part_done

    def _begin(self, now: float) -> None:
        self._store.flush()  # Flush first, because idle times are read from the stored headers.
        counts = self._store.object_counts()
        self._awake = counts["live_objects"] + counts["dead_objects"] - counts["resting_objects"]
        self._began = now
        self._began_ms = time.time_ns() // 1_000_000
        self._idle_at = self._store.changed_at + HURRIED_IDLE_S
        self._after = -1
        self._seen = 0

    def _slice(self, after: int, end: float) -> None:
        """Continue the pass after the object id ``after`` until the time ``end``.  The next checkpoint prunes."""
        store = self._store
        now_ms = time.time_ns() // 1_000_000
        before_ms = self._began_ms if self.is_hurried else now_ms - int(self.limits.rest_after_s * 1000)
        is_over = False
        while not is_over and time.monotonic() < end and store.about_to_rest() < _PRUNED_MAX:
            awake, last = store.awake(after, _HEADERS_PER_READ)
            for obj, written_ms in awake:
                self._seen += 1
                # A write time in the future comes from a wrong clock and must not prevent pruning.
                if not before_ms < written_ms <= now_ms:
                    store.rest_soon(obj)
                    if time.monotonic() >= end or store.about_to_rest() >= _PRUNED_MAX:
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
