"""A queue of requests that wait at a replica, mostly until object sync has fetched the data they need.

The queue is limited in requests and in bytes.  No single client can fill it, so a client whose requests wait for a long
time does not lock out the others.
"""

from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final

from qunfs.protocol.model.limits import Limits
from qunfs.protocol.replica.object_sync import JobKey


class WaitingRequest[Origin]:
    """A waiting request and the sync jobs that it waits for."""

    __slots__ = ("client", "failed", "origin", "payload", "waits")

    def __init__(self, origin: Origin, client: int, payload: bytes, waits: set[JobKey]) -> None:
        self.origin: Final = origin
        self.client: Final = client
        self.payload: Final = payload
        self.waits: Final = waits
        self.failed = False
        """True if any job that the request waited for has failed."""


class WaitingRequests[Origin]:
    """All requests that are waiting for sync jobs at one replica."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._waiting: dict[JobKey, list[WaitingRequest[Origin]]] = {}
        self._count = self._bytes = 0
        self._count_of: Counter[int] = Counter()
        self._bytes_of: Counter[int] = Counter()

    def add(self, origin: Origin, client: int, payload: bytes, keys: Collection[JobKey]) -> bool:
        """Keep a client's request until the jobs in ``keys`` end.  Return False if the queue has no capacity for it."""
        if not self._has_space_for(client, len(payload)):
            return False
        self._account(client, 1, len(payload))
        request = WaitingRequest(origin, client, payload, set(keys))
        for key in request.waits:
            self._waiting.setdefault(key, []).append(request)
        return True

    def _has_space_for(self, client: int, size: int) -> bool:
        """Return whether a client may add another request.  It may not use more capacity than remains free."""
        if self._count_of[client] >= self._limits.waiting_requests_max - self._count:
            return False
        return self._bytes_of[client] + size <= self._limits.waiting_bytes_max - self._bytes

    def ended(self, key: JobKey, success: bool) -> Iterator[WaitingRequest[Origin]]:
        """Record that a job has ended, and yield the requests that have no other job to wait for."""
        for request in self._waiting.pop(key, []):
            request.waits.discard(key)
            request.failed |= not success
            if not request.waits:
                self._account(request.client, -1, -len(request.payload))
                yield request

    def _account(self, client: int, count: int, size: int) -> None:
        self._count += count
        self._bytes += size
        self._count_of[client] += count
        self._bytes_of[client] += size
        if not self._count_of[client]:
            del self._count_of[client], self._bytes_of[client]
