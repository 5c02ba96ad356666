"""A file's ranges are *locks* as their owners have them, and *spans* as other lockers see them."""

from bisect import bisect_left
from collections.abc import Hashable, Iterable, Iterator, Sequence
from enum import IntEnum
from functools import partial
from itertools import accumulate, groupby
from typing import Final, NamedTuple

from qunfs.objects import locks
from qunfs.objects.locks import HELD_MAX, HOST_BYTES_MAX, excludes

END: Final = locks.END
"""A range with this end reaches as far as its file may ever grow."""
_ROUGH: Final = b"*"
"""A rough span has this in place of a host."""


class Kind(IntEnum):
    """Locks of different kinds ignore each other."""

    RECORD = 1
    FLOCK = 2
    BOTH = 3


class Span(NamedTuple):
    """A span is a range in a claim.  The replicas keep its pid and host only so that others can show them."""

    kind: int
    start: int
    end: int
    exclusive: bool
    pid: int = 0
    host: bytes = b""

    @property
    def is_rough(self) -> bool:
        """A rough span stands for several locks, and may include free bytes between them."""
        return self.host == _ROUGH

    def roughened(self) -> "Span":
        return self._replace(pid=0, host=_ROUGH)


EVERYTHING: Final = Span(Kind.BOTH, 0, END, True)


class Lock(NamedTuple):
    """A lock covers the bytes of a file from ``start`` to just before ``end``."""

    obj: int
    owner: Hashable
    start: int
    end: int
    exclusive: bool
    kind: Kind = Kind.RECORD
    pid: int = 0
    note: Hashable = None
    """The front end may keep anything here."""
    host: bytes = b""
    """This names the owner's machine, unless that is this one."""
    stays_here: bool = False
    """If this is true, only owners of this locker may share the lock."""
    uid: int = 0
    """The locker sets this."""

    @property
    def span(self) -> Span:
        exclusive = self.exclusive or self.stays_here
        return Span(int(self.kind), self.start, self.end, exclusive, self.pid, self.host[:HOST_BYTES_MAX])

    def overlaps(self, other: "Lock") -> bool:
        return self.start < other.end and other.start < self.end

    def excludes(self, other: "Lock") -> bool:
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
    """Return the locks with a new one.  It replaces what its owner had there, and joins neighbours that are like it."""
    others, joined = [], new
    for lock in without(held, new):
        touches = lock.end == new.start or new.end == lock.start
        if touches and lock._replace(start=new.start, end=new.end) == new:
            joined = joined._replace(start=min(lock.start, joined.start), end=max(lock.end, joined.end))
        else:
            others.append(lock)
    return [*others, joined]


def distinct(spans: Iterable[Span]) -> tuple[Span, ...]:
    """Return the spans without those that repeat an earlier one in all but pid and host."""
    first: dict[tuple[int, ...], Span] = {}
    for span in spans:
        first.setdefault(span[:4], span)
    return tuple(first.values())


def covers(spans: Sequence[Span], wanted: Span) -> bool:
    """Return whether the spans keep out everybody whom the wanted one would keep out."""
    for kind in (Kind.RECORD, Kind.FLOCK):
        if wanted.kind & kind:
            reach = wanted.start
            for start, end in sorted([s[1:3] for s in spans if s.kind & kind and s.exclusive >= wanted.exclusive]):
                if start <= reach:
                    reach = max(reach, end)
            if reach < wanted.end:
                return False
    return True


def in_the_way(spans: Iterable[Span], wanted: Span) -> Span | None:
    """Return the first of another locker's spans that excludes the wanted one."""
    return next((span for span in spans if excludes(span, wanted)), None)


def lock_in_the_way(spans: Iterable[Span], wanted: Span) -> Span | None:
    """Return the first span that excludes the wanted one and is not rough."""
    return in_the_way((span for span in spans if not span.is_rough), wanted)


def outline(locked: Sequence[Span], claimed: Sequence[Span], wanted: Sequence[Span]) -> tuple[Span, ...]:
    """Cover any number of locked spans with as many as fit into a claim, and with nothing beyond the claimed ones.

    Each span that other lockers have wanted gets a true answer: it is left free, or a lock in its way is shown.
    If even that does not fit, the claim stays as it is, but rough.
    """
    obstacles = [in_the_way(locked, span) for span in wanted]
    free = [span for span, obstacle in zip(wanted, obstacles, strict=True) if obstacle is None]
    spans = [obstacle for obstacle in obstacles if obstacle is not None]
    for _, alike in groupby(sorted(locked, key=lambda one: (_sort_of(one), one.start)), _sort_of):
        spans += _joined(list(alike), claimed, free)
    fewer = distinct(spans)
    return fewer if len(fewer) <= HELD_MAX else distinct(span.roughened() for span in claimed)


def _sort_of(span: Span) -> tuple[int, bool]:
    return span.kind, span.exclusive


def _joined(alike: Sequence[Span], claimed: Sequence[Span], free: Sequence[Span]) -> Iterator[Span]:
    """Join spans, which are sorted by their starts, as far as the result is claimed and blocks no free span."""

    def is_too_wide(first: Span, end: int) -> bool:
        span = first._replace(end=end)
        return not covers(claimed, span) or in_the_way(free, span) is not None

    ends, at = list(accumulate((span.end for span in alike), max)), 0
    while at < len(alike):
        after = bisect_left(ends, True, at + 1, key=partial(is_too_wide, alike[at]))
        yield alike[at] if after == at + 1 else alike[at]._replace(end=ends[after - 1]).roughened()
        at = after
