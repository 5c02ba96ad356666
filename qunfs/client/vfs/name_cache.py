"""A cache of directory entries, which lets a mount answer lookups without querying the replicas.

A *binding* maps a name to an object, or to ABSENT.  Every cached binding is at least a *hint*, which updates pass along
and the replicas verify.  Some bindings are *confirmed*, and can replace a lookup for as long as the kernel would cache
one:

* Every change of a directory increases its ctime, so a binding stays valid while the directory has the ctime at which
  the binding was seen.  Any reply that shows this ctime reconfirms all bindings of the directory, as of the time of its
  request.  Without such a reply they expire after the entry timeout.
* If an update by this mount found the directory at the cached ctime, it was the only change, and the bindings carry
  over to the new ctime.  Any other ctime means a change by another client.  The directory then starts a new *epoch*,
  and bindings from earlier epochs are only hints.
* A directory is cached *whole* if this mount created it or has listed all of it within one epoch.  Names that were
  never seen are then known not to exist.

While updates by this mount are in flight, a newer ctime is most likely theirs, so it neither confirms nor invalidates
anything.  Replies to such updates that arrive out of order are held back, and the cache answers no lookups in the
directory until the missing reply arrives.
"""

import math
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import count
from typing import Final, NamedTuple

from qunfs.bounded_dict import BoundedDict
from qunfs.nfs.types import fattr3, wcc_data

NAMES_MAX: Final = 65_536
"""Maximum number of cached names (about 20 MiB).  The attribute cache is as large, since the kernel needs both."""

REMOVED_MAX: Final = 1024
"""Maximum number of cached names of removed files.  A lock file's name is soon looked up again, but most never are."""

DIRECTORIES_MAX: Final = 4096
"""Maximum number of directories whose cached names can answer lookups (about 2 MiB).  Others have unverified names."""

ABSENT: Final = 0
"""The object id that marks a name as nonexistent (a negative cache entry)."""

FAILED_LOOKUPS_MIN: Final = 4
"""Number of failed lookups in a directory after which the mount first lists the directory."""

FAILED_LOOKUPS_MAX: Final = 256
"""Upper limit for that threshold, which doubles after each listing so that useless listings add little cost."""

EARLY_MAX: Final = 32
"""Maximum number of out-of-order update replies held back.  Beyond it, the missing update counts as a remote one."""

_HINT: Final = 0
"""The epoch number of cached names that are only unverified hints, and cannot answer a lookup."""

_STICKY: Final = 0o1000


type Mark = tuple[int, int]
"""A directory's epoch (new after a remote change) and eviction count, to check that listing pages belong together."""


class CachedName(NamedTuple):
    """A confirmed mapping from a name to an object id, or to ABSENT."""

    object: int
    asked: float
    """Send time of the request that last confirmed the binding."""
    sticky: bool
    """True if the directory has the sticky bit, so that only owners may remove its entries."""


@dataclass(eq=False, slots=True)
class _DirectoryChange:
    """A new state of a directory, usually from this mount's own update: its attributes and the names that changed."""

    after: fattr3
    asked: float
    names: Mapping[bytes, int]


@dataclass(eq=False, slots=True)
class _Directory:
    """The cached state of one directory."""

    epoch: int
    ctime: int
    asked: float
    sticky: bool
    whole: bool = False
    losses: int = 0
    """Number of this directory's confirmed names that were evicted since another client last changed it."""
    lookups_left: int = FAILED_LOOKUPS_MIN
    """Number of failed lookups that remain until the directory is listed."""
    next_threshold: int = FAILED_LOOKUPS_MIN * 2
    early: dict[int, _DirectoryChange] = field(default_factory=dict)
    """Updates whose replies arrived ahead of an earlier update's, keyed by the directory's ctime before the update."""


