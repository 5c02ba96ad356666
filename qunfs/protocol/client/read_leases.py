"""A client's read leases, and the answers that it may repeat under them (docs/internals/leases.md).

An answer is a lasting fact about one version of an object.  The leases tell whether that version is still the newest.
A *read lease* is one server's promise to *recall* the lease before the object changes.  All leases from a server hold
only during its *term*, a short period that the client keeps renewing.

Every ``clock`` here must keep running while the machine is suspended.
"""

import math
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.messages import LeaseNotice, LeaseRenewal
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.model.read_leases import GRANT, LEASES_MAX, TERM_S, leased_id, precedes

_BYTES_MAX: Final = 96 << 20
_BYTES_PER_ANSWER: Final = 1000
"""Approximate memory that a cached answer takes beyond its bytes, including its parsed form."""
_CHANGES_KEPT: Final = 4096


@lru_cache(maxsize=64)
def _parse_grants(granted: bytes) -> list[tuple[Any, ...]]:
    """Return the (object, version) pairs.  Servers send the same ones, which thus share their memory."""
    return list(GRANT.iter_unpack(granted))


class LeasedVersion:
    """The cached answers at one version of an object."""

    __slots__ = ("answers", "parsed", "servers", "size", "version")

    def __init__(self, version: bytes) -> None:
        self.version: Final = version
        self.answers: Final[dict[tuple[str, bytes, Credentials], tuple[bytes, Call | None]]] = {}
        """Map from method, argument and caller to the answer, and to the query that follows it, as after a LOOKUP."""
        self.parsed: Any = None
        """A place for what the caller derives from the answers."""
        self.servers = -1
        """Bitmap of the servers that have not recalled this version, at first all (-1).

        A server stays out even if it grants a new lease, since another user's new lease must not revive old answers.
        """
        self.size = 0


class _Grantor:
    """The leases and the term that a server has granted on one connection."""

    def __init__(self) -> None:
        self.versions: dict[int, bytes] = {}
        self.serial = 0
        self.until = -math.inf


