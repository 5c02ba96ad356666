"""What a client does when an object is delegated to somebody else (docs/internals/delegations.md, "Recalls")."""

from collections.abc import Callable
from typing import Final

from qunfs.protocol.client.context import ClientContext, Leave, Pause, Running
from qunfs.protocol.model.errors import WrongType
from qunfs.protocol.model.lease import (
    LEASE_S,
    LEASE_TYPE,
    RECALL,
    LeaseState,
    holder_of,
    leases_in,
    object_of,
    pass_for_all,
    serial_of,
    unpack_lease_row,
)
from qunfs.protocol.model.operation import Call, Credentials
from qunfs.protocol.model.packing import pack

WAIT_S: Final = 1.1 * LEASE_S
"""After a recall.  Clocks may show any time, and their rates may differ by a tenth."""
ASK_EVERY_S: Final = 0.04
_ROUNDS_MAX: Final = 4
"""How often one client's leases may hold up one update.  A correct mount takes no new lease for a while."""

Update = Callable[[ClientContext, Call], Running]


class Recalls:
    """The leases that one update has met."""

    def __init__(self, context: ClientContext, update: Update, credentials: Credentials) -> None:
        self._context, self._update, self._credentials = context, update, credentials
        self._rounds: dict[int, int] = {}
        self.passes: list[bytes] = []
        """The latest first."""

    def wait_for(self, named: bytes) -> Running:
        """Get passes for the leases that replicas have named."""
        leases = sorted(set(leases_in(named)), reverse=True)
        for holder in {holder_of(lease) for lease in leases}:
            self._rounds[holder] = self._rounds.get(holder, 0) + 1
        for lease in leases:
            if self._has_had_enough(holder_of(lease)):
                self.passes.insert(0, pass_for_all(lease))
            else:
                yield from self._recall(lease)
                self.passes.insert(0, lease)

    def _has_had_enough(self, holder: int) -> bool:
        return self._rounds[holder] > _ROUNDS_MAX

    def _recall(self, lease: bytes) -> Running:
        """Recall a lease, and wait until it is returned or its holder can no longer rely on it."""
        context, passes = self._context, self._context.passes
        began, holder = context.now(), holder_of(lease)
        is_worth_waiting = passes.has_patience(holder, began)
        until = 0.0
        while not passes.has(lease):
            is_over = yield from self._ask(lease)
            if is_over:
                passes.add_returned(lease)
            if not until:
                context.counters["recalls"] += 1
                until = _end_of(context.now())
            if is_over or context.now() >= max(until, context.moved_at + WAIT_S):
                break
            if not is_worth_waiting:
                context.counters["leases not waited for"] += 1
                return
            yield Pause(ASK_EVERY_S)
        passes.add(lease)
        passes.waited(holder, max(began, context.now() - WAIT_S), context.now())

    def _ask(self, lease: bytes) -> Running:
        """Whether the lease is over.  If not, it is recalled now."""
        obj, wanted = object_of(lease), serial_of(lease)
        call = Call(RECALL, ((obj, LEASE_TYPE),), pack(wanted), self._credentials, home=obj)
        try:
            answer = yield from self._update(self._context, call)
        except WrongType:  # no lease was ever opened there
            answer = pack((0, LeaseState.RETURNED))
        yield Leave(obj)
        return unpack_lease_row(answer).is_over(lease)


def _end_of(recalled_at: float) -> float:
    """Every query that found the lease open was sent before the recall was complete."""
    return recalled_at + WAIT_S
