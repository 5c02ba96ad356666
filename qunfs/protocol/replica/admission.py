"""Who may ask a replica for what: rights, credentials, client clocks and rates (DESIGN section 6).

Admission accepts or refuses and never alters a request: replicas that altered differently would diverge.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.operation import Operation

_REPAIRS_PER_SECOND: Final = 50.0
"""Repairs that a read-only client may ask for per object: its reads need few, its mischief no more."""
_BUCKETS_KEPT: Final = 65_536


class Squash(Enum):
    """Which credentials a client must have mapped away before it sends an operation."""

    NONE = "none"
    ROOT = "root"
    ALL = "all"


_NO_SQUASH: Final = Squash.NONE


@dataclass(frozen=True, slots=True)
class Rights:
    """What the cluster file grants a client."""

    read_write: bool
    squash: Squash
    uids: tuple[int, int]
    """Lowest and highest uid it may act for."""
    gids: tuple[int, int]


def refusal(rights: Rights | None, operation: Operation) -> str | None:
    """Why a client may not have this operation run, or None when it may."""
    if rights is None:
        return "this client is not in the cluster file"
    if not rights.read_write:
        return "this client may only read"
    return credentials_refusal(rights, operation)


def credentials_refusal(rights: Rights, operation: Operation) -> str | None:
    """Why a client may not act for these credentials, or None when it may."""
    uid, gid, groups = operation.credentials
    if rights.squash is not _NO_SQUASH and (uid == 0 or gid == 0 or 0 in groups):
        return "root is squashed for this client"
    lowest, highest = rights.uids
    if not lowest <= uid <= highest:
        return f"uid {uid} is outside the range of this client"
    lowest, highest = rights.gids
    if not lowest <= gid <= highest:
        return f"gid {gid} is outside the range of this client"
    for group in groups:
        if not lowest <= group <= highest:
            return f"gid {group} is outside the range of this client"
    return None


def in_time(operation: Operation, wall_ns: int, limits: Limits) -> bool:
    """Whether the client's clock is close enough to the replica's."""
    return abs(operation.client_time - wall_ns) <= limits.client_time_window_ns


def may_list(rights: Rights | None) -> bool:
    """Whether a client may ask which objects there are.

    Only who may act for the superuser: ids are what others must have looked up in directories that they may search.
    """
    return rights is not None and rights.squash is _NO_SQUASH and rights.uids[0] == 0 and rights.gids[0] == 0


class Patience:
    """Which clients ask for so much in vain that it is best not to read what they send for a while."""

    def __init__(self, per_second: float) -> None:
        self._per_second, self._rate = per_second, RepairRate(per_second)
        self.lost: set[int] = set()
        """For whoever carries the messages, who empties it."""

    def try_with(self, client: int, questions: float, now: float) -> None:
        """A client has asked as much as so many questions, and it came to nothing."""
        if self._rate.is_spent(client, 0, now):
            self.lost.add(client)
            self._rate.charge(client, 0, self._per_second, now)  # so that it is lost again soon if it goes on
        else:
            self._rate.charge(client, 0, questions, now)


class RepairRate:
    """A token bucket per client and object, such as for the repairs of read-only clients."""

    def __init__(self, per_second: float = _REPAIRS_PER_SECOND, debt_s: float = 1.0) -> None:
        """``debt_s``: the time after which there are tokens again, however many were taken."""
        self._per_second, self._least = per_second, -per_second * debt_s
        self._buckets: dict[tuple[int, int], tuple[float, float]] = {}

    def allows(self, client: int, obj: int, now: float) -> bool:
        """Take a token if there is one; ``now`` in seconds of any monotonic clock."""
        if len(self._buckets) > _BUCKETS_KEPT:
            self._buckets.clear()
        tokens, since = self._buckets.get((client, obj), (self._per_second, now))
        tokens = min(self._per_second, tokens + (now - since) * self._per_second)
        allowed = tokens >= 1.0
        self._buckets[client, obj] = (tokens - allowed, now)
        return allowed

    def is_spent(self, client: int, obj: int, now: float) -> bool:
        """Whether there is no token; it is not worth while to look at what needs one."""
        tokens, since = self._buckets.get((client, obj), (self._per_second, now))
        return tokens + (now - since) * self._per_second < 1.0

    def is_owed(self, client: int, obj: int, now: float) -> bool:
        """Whether more tokens were taken than there were."""
        tokens, since = self._buckets.get((client, obj), (self._per_second, now))
        return tokens + (now - since) * self._per_second < 0.0

    def charge(self, client: int, obj: int, tokens: float, now: float) -> None:
        """Take more tokens for what has been allowed, whether there are any or not: it cost more than most."""
        most = self._per_second
        left, since = self._buckets.get((client, obj), (most, now))
        left = min(most, left + (now - since) * most)
        self._buckets[client, obj] = (min(most, max(self._least, left - tokens)), now)