class HeldLeases:
    """A client's read leases.  The client drains ``outgoing``."""

    def __init__(self, quorums: QuorumSystem, counters: defaultdict[str, int], next_request: int = 0) -> None:
        self._quorums = quorums
        self._counters = counters
        self._grantors = [_Grantor() for _ in range(quorums.n)]
        self._cached: OrderedDict[int, LeasedVersion] = OrderedDict()
        self._size = 0
        self._renewed_at = -math.inf
        self._changed_by: dict[int, int] = {}
        """Map from object to the number of this client's last request to change it."""
        self._forgotten_by = next_request
        """A request number before which any object may have been changed."""
        self._is_closed = False
        self.outgoing: list[tuple[int, bytes]] = []

    # ---- using leases

    def current(self, obj: int, clock: float) -> LeasedVersion | None:
        """Return an object's cached answers if no later version is established.  Renew the terms if that is due."""
        if self._is_closed:
            return None
        if clock >= self._renewed_at + TERM_S / 2:
            self._renewed_at = clock
            for server, grantor in enumerate(self._grantors):
                self.outgoing.append((server, LeaseRenewal(grantor.serial, clock).pack()))
        cached = self._cached.get(obj)
        if cached is None:
            return None
        in_term = self._in_term(clock)
        if self._quorums.contains_quorum(in_term) and self._is_leased(obj, cached.version, in_term):
            return cached
        return None

    def _in_term(self, clock: float) -> int:
        """Return the bitmap of the servers whose term, the time for which their leases hold, has not ended."""
        servers = 0
        for server, grantor in enumerate(self._grantors):
            if clock < grantor.until:
                servers |= 1 << server
        return servers

    def _is_leased(self, obj: int, version: bytes, among: int = -1) -> bool:
        """Return whether a repairable set of the servers in the bitmap ``among`` has granted a lease on a version.

        Such a set shares a correct server with every quorum, so no later version is established without a recall.
        """
        servers = 0
        for server, grantor in enumerate(self._grantors):
            if grantor.versions.get(obj, b"") == version:
                servers |= 1 << server
        return self._quorums.contains_repairable(servers & among)

    def keep(self, call: Call, version: bytes, answer: bytes, child: Call | None) -> None:
        """Cache the answer that a query had at an established version, if that version is leased."""
        obj = leased_id(call.method, call.objects[0][0])
        key = _key_of(call)
        if not self._is_leased(obj, version):
            return
        cached = self._cached.get(obj)
        if cached is None or cached.version != version:
            self._evict(obj)
            cached = self._cached[obj] = LeasedVersion(version)
        if key not in cached.answers:
            # A parsed listing takes several times its bytes.
            size = len(call.argument) + len(answer) * (6 if call.large else 1) + _BYTES_PER_ANSWER
            cached.answers[key] = answer, child
            cached.size += size
            self._size += size
        while self._size > _BYTES_MAX:
            self._evict(next(iter(self._cached)))

    def _evict(self, obj: int) -> None:
        cached = self._cached.pop(obj, None)
        if cached is not None:
            self._size -= cached.size

    # ---- events

    def notified(self, server: int, query: int, notice: LeaseNotice) -> None:
        """Handle a server's recalls, then its grants for the request numbered ``query``, and its new term."""
        grantor = self._grantors[server]
        if self._is_closed or not self._is_in_sequence(server, notice.serial):
            return
        for obj in notice.recalled:
            self._drop(server, obj)
        if notice.ends_term:
            grantor.until = -math.inf
        if notice.recalled or notice.ends_term:
            self._counters["read lease recalls"] += len(notice.recalled)
            self.outgoing.append((server, LeaseRenewal(notice.serial).pack()))
        for obj, version in _parse_grants(notice.granted):
            if len(grantor.versions) < LEASES_MAX and not self._is_returned(obj, query):
                grantor.versions[obj] = version
        if notice.term_from <= self._renewed_at:
            grantor.until = max(grantor.until, notice.term_from + TERM_S)

    def _is_in_sequence(self, server: int, serial: int) -> bool:
        """Return whether a notice is new.  After a gap, end the server's leases, since a recall may be missing."""
        grantor = self._grantors[server]
        if serial <= grantor.serial:
            return False
        if serial > grantor.serial + 1:
            self.end(server)
        grantor.serial = serial
        return True

    def changing(self, objects: tuple[int, ...], request: int) -> None:
        """Give up the leases on objects that a request may change, so that servers need not recall them."""
        if len(self._changed_by) >= _CHANGES_KEPT:
            self._changed_by = {}
            self._forgotten_by = request
        for obj in objects:
            self._changed_by[obj] = request
            self._evict(obj)
            for grantor in self._grantors:
                grantor.versions.pop(obj, None)

    def _is_returned(self, obj: int, query: int) -> bool:
        """Return whether a lease from this query is void, because a later request may have changed the object."""
        return precedes(query, self._changed_by.get(obj, self._forgotten_by))

    def _drop(self, server: int, obj: int) -> None:
        self._grantors[server].versions.pop(obj, None)
        cached = self._cached.get(obj)
        if cached is not None:
            cached.servers &= ~(1 << server)
            if not self._is_leased(obj, cached.version, cached.servers):
                self._evict(obj)

    def end(self, server: int) -> None:
        """Stop relying on what a server has granted so far."""
        grantor = self._grantors[server]
        grantor.until = -math.inf
        for obj in list(grantor.versions):
            self._drop(server, obj)

    def disconnected(self, server: int) -> None:
        """End a server's leases and term.  The next connection numbers its notices anew."""
        self.end(server)
        self._grantors[server] = _Grantor()
        self.outgoing = [message for message in self.outgoing if message[0] != server]

    def close(self) -> None:
        """Use no lease ever again, and tell the servers so that no update waits for this client."""
        self.outgoing = [(server, LeaseRenewal(0, is_last=True).pack()) for server in range(self._quorums.n)]
        self._is_closed = True


def _key_of(call: Call) -> tuple[str, bytes, Credentials]:
    return call.method, call.argument, call.credentials


def cached_answer(call: Call, current: Callable[[int, float], LeasedVersion | None], clock: float) -> Answer | None:
    """Return the present answer to a query on one object, or None if the replicas must be asked."""
    cached = current(leased_id(call.method, call.objects[0][0]), clock)
    entry = None if cached is None else cached.answers.get(_key_of(call))
    if entry is None:
        return None
    value, child = entry
    if child is None:
        return Answer(value, None)
    followed = cached_answer(child, current, clock)
    return None if followed is None else Answer(value, followed.value)
