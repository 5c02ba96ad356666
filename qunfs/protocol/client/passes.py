"""The leases that a client need not wait for, and how much waiting each other client may still cause."""

from enum import Enum
from math import inf
from typing import Final, NamedTuple

from qunfs.protocol.model.lease import LEASE_BYTES, PASSES_MAX, THROUGH_S, object_of

_KEPT: Final = 1024
_SHOWN: Final = PASSES_MAX // 2
PATIENCE_S: Final = 10.0
"""Waiting that one client's leases may cause in a row: enough for several of its mounts to have died."""
PATIENCE_SHARE: Final = 0.1
"""The part of the time that they may cost in the long run."""
FLUSHES_SHARE: Final = 0.5
"""Waiting for flushes may cost more, because a correct holder has to be asked again and again."""
EXTENSION_MAX_S: Final = 60.0
"""How long one client's heartbeats may extend the waits for its leases in a row."""
_FOR_GOOD: Final = -1


class View(Enum):
    """What a client's queries see of the updates that others have acknowledged and not yet sent."""

    PRESENT = "present"
    """They see all that was acknowledged before the query."""
    START = "start"
    """They see all that was acknowledged before the client started.  A long scan so costs each holder one flush."""
    REPLICAS = "replicas"
    """They see what the replicas have, and neither wait for a holder nor slow it."""


class Moment(NamedTuple):
    """A moment is read from both clocks: the monotonic one stops in a suspend, and the other can be set back."""

    now: float
    wall_ns: int


class _ReadPass(NamedTuple):
    lease: bytes
    steps: int
    """This is the lease's count of steps, for as long as it writes through."""
    number: int
    until: float
    until_ns: float


class ReadPasses:
    """A read pass lets a query go by an answer that names a lease.  This class keeps one for each lease object."""

    def __init__(self) -> None:
        self._passes: dict[int, _ReadPass] = {}
        self.count = 0
        """So many passes were granted.  One that came after a query had been sent says nothing of its answer."""

    def covers(self, lease: bytes, began: Moment, count: int) -> bool:
        """Return whether one of the first ``count`` passes is good for a query that began at this moment."""
        held = self._passes.get(object_of(lease))
        if held is None or held.number > count or held.lease < lease:
            return False
        return held.lease > lease or (began.now < held.until and began.wall_ns < held.until_ns)

    def grant(self, lease: bytes, steps: int, sent: Moment) -> None:
        """A call that was sent at this moment has found that the holder writes through."""
        self._keep(lease, steps, sent.now + THROUGH_S, sent.wall_ns + THROUGH_S * 1e9)

    def grant_for_good(self, lease: bytes) -> None:
        """No query has to wait for this lease again."""
        self._keep(lease, _FOR_GOOD, inf, inf)

    def _keep(self, lease: bytes, steps: int, until: float, until_ns: float) -> None:
        obj = object_of(lease)
        held = self._passes.get(obj)
        if held is not None and (held.lease, held.until) > (lease, until):
            return
        is_prolonged = held is not None and held.lease == lease and held.steps == steps
        self.count += 1
        self._passes.pop(obj, None)
        number = held.number if held is not None and is_prolonged else self.count
        self._passes[obj] = _ReadPass(lease, steps, number, until, until_ns)
        if len(self._passes) > _KEPT:
            del self._passes[next(iter(self._passes))]


class Patience:
    """This class keeps how long each client's leases may still be waited for.  That grows by a share of the time."""

    def __init__(self, share: float, full_s: float = PATIENCE_S) -> None:
        self._share: Final = share
        self._full_s: Final = full_s
        self._left_at: dict[int, tuple[float, float]] = {}

    def is_left(self, holder: int, now: float) -> bool:
        """Return whether to wait for another lease of a client."""
        return self._left(holder, now) > 0

    def spend(self, holder: int, began: float, now: float) -> None:
        """Count a wait; those of several operations at once count as one."""
        _, counted_until = self._left_at.get(holder, (self._full_s, began))
        self._left_at[holder] = (self._left(holder, now) - (now - max(began, counted_until)), now)

    def _left(self, holder: int, now: float) -> float:
        left, since = self._left_at.get(holder, (self._full_s, now))
        return min(self._full_s, left + (now - since) * self._share)


class Passes:
    """By lease object, the latest lease that is over or is this client's own."""

    def __init__(self) -> None:
        self._latest: dict[int, bytes] = {}
        self.shown = b""
        """Those that were needed last; every update shows them."""
        self.returned = b""
        """These leases were the last to be given back, so no update is queued under them."""
        self.view = View.PRESENT
        self.reading: Final = ReadPasses()
        self.for_flushes: Final = Patience(FLUSHES_SHARE)
        self._for_recalls: Final = Patience(PATIENCE_SHARE)
        self.for_heartbeats: Final = Patience(PATIENCE_SHARE, EXTENSION_MAX_S * (1 - PATIENCE_SHARE))
        """The budget for extended waits.  It refills while it is spent, so it lasts for ``EXTENSION_MAX_S``."""
        self.last_overtaken = b""
        self.own_object = 0
        """The id of this mount's lease object, or 0."""

    def has(self, lease: bytes) -> bool:
        """Whether there is a pass for a lease."""
        return self._latest.get(object_of(lease), b"") >= lease

    def add(self, lease: bytes) -> None:
        """Nothing is to be waited for up to this lease."""
        obj = object_of(lease)
        self._latest[obj] = max(lease, self._latest.pop(obj, b""))
        if len(self._latest) > _KEPT:
            del self._latest[next(iter(self._latest))]
        self.shown = b"".join(list(self._latest.values())[-_SHOWN:])
        self.reading.grant_for_good(lease)

    def add_returned(self, lease: bytes) -> None:
        """Add a lease that its holder has given back."""
        if lease not in self.returned:
            self.returned = (lease + self.returned)[: PASSES_MAX * LEASE_BYTES]
        self.add(lease)

    def beside(self, needed: list[bytes]) -> bytes:
        """What an update shows that has met some leases."""
        return (b"".join(list(dict.fromkeys(needed))) + self.shown)[: PASSES_MAX * LEASE_BYTES]

    def has_patience(self, holder: int, now: float) -> bool:
        """Return whether any of the time allowed for waiting on this holder's recalls is left."""
        return self._for_recalls.is_left(holder, now)

    def waited(self, holder: int, began: float, now: float) -> None:
        """Count the wait after a recall."""
        self._for_recalls.spend(holder, began, now)
