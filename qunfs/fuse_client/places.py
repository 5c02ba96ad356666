"""The names under which the kernel was told of objects.  Its requests name only objects, not how it came to them."""

import math
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from qunfs.objects.ids import is_directory

OBJECTS_MAX: Final = 65_536
"""Objects whose places are remembered; about 20 MiB."""

PLACES_MAX: Final = 8
"""Of one object: its hard links, and names that it has lost."""

SLACK_S: Final = 2.0
"""How long a request may still come by way of a name that has expired: its walk began before."""

_MOVED_S: Final = 0.1
"""The same once the kernel has moved a directory's entry.  Meanwhile every path through it is walked twice."""


@dataclass(eq=False, slots=True)
class Place:
    """A name in a directory, and the object that the kernel takes it for."""

    directory: int
    name: bytes
    object: int
    asked: float
    """When the request was sent that confirmed it last."""
    until: float
    """When the kernel is done with it."""
    lease: bytes = b""
    """The one under which the object was delegated when the name was confirmed: no other client can have renamed it."""
    is_wrong: bool = False
    is_cached: bool = True
    """Whether the kernel may use it without a LOOKUP."""
    is_leaving: bool = False
    """Whether this mount is taking the name away, or has."""
    is_dropped: bool = False
    """Whether the kernel was made to drop it."""


class Places:
    """Of one mount."""

    def __init__(self, lifetime_s: float, now: Callable[[], float], capacity: int = OBJECTS_MAX) -> None:
        """``lifetime_s``: the entry time-out."""
        self._lifetime_s, self._now, self._capacity = lifetime_s + SLACK_S, now, capacity
        self._of: OrderedDict[int, tuple[Place, ...]] = OrderedDict()
        self._incomplete_until = 0.0
        self.outdated = -math.inf
        """Names that were asked for before this must not be cached."""

    def of(self, obj: int) -> tuple[Place, ...]:
        """The one that was told last comes last."""
        return self._of.get(obj, ())

    def find(self, directory: int, name: bytes, obj: int) -> Place | None:
        for place in self._of.get(obj, ()):
            if place.name == name and place.directory == directory:
                return place
        return None

    def told(self, directory: int, name: bytes, obj: int, asked: float, lease: bytes = b"") -> None:
        """The kernel gets an entry."""
        place = Place(directory, name, obj, asked, asked + self._lifetime_s, lease)
        others = self._of.pop(obj, ())
        self._of[obj] = self._joined(others, place) if others else (place,)
        if len(self._of) > self._capacity:
            _, lost = self._of.popitem(last=False)
            self._incomplete_until = max(self._incomplete_until, *[each.until for each in lost])

    def _joined(self, places: tuple[Place, ...], new: Place) -> tuple[Place, ...]:
        kept, now = [], self._now()
        for old in places:
            if old.name == new.name and old.directory == new.directory:
                old.until = max(old.until, new.until)
                old.asked, old.lease = new.asked, new.lease or (b"" if old.is_wrong else old.lease)
                old.is_wrong, old.is_dropped, old.is_cached = False, False, True
                new = old
            elif old.until > now or (is_directory(old.object) and not old.is_dropped):  # it has one name in the kernel
                kept.append(old)
                if is_directory(old.object):
                    old.until = min(old.until, now + _MOVED_S)
        if len(kept) >= PLACES_MAX:  # the oldest that stays stands for those that nobody can check any more
            lost = kept.pop(0)
            kept[0].is_wrong, kept[0].until = True, max(kept[0].until, lost.until)
        return (*kept, new)

    def unbound(self, directory: int, name: bytes, obj: int) -> None:
        """This mount has taken a name from an object."""
        if place := self.find(directory, name, obj):
            place.is_leaving = True
            if rest := tuple(other for other in self._of[obj] if other is not place):
                self._of[obj] = rest
            else:
                del self._of[obj]

    @contextmanager
    def leaving(self, *names: tuple[int, bytes, int | None]) -> Iterator[None]:
        """While this mount renames: that these names are gone may be its own doing."""
        places = [place for directory, name, obj in names if obj and (place := self.find(directory, name, obj))]
        for place in places:
            place.is_leaving = True
        try:
            yield
        finally:
            for place in places:
                place.is_leaving = False

    def may_have_changed(self, obj: int) -> None:
        """Nobody knows what an update of this mount has done to an object."""
        for place in self.of(obj):
            place.lease = b""

    def outdate(self) -> list[Place]:
        """The names that the kernel may have cached since this was last called."""
        now, cached = self._now(), list[Place]()
        oldest = max(self.outdated + self._lifetime_s, now + SLACK_S)
        for places in reversed(self._of.values()):
            if places[-1].until < now - self._lifetime_s:  # they are in order, but for the age that each was told with
                break
            cached += [place for place in places if place.until >= oldest and not place.is_dropped]
        self.outdated = now
        return cached

    def may_lack(self, obj: int) -> bool:
        """Whether the kernel may have a name of an object for which there was no room here."""
        return obj not in self._of and self._incomplete_until > self._now()

    def may_be_below(self, directory: int, top: int, obj: int) -> bool:
        """False only if all names of an object that the kernel has had lead to ``top`` without that directory."""
        reached = [obj]
        for each in reached:
            if each == directory or (each != top and each not in self._of):
                return True
            reached += {place.directory for place in self.of(each)}.difference(reached)
        return top not in reached

    def above(self, objects: Iterable[int]) -> list[Place]:
        """All names that the kernel may have taken from its cache on its way to these objects."""
        now, found = self._now(), []
        reached = list(objects)
        for obj in reached:
            for place in self._of.get(obj, ()):
                if place.until > now:
                    found.append(place)
                    if place.directory not in reached:
                        reached.append(place.directory)
        return found
