"""The attribute cache, and what relatime does to attributes.

A cached fattr3 serves as long as the kernel itself would have kept it, counted from when it was fetched: what is handed
on carries only the rest of that time, so that nothing is ever older than the attribute time-out.  ctime grows with
every change of an object, which tells older attributes from newer ones when replies overtake each other.
"""

import math
import time
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from qunfs.base.recent import remember
from qunfs.nfs.types import fattr3, wcc_data

ATTRIBUTES_MAX: Final = 65_536
"""Objects whose attributes are cached; about 30 MiB."""

_SLOW_S: Final = 30.0
"""Hardly an answer takes longer."""

RELATIME_NS: Final = 24 * 3600 * 1_000_000_000
"""An access time older than a day is renewed even if nothing was written since (mount(8), relatime)."""


class AttributeCache:
    """The newest attributes known of each object, for ``lifetime_s`` after they were fetched."""

    def __init__(
        self, lifetime_s: float, now: Callable[[], float] = time.monotonic, capacity: int = ATTRIBUTES_MAX
    ) -> None:
        self._lifetime_s = lifetime_s
        self.now: Final = now
        """To be read before attributes are asked for, and passed to :meth:`learn` with them."""
        self._capacity = capacity
        self._known: OrderedDict[int, tuple[fattr3, float]] = OrderedDict()
        self.outdated = -math.inf
        """When :meth:`forget_fresh` was last called."""

    def learn(self, attributes: fattr3 | None, asked: float) -> None:
        """Keep attributes that a service gave, unless newer ones are known."""
        if attributes is None:
            return
        obj, known = attributes.fileid, self._known
        held = known.get(obj)
        if held is not None:
            newest, when = held
            if newest.ctime > attributes.ctime or (newest.ctime == attributes.ctime and when > asked):
                return
        remember(known, obj, (attributes, asked), self._capacity)

    def learn_wcc(self, obj: int, wcc: wcc_data, asked: float) -> None:
        """Keep what an update said of an object that it changed; if it said nothing, what was known is void."""
        if wcc.after is None:
            self.forget(obj)
        else:
            self.learn(wcc.after, asked)

    def forget(self, obj: int) -> None:
        """Drop what is known of an object, because it changed in an unknown way or is no more."""
        self._known.pop(obj, None)

    def forget_fresh(self) -> list[int]:
        """Drop all that would still serve; their objects.  Only what was learned lately is looked at."""
        self.outdated = self.now()
        oldest, fresh = self.outdated - self._lifetime_s, []
        for obj, (_, asked) in reversed(self._known.items()):
            if asked < oldest - _SLOW_S:
                break
            if asked > oldest:
                fresh.append(obj)
        for obj in fresh:
            del self._known[obj]
        return fresh

    def fresh(self, obj: int) -> tuple[fattr3, float] | None:
        """Attributes that the kernel may still be given, and when they were asked for."""
        held = self._known.get(obj)
        return held if held is not None and held[1] + self._lifetime_s > self.now() else None

    def newest(self, obj: int) -> tuple[fattr3, float] | None:
        """The newest attributes that were seen, however old, and when they were asked for."""
        return self._known.get(obj)

    def left(self, asked: float) -> float:
        """For how many more seconds attributes asked for then may be kept."""
        left = asked + self._lifetime_s - self.now()
        return left if left > 0.0 else 0.0


def relatime_due(attributes: fattr3, now_ns: int) -> bool:
    """Whether a read moves the access time (relatime: it is not newer than the last change, or a day old)."""
    atime = attributes.atime
    return atime <= attributes.mtime or atime <= attributes.ctime or now_ns - atime >= RELATIME_NS
