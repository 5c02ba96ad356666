"""Requests that wait at a replica until object sync has fetched what they need.

They are bounded in number and bytes.  No client can take them all, so one whose requests wait for long
does not lock the others out.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final, Generic, TypeVar

from qunfs.protocol.model.limits import Limits
from qunfs.protocol.replica.object_sync import JobKey

Origin = TypeVar("Origin")


class Parked(Generic[Origin]):
    """A request and what it waits for."""

    __slots__ = ("client", "failed", "origin", "payload", "waits")

    def __init__(self, origin: Origin, client: int, payload: bytes, waits: set[JobKey]) -> None:
        self.origin: Final = origin
        self.client: Final = client
        self.payload: Final = payload
        self.waits: Final = waits
        self.failed = False
        """Whether something that it waited for could not be had."""


class Parking(Generic[Origin]):
    """All that wait at one replica."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._waiting: dict[JobKey, list[Parked[Origin]]] = {}
        self._count = self._bytes = 0
        self._count_of: Counter[int] = Counter()
        self._bytes_of: Counter[int] = Counter()

    def add(self, origin: Origin, client: int, payload: bytes, keys: Collection[JobKey]) -> bool:
        """Have a client's request wait for some jobs; whether there is room for it."""
        if not self._has_room_for(client, len(payload)):
            return False
        self._account(client, 1, len(payload))
        parked = Parked(origin, client, payload, set(keys))
        for key in parked.waits:
            self._waiting.setdefault(key, []).append(parked)
        return True

    def _has_room_for(self, client: int, size: int) -> bool:
        """One client may take no more than is left for all others."""
        if self._count_of[client] >= self._limits.waiting_requests_max - self._count:
            return False
        return self._bytes_of[client] + size <= self._limits.waiting_bytes_max - self._bytes

    def ended(self, key: JobKey, success: bool) -> Iterator[Parked[Origin]]:
        """A job has ended: the requests that have nothing more to wait for."""
        for parked in self._waiting.pop(key, []):
            parked.waits.discard(key)
            parked.failed |= not success
            if not parked.waits:
                self._account(parked.client, -1, -len(parked.payload))
                yield parked

    def _account(self, client: int, count: int, size: int) -> None:
        self._count += count
        self._bytes += size
        self._count_of[client] += count
        self._bytes_of[client] += size
        if not self._count_of[client]:
            del self._count_of[client], self._bytes_of[client]
