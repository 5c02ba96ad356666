"""Choose each object's version from what the disks of stopped servers hold, without a quorum and without I/O.

docs/internals/maintenance.md, "Choosing a version", has the rules and their argument.

Each disk *offers* up to two versions of an object: the head of its history, which is the newest, and the base, on which
later records build.  A version is *final* if it marks the object as removed for good.  *Rivals* are different versions
with the same parent.  A *repairable* set of servers is large enough that a client would complete an update that they
hold.

With too few disks, a version counts if its holders and the absent servers form a quorum, as those of an acknowledged
update do when nobody lies.  At b = 1 that takes two of three disks, or one of two.  If no version of an object counts,
the newest that a current disk has is taken.  So without a liar, two disks still give back everything.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache, reduce
from operator import or_
from typing import Final, NamedTuple

from qunfs.protocol.model.history import ZERO, ZERO_TIMESTAMP, Candidate, LogicalTimestamp, Segment
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from qunfs.protocol.model.recursive_quorum import RecursiveThresholdQuorums

_OBJECTS_CACHED: Final = 1024


class Disk(NamedTuple):
    """What salvage knows of one data directory."""

    owner: int
    """The server that the data names as its own."""
    place: int
    """The server that supplied it.  A liar can forge many disks with different owners, but all in one place."""
    is_current: bool = True
    """False if the data is known to be outdated, or was still being rebuilt."""
    is_damaged: bool = False


class Offer(NamedTuple):
    """A version in one disk's history of an object.  A tombstone is a final base with the record ⟨0⟩."""

    disk: int
    record: Candidate
    digest: bytes
    """Hash of all the version's rows."""
    is_base: bool
    is_final: bool


class Version(NamedTuple):
    """A version of an object, with the sets of disks that hold it identically, and that have it as their base."""

    record: Candidate
    digest: bytes
    is_final: bool
    holders: int
    bases: int


class Choice(NamedTuple):
    """The versions to restore: none for a removed or unused object, and several if any may have been acknowledged."""

    versions: list[Version]
    parent: Version | None = None
    """The version on which they build, unless that is the initial one or is lost."""


class _DiskHistories(NamedTuple):
    """What the disks show of one object.  ``floor`` is the newest version on which any of ``versions`` builds."""

    versions: list[Version]
    floor: LogicalTimestamp
    newest: list[Version]
    is_removed: bool
    offers: Sequence[Offer]


