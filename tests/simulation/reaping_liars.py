"""Malevolent servers that lie about the dead.  They reap nothing themselves, so they can show any old version."""

from typing import Final

from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, ReplicaHistory, copy, method
from qunfs.protocol.model.messages import (
    TOMBSTONE,
    HistoryQuery,
    HistoryReply,
    QueryReply,
    Reply,
    Status,
    ToServer,
    UpdateReply,
)
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.replica.incarnation_numbering import INCARNATION_STEP
from qunfs.protocol.replica.state_machine import Send
from tests.simulation.incarnation_liars import IncarnationLiar
from tests.simulation.liars import Liar

TALES: Final = (
    "false tombstones",
    "false closings",
    "hidden closings",
    "forged closed records",
    "closings in other lives",
)


class GraveLiar(Liar):
    """It says that any object is closed or reaped, or that none is; and may help with reaping, and then withhold."""

    def _choose_character(self) -> None:
        super()._choose_character()
        chance = self.chance
        self.tales = tuple(tale for tale in TALES if chance.random() < 0.4) or ("false closings",)
        self._is_two_faced = chance.random() < 0.3
        """Whether it tells each asker a tale of its own, and sticks to it."""
        self._withholds = chance.random() < 0.4
        """Whether it is correct about an object until somebody has reaped it, and then knows nothing of its death."""
        if self._withholds:
            self.honesty = max(self.honesty, 0.8)
        if chance.random() < 0.3:
            self.vices = ("gone", *self.vices[: chance.choice((0, 2))])

    def describe(self) -> str:
        return f"{super().describe()}; about the dead: {'+'.join(self.tales)}{', withholds' * self._withholds}"

    def _spoil(self, send: Send, message: ToServer) -> list[Send]:
        graves = self.world.oracles.graves
        if not isinstance(message, HistoryQuery):
            if self._withholds and any(obj in graves for objects in self._objects for obj in objects):
                return self._withheld(send)
            return super()._spoil(send, message)
        if self.chance.random() < 0.15:
            return super()._spoil(send, message)
        assert send.origin is not None
        tale = self.tales[send.origin.principal % len(self.tales)]
        tale = tale if self._is_two_faced else self.chance.choice(self.tales)
        known = [obj for obj in self.world.oracles.objects if obj > message.after]
        listed = []
        closed = []
        for obj in sorted(set(message.objects or known)):
            hides = tale == "hidden closings" or (self._withholds and obj in graves and self.chance.random() < 0.7)
            listed.append((obj, self._said(tale, obj, hides)))
            closed += [] if hides or tale == "false tombstones" else [obj]
        offset = INCARNATION_STEP if tale == "closings in other lives" else 0
        incarnations = [number + offset for number in self._incarnations[0]._incarnations.numbers()]
        lie = HistoryReply(True, tuple(listed), False, tuple(closed), tuple(incarnations))
        return self._lying(tale, send, lie.pack(number_untrusted(send.payload)))

    def _said(self, tale: str, obj: int, hides: bool) -> bytes:
        oracles = self.world.oracles
        if obj not in oracles.objects:
            return ZERO_HISTORY.wire
        if hides:
            return self.chance.choice((ZERO_HISTORY, self._forger.archived(obj))).wire
        if tale == "false tombstones":
            return TOMBSTONE
        heads = [oracles.histories[server][obj].head for server in oracles.benign]
        head = self.chance.choice([head for head in heads if oracles.is_final(obj, head.src)] or heads)
        if tale == "forged closed records" and head.objects:
            head = self._forged(head)
        return ReplicaHistory((head,)).wire

    def _forged(self, true: Candidate) -> Candidate:
        """A record of the same version that nobody has accepted: as early as can be, or late."""
        if self.chance.random() < 0.5:
            later = self._forger.record(true.whole[0]).lt
            return method(true.src, true.whole, true.bot, cur=(later,) * len(true.whole))
        time = true.src.time + self.chance.choice((1, 1, 2, 1 << 40))
        lt = true.src._replace(time=time, digest=self.chance.choice((bytes(32), self.chance.randbytes(32))))
        before = (true.src,) * len(true.whole)
        return copy(lt, true.whole, before, before, true)

    def _lie(self, vice: str, reply: Reply, message: ToServer) -> Reply:
        if vice == "gone" and isinstance(reply, QueryReply):
            return QueryReply(tuple(result._replace(code=Code.GONE) for result in reply.results))
        if vice == "gone" and isinstance(reply, UpdateReply):
            return UpdateReply(Status.BUSY, Code.GONE)
        return super()._lie(vice, reply, message)


class TombstoneAndIncarnationLiar(GraveLiar, IncarnationLiar):
    """It lies about the past as well."""

    def _choose_character(self) -> None:
        super()._choose_character()
        self._restless /= 10  # each incarnation costs a message from everybody to everybody
