"""Those who lie about leases that write back: a malevolent server, and a malevolent client that may only read."""

from typing import TYPE_CHECKING, Final

from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.lease import (
    CHECK,
    LEASE_TYPE,
    RECALL,
    STEP,
    LeaseRow,
    WriteBackStage,
    new_lease,
    object_of,
    serial_of,
    split_leases,
    unpack_lease_row,
    with_leases,
    writes_back,
)
from qunfs.protocol.model.messages import FollowUpResult, Query, QueryItem, QueryReply, QueryResult, ToServer
from qunfs.protocol.model.operation import Code, parse_operation_untrusted
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.replica.state_machine import Send
from tests.simulation.delegations_clients import TAG, DelegationClient
from tests.simulation.files import CRED, FilesClient
from tests.simulation.liars import Liar

if TYPE_CHECKING:
    from tests.simulation.delegations import DelegationsWorld

ASKS: Final = 6
"""So many times in a row does the malevolent reader step."""


class LeaseLiar(Liar):
    """Beside its vices it may hide the leases of an answer, invent one, or say that a holder writes through."""

    def _choose_character(self) -> None:
        super()._choose_character()
        self._of_leases = self.chance.choice((0.0, 0.3, 1.0))

    def _spoil(self, send: Send, message: ToServer) -> list[Send]:
        if isinstance(message, Query) and self.chance.random() < self._of_leases:
            number, reply = parse_reply_untrusted(send.payload, self._objects, self.world.quorums.n)
            if isinstance(reply, QueryReply) and (lie := self._about_leases(message.items[0], reply.results[0])):
                return self._lying(lie[0], send, QueryReply((lie[1], *reply.results[1:])).pack(number))
        return super()._spoil(send, message)

    def _about_leases(self, item: QueryItem, result: QueryResult) -> tuple[str, QueryResult] | None:
        if not item.operation or not item.whole:
            return None
        followed = result.followed and _without_leases(result.followed)
        if result.code is Code.DELEGATED or followed != result.followed:
            return "hidden leases", _without_leases(result)._replace(followed=followed)
        if result.code is not Code.OK:
            return None
        if parse_operation_untrusted(item.operation).method != CHECK:
            named = with_leases(new_lease(self.chance.choice((1, 2)), TAG, 2), int(Code.OK), result.answer)
            return "invented leases", result._replace(code=Code.DELEGATED, answer=named)
        row = unpack_lease_row(result.answer)
        if row.stage is not WriteBackStage.ASKED:
            return None
        return "false stages", result._replace(answer=row._replace(steps=row.flushed_at).pack())


def _without_leases[Told: (QueryResult, FollowUpResult)](told: Told) -> Told:
    if told.code is not Code.DELEGATED:
        return told
    _, code, answer = split_leases(told.answer)
    return told._replace(code=Code(code), answer=answer)


class Pest(DelegationClient):
    """This client may only read.  It takes every step of a holder's lease as soon as it can, also the holder's own."""

    def __init__(
        self, world: DelegationsWorld, index: int, incarnation: int, loops: int, read_only: bool = False
    ) -> None:
        super().__init__(world, index, incarnation, loops)
        self._steps: dict[int, tuple[bytes, str, int]] = {}
        """By ticket, these are the lease, the name of the lie, and how many steps are to follow."""

    def pester(self, lease: bytes) -> None:
        """Go for a lease, if it writes back."""
        if self.up and lease and writes_back(lease):
            self._step(lease, self.world.oracles.row_of(lease), ASKS)
            self._settle()

    def _step(self, lease: bytes, row: LeaseRow, more: int) -> None:
        obj = object_of(lease)
        serial = serial_of(lease)
        method = STEP
        argument = pack((serial, row.steps))
        name = "asking without end" if row.stage is WriteBackStage.QUEUING else "the holder's steps"
        if not more and self.chance.random() < 0.4:
            method = RECALL
            argument = pack(serial)
            name = "recalls by a reader"
        own = self.chance.choice((b"", new_lease(self.address.index, TAG, serial)))
        self.world.effects.told(name)
        call = Call(method, ((obj, LEASE_TYPE),), argument, CRED, obj, lease=own)
        self._steps[FilesClient.ask_update(self, call)] = (lease, name, more)

    def _complete(self, completion: Completion) -> None:
        lease, name, more = self._steps.pop(completion.ticket)
        if completion.error is None:
            self.world.effects.took_effect(name)
        if more and self.world.more_work():
            self._step(lease, self.world.oracles.row_of(lease), more - 1)
