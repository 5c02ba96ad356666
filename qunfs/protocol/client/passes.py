"""The leases that a client need not wait for, and how much waiting each other client may still cause."""

from typing import Final

from qunfs.protocol.model.lease import LEASE_BYTES, PASSES_MAX, object_of

_KEPT: Final = 1024
_SHOWN: Final = PASSES_MAX // 2
PATIENCE_S: Final = 10.0
"""Waiting that one client's leases may cause in a row: enough for several of its mounts to have died."""
PATIENCE_SHARE: Final = 0.1
"""The part of the time that they may cost in the long run."""


class Passes:
    """By lease object, the latest lease that is over or is this client's own."""

    def __init__(self) -> None:
        self._latest: dict[int, bytes] = {}
        self.shown = b""
        """Those that were needed last; every update shows them."""
        self.returned = b""
        """These leases were the last to be given back, so no update is queued under them."""
        self._patience: dict[int, tuple[float, float]] = {}
        """By client, the seconds that were left at a time."""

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

    def beside(self, needed: list[bytes]) -> bytes:
        """What an update shows that has met some leases."""
        return (b"".join(list(dict.fromkeys(needed))) + self.shown)[: PASSES_MAX * LEASE_BYTES]

    def has_patience(self, holder: int, now: float) -> bool:
        """Whether to wait for another lease of a client."""
        return self._left(holder, now) > 0

    def waited(self, holder: int, began: float, now: float) -> None:
        """Count a wait; those of several updates at once count as one."""
        _, counted_until = self._patience.get(holder, (PATIENCE_S, began))
        self._patience[holder] = (self._left(holder, now) - (now - max(began, counted_until)), now)

    def _left(self, holder: int, now: float) -> float:
        left, since = self._patience.get(holder, (PATIENCE_S, now))
        return min(PATIENCE_S, left + (now - since) * PATIENCE_SHARE)
