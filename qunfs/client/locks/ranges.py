"""Byte-range arithmetic for locks.

A *lock* is a range that one local owner holds.  A *span* is a range in a claim, which other lockers see.  A *rough*
span is an approximation that covers several locks and the gaps between them.
"""

from bisect import bisect_left
from collections.abc import Hashable, Iterable, Iterator, Sequence
from enum import IntEnum
from functools import partial
from itertools import accumulate, groupby
from typing import Final, NamedTuple

from qunfs.objects import locks
from qunfs.objects.locks import HELD_MAX, HOST_BYTES_MAX, excludes

END: Final = locks.END
"""End offset of a range that extends to the end of the file, however far the file grows."""
_ROUGH: Final = b"*"
"""Value of a range's ``host`` field that marks it as rough: it covers several locks and the gaps between them."""


class LockKind(IntEnum):
    """The kind of a lock: POSIX record lock, flock, or both.  Record locks never conflict with flocks."""

    RECORD = 1
    FLOCK = 2
    BOTH = 3


class Span(NamedTuple):
    """A locked or requested byte range as the replicas store it.  Its pid and host are only for display."""

    kind: int
    start: int
    end: int
    exclusive: bool
    pid: int = 0
    host: bytes = b""

    @property
    def is_rough(self) -> bool:
        """True if this span approximates several locks, and so may include unlocked bytes between them."""
        return self.host == _ROUGH

    def roughened(self) -> Span:
        return self._replace(pid=0, host=_ROUGH)


EVERYTHING: Final = Span(LockKind.BOTH, 0, END, True)


class Lock(NamedTuple):
    """One owner's lock on the bytes of a file from ``start`` up to, but not including, ``end``."""

    obj: int
    owner: Hashable
    start: int
    end: int
    exclusive: bool
    kind: LockKind = LockKind.RECORD
    pid: int = 0
    note: Hashable = None
    """Opaque data for the use of the mount or NFS server that took the lock."""
    host: bytes = b""
    """Name of the owner's machine, or empty for this machine."""
    stays_here: bool = False
    """True if the lock may be shared only within this mount or NFS server.  Others see it as exclusive."""
    uid: int = 0
    """The user who requested the lock.  The locker fills this in."""

    @property
    def span(self) -> Span:
        exclusive = self.exclusive or self.stays_here
        return Span(int(self.kind), self.start, self.end, exclusive, self.pid, self.host[:HOST_BYTES_MAX])

    def overlaps(self, other: Lock) -> bool:
        return self.start < other.end and other.start < self.end

    def excludes(self, other: Lock) -> bool:
        meets = self.overlaps(other) and bool(self.kind & other.kind)
        return meets and (self.exclusive or other.exclusive) and self.owner != other.owner


def without(held: Iterable[Lock], gap: Lock) -> Iterator[Lock]:
    """Yield the locks that are left when an owner unlocks a range."""
    for lock in held:
        if lock.owner != gap.owner or not lock.overlaps(gap):
            yield lock
            continue
        if lock.start < gap.start:
            yield lock._replace(end=gap.start)
        if gap.end < lock.end:
            yield lock._replace(start=gap.end)


def including(held: Iterable[Lock], new: Lock) -> list[Lock]:
    """Return ``held`` with a new lock added.

    The new lock replaces its owner's locks in that range, and is merged with adjacent locks that are otherwise equal.
    """
    others = []
    joined = new
    for lock in without(held, new):
        touches = lock.end == new.start or new.end == lock.start
        if touches and lock._replace(start=new.start, end=new.end) == new:
            joined = joined._replace(start=min(lock.start, joined.start), end=max(lock.end, joined.end))
        else:
            others.append(lock)
    return [*others, joined]


def distinct(spans: Iterable[Span]) -> tuple[Span, ...]:
    """Return the spans without duplicates, ignoring pid and host in the comparison."""
    first: dict[tuple[int, ...], Span] = {}
    for span in spans:
        first.setdefault(span[:4], span)
    return tuple(first.values())


def covers(spans: Sequence[Span], wanted: Span) -> bool:
    """Return whether ``spans`` cover the whole range of ``wanted``, with its lock kinds and at least as exclusively."""
    for kind in (LockKind.RECORD, LockKind.FLOCK):
        if wanted.kind & kind:
            reach = wanted.start
            for start, end in sorted([s[1:3] for s in spans if s.kind & kind and s.exclusive >= wanted.exclusive]):
                if start <= reach:
                    reach = max(reach, end)
            if reach < wanted.end:
                return False
    return True


def in_the_way(spans: Iterable[Span], wanted: Span) -> Span | None:
    """Return the first span that conflicts with ``wanted``, or None."""
    return next((span for span in spans if excludes(span, wanted)), None)


def lock_in_the_way(spans: Iterable[Span], wanted: Span) -> Span | None:
    """Return the first range that conflicts with ``wanted`` and is a real lock, not an approximation, or None."""
    return in_the_way((span for span in spans if not span.is_rough), wanted)


def outline(locked: Sequence[Span], claimed: Sequence[Span], wanted: Sequence[Span]) -> tuple[Span, ...]:
    """Merge the ``locked`` ranges into at most HELD_MAX, without going beyond the ranges already ``claimed``.

    Each range in ``wanted``, which other clients have requested, gets an exact answer: either it is left free, or a
    lock that conflicts with it is listed.  If the result still does not fit, return the claimed ranges, all marked as
    approximate (rough).
    """
    obstacles = [in_the_way(locked, span) for span in wanted]
    free = [span for span, obstacle in zip(wanted, obstacles, strict=True) if obstacle is None]
    spans = [obstacle for obstacle in obstacles if obstacle is not None]
    for _, alike in groupby(sorted(locked, key=lambda one: (_lock_mode(one), one.start)), _lock_mode):
        spans += _joined(list(alike), claimed, free)
    fewer = distinct(spans)
    if len(fewer) <= HELD_MAX:
        return fewer
    return distinct(span.roughened() for span in claimed)


def _lock_mode(span: Span) -> tuple[int, bool]:
    return span.kind, span.exclusive


def _joined(alike: Sequence[Span], claimed: Sequence[Span], free: Sequence[Span]) -> Iterator[Span]:
    """Merge spans that are sorted by start, as far as the result is within ``claimed`` and blocks no ``free`` span."""

    def is_too_wide(first: Span, end: int) -> bool:
        span = first._replace(end=end)
        return not covers(claimed, span) or in_the_way(free, span) is not None

    ends = list(accumulate((span.end for span in alike), max))
    at = 0
    while at < len(alike):
        # Find the first span that cannot join those from ``at`` on.  No later one can either, so bisection works.
        after = bisect_left(ends, True, at + 1, key=partial(is_too_wide, alike[at]))
        if after == at + 1:
            yield alike[at]
        else:
            yield alike[at]._replace(end=ends[after - 1]).roughened()
        at = after
