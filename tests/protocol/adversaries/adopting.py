"""Worlds in which a server lacks what the others have made."""

from collections import Counter
from collections.abc import Sequence

from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    Candidate,
    method,
)
from qunfs.protocol.model.messages import (
    Adopt,
    Status,
    UpdateReply,
)
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.protocol.adversaries.alone_world import ALONE, LATENCY_S, LoneClientHarness
from tests.protocol.contention import RIVAL
from tests.support.records import timestamp

FILES = range(60, 1860, 6)
"""Three hundred objects that server 5 of six is asked for last."""


def made_together(world: LoneClientHarness, objects: tuple[int, ...], servers: range) -> Candidate:
    """Some servers have made new objects together."""
    count = len(objects)
    lt = timestamp(1, client=RIVAL, digest=objects[0].to_bytes(32, "big"))
    record = method(lt, objects, (ZERO.lt,) * count)
    for server in servers:
        store = world.stores[server]
        accept(store, [ZERO_HISTORY] * count, record, (ZERO,) * count, [{} for _ in objects], b"done")
    return record


class Adopting(LoneClientHarness):
    """A client has server 5 adopt what the others have, and nothing else happens."""

    def __init__(self, quorums: QuorumSystem, liars: Sequence[int] = (), silent: Sequence[int] = ()) -> None:
        self.statuses: Counter[Status] = Counter()
        self.cut_until = 0.0
        """Nothing gets from one server to another before."""
        super().__init__(quorums, liars, silent)

    def carry(self, server: int, origin: Origin, payload: bytes, delay: float = LATENCY_S) -> None:
        wait = max(0.0, self.cut_until - self.clock.now) if origin.is_server else 0.0
        super().carry(server, origin, payload, delay + wait)

    def _told(self, _server: int, send: Send) -> None:
        reply = parse_reply_untrusted(send.payload, ((number_untrusted(send.payload),),), self.quorums.n)[1]
        assert isinstance(reply, UpdateReply)
        self.statuses[reply.status] += 1

    def adopt(self, records: Sequence[Candidate]) -> None:
        """Ask for all of these at once."""
        for record in records:
            self.carry(5, Origin(False, ALONE, 0), Adopt(record, 0b11011).pack(record.objects[0]))

    def made(self, obj: int, after: Candidate = ZERO) -> Candidate:
        """Servers 0 to 4 have made another version of an object."""
        lt = timestamp(after.lt.time + 1, client=RIVAL, digest=obj.to_bytes(32, "big"))
        record = method(lt, (obj,), (after.lt,))
        for server in range(5):
            store = self.stores[server]
            accept(store, [store.history(obj)], record, (after,), [{}], b"done")
        return record


class Waiting(LoneClientHarness):
    """What malevolent clients send is under way at the same time."""

    def quiet(self) -> None:
        """Not yet."""