class VersionChooser:
    """The rules that choose among the ``offers`` of the disks.

    A set of disks is a bitmap of their owners, followed by a bitmap of their places.  It must pass a test in both.
    """

    def __init__(self, quorums: QuorumSystem, disks: Sequence[Disk], offers: Callable[[int], Sequence[Offer]]) -> None:
        self._quorums = quorums
        self._offers = offers
        self._all = (1 << quorums.n) - 1
        self._bits = [1 << disk.owner | 1 << quorums.n + disk.place for disk in disks]
        self._current = self._set(i for i, disk in enumerate(disks) if disk.is_current)
        """The set of the disks that are not known to be outdated.  ``_sound`` has the undamaged ones among them."""
        self._sound = self._set(i for i, disk in enumerate(disks) if disk.is_current and not disk.is_damaged)
        # If at most b disks are damaged, count them in, and treat them as the b disks that may lie.
        are_few = not any(map(quorums.exceeds_malevolent, self._halves(self._current & ~self._sound)))
        self.is_complete = all(_suffices(quorums, s) for s in self._halves(self._current if are_few else self._sound))
        """True if the disks are enough to hold everything that was acknowledged, even if b of them lie."""
        self._shown = lru_cache(_OBJECTS_CACHED)(self._compare)

    def choose(self, obj: int, is_named: bool = False) -> Choice:
        """Choose an object's version.  If a directory names the object, pass over a removal that may be unfinished."""
        shown = self._shown(obj)
        if shown.is_removed:
            return Choice([])
        parents = [version for version in shown.versions if version.record.src == shown.floor]
        standing = [one for one in shown.newest if self._stands(one) and not (is_named and one.is_final)]
        if not standing:
            return Choice(parents[:1] or ([] if self.is_complete else shown.newest[:1]))
        return Choice(standing, parents[0] if parents else None)

    def has_gap(self, obj: int) -> bool:
        """Return whether b+1 disks show a later version as established than any that is believed.

        That cannot happen if the disks suffice.  So they are from different moments, although none looks outdated.
        """
        shown = self._shown(obj)
        newest = max([version.record.src for version in shown.versions], default=ZERO_TIMESTAMP)
        ahead = self._set(one.disk for one in shown.offers if one.is_base and one.record.src > newest)
        return self.is_agreed(ahead) and not shown.is_removed

    def is_agreed(self, disks: int) -> bool:
        """Return whether a set of disks includes a correct one."""
        return all(map(self._quorums.exceeds_malevolent, self._halves(disks)))

    def _is_credible(self, disks: int) -> bool:
        """Return whether enough disks hold a version for it to be believed.

        More than b disks suffice.  Fewer do if they form a quorum together with the servers that have no current disk,
        because an acknowledged update need not have reached any other disk that is left.
        """
        return bool(disks) and all(
            self._quorums.exceeds_malevolent(some) or self._quorums.contains_quorum(some | absent)
            for some, absent in zip(self._halves(disks), self._halves(~self._current), strict=True)
        )

    def _compare(self, obj: int) -> _DiskHistories:
        offers = self._offers(obj)
        alike = defaultdict[tuple[Segment, bytes], list[Offer]](list)
        for offer in offers:
            if offer.record != ZERO:
                alike[offer.record.segment, offer.digest].append(offer)
        found = [self._version(same) for same in alike.values()]
        versions = [one for one in found if self._is_credible(one.holders)]
        if not (versions or self.is_complete):
            versions = [one for one in found if one.holders & self._current]
        versions.sort(key=lambda one: (one.holders.bit_count(), one.record.src), reverse=True)
        floor = max([_rank(one.record, obj) for one in versions], default=ZERO_TIMESTAMP)
        newest = [one for one in versions if _rank(one.record, obj) == floor]
        newest = [one for one in newest if self._excludes_rivals(one)] or newest
        return _DiskHistories(versions, floor, newest, self._is_removed(offers), offers)

    def _version(self, same: Sequence[Offer]) -> Version:
        holders = self._set(one.disk for one in same)
        bases = self._set(one.disk for one in same if one.is_base)
        return Version(same[0].record, same[0].digest, same[0].is_final, holders, bases)

    def _is_removed(self, offers: Sequence[Offer]) -> bool:
        return self._is_credible(self._set(one.disk for one in offers if one.is_base and one.is_final))

    def _excludes_rivals(self, version: Version) -> bool:
        """Return whether no other version with the same parent can be established."""
        return self.is_agreed(version.bases) or self._is_repairable(version.holders)

    def _stands(self, version: Version) -> bool:
        """Return whether each object of an update has that update as its newest, or may have built on it."""
        src = version.record.src
        for obj in version.record.whole:
            shown = self._shown(obj)
            if shown.is_removed or shown.floor > src:
                if not self._may_precede(version, obj, shown):
                    return False
            elif shown.floor != src and all(one.record.segment != version.record.segment for one in shown.newest):
                return False
        return True

    def _may_precede(self, version: Version, obj: int, shown: _DiskHistories) -> bool:
        """Return whether enough servers may have accepted both an update and a later version of its object ``obj``."""
        later = self._set(
            one.disk
            for one in shown.offers
            if (one.is_final and shown.is_removed) or one.record.bottom(obj) >= version.record.src
        )
        others = self._set(one.disk for one in shown.offers) & self._sound & ~(later & version.holders)
        return any(map(self._quorums.contains_repairable, self._halves(~others)))

    def _is_repairable(self, disks: int) -> bool:
        return all(map(self._quorums.contains_repairable, self._halves(disks)))

    def _set(self, disks: Iterable[int]) -> int:
        return reduce(or_, [self._bits[disk] for disk in disks], 0)

    def _halves(self, disks: int) -> tuple[int, int]:
        """Split a set of disks into the bitmap of its owners and the bitmap of its places."""
        return disks & self._all, disks >> self._quorums.n & self._all


def _rank(record: Candidate, obj: int) -> LogicalTimestamp:
    """Rank a version by its parent.  Its own time would not do: an update that lost may be later than all others."""
    return record.bottom(obj)


def _suffices(quorums: QuorumSystem, servers: int) -> bool:
    """Return whether the servers include a repairable set of correct ones, whichever of them lie."""
    if not isinstance(quorums, RecursiveThresholdQuorums):
        return servers.bit_count() >= quorums.r + quorums.b
    groups = []
    for index, group in enumerate(quorums.groups):
        groups += [index] * _suffices(group, servers & (1 << group.n) - 1)
        servers >>= group.n
    return _suffices(quorums.outer, mask_of(groups))