class NameCache:
    """An LRU cache that maps (directory, name) to an object id or ABSENT, and tracks each directory's ctime."""

    def __init__(
        self, capacity: int = NAMES_MAX, lifetime_s: float = 0.0, now: Callable[[], float] = time.monotonic
    ) -> None:
        """Create an empty cache.  ``lifetime_s`` is the entry timeout; if it is 0, no cached name answers a lookup."""
        self._capacity = capacity
        self._lifetime_s = lifetime_s
        self.is_believed: Final = lifetime_s > 0
        """True if the entry timeout is positive, so that cached bindings can replace lookups."""
        self._now = now
        self._outdated = -math.inf
        self._bound: OrderedDict[tuple[int, bytes], tuple[int, int]] = OrderedDict()
        """Map from (directory, name) to (object id or ABSENT, epoch), least recently used first."""
        self._removed: deque[tuple[int, bytes]] = deque()
        self._directories: BoundedDict[int, _Directory] = BoundedDict(DIRECTORIES_MAX)
        self._updating: dict[int, int] = {}
        """The number of this mount's updates that are in flight, by directory."""
        self._epochs = count(_HINT + 1)

    # --- hints --------------------------------------------------------------------------------------------------------

    def cache(self, directory: int, name: bytes, obj: int) -> None:
        """Cache a name as an unverified hint, unless it is already cached for the directory's current state."""
        binding = self._bound.get((directory, name))
        known = self._directories.get(directory)
        if binding is None or known is None or binding[1] != known.epoch:
            self._bind(directory, name, obj, _HINT)

    def forget(self, directory: int, name: bytes) -> None:
        """Drop a name from the cache, and demote the other names in its directory to unverified hints."""
        self.drop(directory)
        self._bound.pop((directory, name), None)

    def hint(self, directory: int, name: bytes) -> int | None:
        """Return the unverified cached object id for a name, ABSENT if it did not exist, or None if not cached."""
        binding = self._bound.get((directory, name))
        return None if binding is None else binding[0]

    def object_at(self, directory: int, name: bytes) -> int | None:
        """Return the unverified cached object id for a name, or None if it is not cached or did not exist."""
        return self.hint(directory, name) or None

    # --- confirmed bindings -------------------------------------------------------------------------------------------

    def known(self, directory: int, name: bytes) -> CachedName | None:
        """Return the name's binding if it was confirmed within the entry timeout, or else None."""
        known = self._directories.get(directory)
        if known is None or known.early or known.asked + self._lifetime_s <= self._now():
            return None
        if known.asked < self._outdated:
            return None
        key = (directory, name)
        binding = self._bound.get(key)
        if binding is not None and binding[1] == known.epoch:
            obj = binding[0]
            self._bound.move_to_end(key)
        elif known.whole:
            obj = ABSENT
        else:
            return None
        self._directories.move_to_end(directory)
        return CachedName(obj, known.asked, known.sticky)

    def saw(self, attributes: fattr3, asked: float) -> None:
        """Record a directory's attributes: the same ctime confirms its cached names, a newer one unconfirms them."""
        known = self._directories.get(attributes.fileid)
        if known is not None:
            self._confirm(known, attributes, asked)

    def found(self, attributes: fattr3, bindings: Iterable[tuple[bytes, int]], asked: float) -> Mark | None:
        """Cache the names from a lookup or listing that returned these directory attributes.

        Return a token for :meth:`listed` if the names can now answer lookups, or None if they are only unverified
        hints.
        """
        directory = attributes.fileid
        known = self._directories.get(directory)
        if known is None and self.is_believed:
            known = self._begin(attributes, asked)
        if known is None or not self._confirm(known, attributes, asked):
            for name, obj in bindings:
                self.cache(directory, name, obj)
            return None
        mark = known.epoch, known.losses
        for name, obj in bindings:
            self._bind(directory, name, obj, known.epoch)
        return mark

    def made(self, attributes: fattr3, asked: float) -> None:
        """Record that this mount has created a directory, which is therefore known to be empty."""
        if self.is_believed and attributes.fileid not in self._directories:
            self._begin(attributes, asked).whole = True

    def updating(self, directory: int) -> None:
        """Record that this mount is about to send an update of a directory.  Call :meth:`updated` afterwards."""
        self._updating[directory] = self._updating.get(directory, 0) + 1

    def updated(self, directory: int) -> None:
        """Record that an update of a directory has ended, with or without a reply."""
        left = self._updating[directory] - 1
        if left:
            self._updating[directory] = left
            return
        del self._updating[directory]
        known = self._directories.get(directory)
        if known is not None and known.early:  # No reply is outstanding, so the missing update was another client's.
            self._stop_waiting(known)

    def changed(self, directory: int, wcc: wcc_data, names: Mapping[bytes, int], asked: float) -> None:
        """Apply the reply to this mount's update of a directory.  ``names`` holds the bindings that it changed."""
        known = self._directories.get(directory)
        if wcc.before is None or wcc.after is None:
            self.drop(directory)
        elif known is None:
            if names:
                self.found(wcc.after, names.items(), asked)
            return
        elif known.ctime < wcc.before.ctime and directory in self._updating:
            # The change before this one is probably this mount's too, and its reply is still on the way.
            known.early[wcc.before.ctime] = _DirectoryChange(wcc.after, asked, names)
            if len(known.early) > EARLY_MAX:
                self._stop_waiting(known)
        elif known.ctime == wcc.before.ctime:  # This update was the only change, so all other bindings stay valid.
            self._follow(known, _DirectoryChange(wcc.after, asked, names))
            return
        elif known.ctime < wcc.after.ctime:  # Another client has changed the directory too.
            self._start_epoch(known, _DirectoryChange(wcc.after, asked, names))
            return
        else:  # A newer state of the directory was seen before this reply arrived.
            self.found(wcc.after, names.items(), asked)
        for name, obj in names.items():
            self.cache(directory, name, obj)

    def outdate(self) -> None:
        """Expire all confirmed names, until each directory's attributes have been fetched again."""
        self._outdated = self._now()

    def drop(self, directory: int) -> None:
        """Demote all cached names of a directory to unverified hints, which cannot answer a lookup."""
        self._directories.pop(directory, None)

    # --- listings -----------------------------------------------------------------------------------------------------

    def listed(self, directory: int, mark: Mark) -> None:
        """Record a complete listing whose pages all returned ``mark``, so that uncached names count as absent."""
        known = self._directories.get(directory)
        if known is not None and (known.epoch, known.losses) == mark:
            known.whole = True

    def wants_listing(self, directory: int) -> bool:
        """Count a failed lookup, and return whether it is now worthwhile to list the directory."""
        known = self._directories.get(directory)
        if known is None or known.whole:
            return False
        known.lookups_left -= 1
        if known.lookups_left > 0:
            return False
        known.lookups_left = known.next_threshold
        known.next_threshold = min(FAILED_LOOKUPS_MAX, known.next_threshold * 2)
        return True

    # --- internals ----------------------------------------------------------------------------------------------------

    def _begin(self, attributes: fattr3, asked: float) -> _Directory:
        directory = attributes.fileid
        known = _Directory(next(self._epochs), attributes.ctime, asked, bool(attributes.mode & _STICKY))
        self._directories.put(directory, known)
        return known

    def _confirm(self, known: _Directory, attributes: fattr3, asked: float) -> bool:
        """Process a directory's attributes, and return whether their ctime then matches the cached state."""
        if attributes.ctime > known.ctime and attributes.fileid not in self._updating:
            self._start_epoch(known, _DirectoryChange(attributes, asked, {}))
        if attributes.ctime != known.ctime:
            return False
        if asked > known.asked:
            known.asked = asked
        return True

    def _stop_waiting(self, known: _Directory) -> None:
        """Stop waiting for a missing update, which must be another client's, and unconfirm the earlier names."""
        self._start_epoch(known, max(known.early.values(), key=lambda update: update.after.ctime))

    def _start_epoch(self, known: _Directory, update: _DirectoryChange) -> None:
        known.epoch = next(self._epochs)
        known.whole = False
        known.losses = 0
        known.early.clear()
        known.asked = update.asked
        self._move(known, update)

    def _follow(self, known: _Directory, update: _DirectoryChange | None) -> None:
        """Apply an update to the cached directory, followed by the out-of-order updates that waited for it."""
        while update is not None:
            self._move(known, update)
            update = known.early.pop(known.ctime, None)

    def _move(self, known: _Directory, update: _DirectoryChange) -> None:
        after = update.after
        known.ctime = after.ctime
        known.sticky = bool(after.mode & _STICKY)
        if update.asked > known.asked:
            known.asked = update.asked
        for name, obj in update.names.items():
            self._bind(after.fileid, name, obj, known.epoch)

    def _bind(self, directory: int, name: bytes, obj: int, epoch: int) -> None:
        """Store a binding, and evict others as needed.  A directory that loses a confirmed name is no longer whole."""
        key = (directory, name)
        bound = self._bound
        before = self.hint(directory, name)
        bound[key] = (obj, epoch)
        bound.move_to_end(key)
        if before and obj == ABSENT:
            self._removed.append(key)
            if len(self._removed) > REMOVED_MAX:
                oldest = self._removed.popleft()
                if self.hint(*oldest) == ABSENT:
                    del bound[oldest]
        if len(bound) > self._capacity:
            evicted, (lost, evicted_epoch) = bound.popitem(last=False)
            known = self._directories.get(evicted[0])
            if lost != ABSENT and known is not None and known.epoch == evicted_epoch:
                known.whole = False
                known.losses += 1
