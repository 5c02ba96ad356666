"""How much a client may leave on ids that hold nothing (docs/internals/protocol.md, "The limit on litter").

A record on an unused id stays for good.  So a replica takes :data:`ALLOWANCE` such ids from a client, and then one a
second.  It refuses with BUSY, which promises nothing, so replicas need not agree on the count.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgpack

from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import ZERO_HISTORY, ZERO_TIMESTAMP, ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import Registry
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.store.interface import Overlay, StoreView

ALLOWANCE: Final = 1000
_EVERY_MS: Final = 1000
_FORGIVEN_MS: Final = 86_400
"""A thousand ids a day are nothing to speak of."""
_NAMED_MS: Final = ALLOWANCE // 2 * _FORGIVEN_MS
_NAMED_MS_MAX: Final = 4 * _NAMED_MS
_OBJECTS_MAX: Final = DEFAULT_LIMITS.objects_per_operation_max
"""Of one request, which may overdraw the allowance."""
_NOTE: Final = b"litter"
_NOTED_EVERY: Final = 128
"""A crash forgets no more requests than this.  To write a note at once costs a checkpoint."""
_REFUNDABLE: Final = 4096


class _Account(NamedTuple):
    """The times are in ms of the wall clock, so that a restart changes nothing."""

    objects: int
    paid_at: int
    """When the client has all its allowance again."""
    forgiven_at: int


class LitterLimit:
    """Counts, by client, the ids that get their first record here and stay empty."""

    def __init__(self, quorums: QuorumSystem, registry: Registry, store: StoreView) -> None:
        self._quorums, self._registry, self._store = quorums, registry, store
        self._accounts: dict[int, _Account] = _noted(store)
        self._charged: dict[int, int] = {}
        """By recent id, the client that has paid for it: a creation that lost a race is sent again."""
        self._unnoted = 0

    def admits(
        self, request: Request, own: Sequence[ReplicaHistory], changes: Mapping[int, Overlay], wall_ns: int
    ) -> bool:
        """Charge for a request that is about to be accepted, unless it must wait.  A repair has no ``changes``."""
        littered: list[int] = []
        for place, view in enumerate(request.views):
            obj = view.obj
            if own[place] == ZERO_HISTORY:
                if not self._fills(obj, changes.get(obj)) and not self._is_used(view):
                    littered.append(obj)
            elif obj in self._charged and self._fills(obj, changes.get(obj)):
                self._charge(self._charged.pop(obj), -1, wall_ns // 1_000_000)
        naming = self._registry.naming_rows
        if not littered or any(key[:1] in naming for view in changes.values() for key in view.writes):
            return True
        now = wall_ns // 1_000_000
        if self._charge(request.client, 0, now).paid_at - now > (ALLOWANCE - 1) * _EVERY_MS:
            return False
        self._charge(request.client, len(littered), now)
        for obj in littered:
            self._charged[obj] = request.client
        while len(self._charged) > _REFUNDABLE:
            del self._charged[next(iter(self._charged))]
        return True

    def told(self) -> list[tuple[int, int, int]]:
        """For each client: its number, the ids that it has littered, and until when (ns) that is worth a word."""
        accounts = sorted(self._accounts.items())
        return [(client, one.objects, (one.forgiven_at - _NAMED_MS) * 1_000_000) for client, one in accounts]

    def _fills(self, obj: int, changes: Overlay | None) -> bool:
        """Whether a method has made an object of this id, even if it has removed it again."""
        if changes is None:
            return False
        for key in changes.writes:
            if key[0]:  # not one of the protocol's
                place = self._registry.places.get(key)
                return place is None or place[0] <= obj < place[1]
        return False

    def _is_used(self, view: ObjectHistorySet) -> bool:
        """Whether the id is in genesis, or a correct server has a record of it, which was counted there if need be."""
        users = sum([mask for history, mask in view.groups if history != ZERO_HISTORY])
        if self._quorums.exceeds_malevolent(users):
            return True
        return next(self._store.open(view.obj, ZERO_TIMESTAMP).scan(), None) is not None

    def _charge(self, client: int, objects: int, now: int) -> _Account:
        before = self._accounts.get(client) or _Account(0, now, now)
        account = self._accounts[client] = _Account(
            before.objects + objects,
            _later(before.paid_at, objects * _EVERY_MS, now, (ALLOWANCE + _OBJECTS_MAX) * _EVERY_MS),
            _later(before.forgiven_at, objects * _FORGIVEN_MS, now, _NAMED_MS_MAX),
        )
        if objects:
            self._unnoted = (self._unnoted + 1) % _NOTED_EVERY
            note = pack([(number, *one) for number, one in self._accounts.items()])
            self._store.set_note(_NOTE, note, can_wait=self._unnoted != 0)
        return account


def _later(time: int, by: int, now: int, most: int) -> int:
    """It lies at most so far ahead, even after the clock was set back."""
    return min(max(time, now) + by, now + most)


def _noted(store: StoreView) -> dict[int, _Account]:
    """A damaged note only gives the clients their allowance again."""
    try:
        rows = msgpack.unpackb(store.note(_NOTE))
        return {int(client): _Account(int(count), int(paid), int(forgiven)) for client, count, paid, forgiven in rows}
    except (ValueError, TypeError, OverflowError):
        return {}
