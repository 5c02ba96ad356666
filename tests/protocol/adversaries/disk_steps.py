"""Steps that tests of lost and old disks share."""

from collections.abc import Sequence

from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import Kind
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.store.interface import MemoryRows
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import A, B
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, pack


def appends(stage: Forgetting, servers: Sequence[int], *, fresh: bool = False) -> Client:
    """A correct client that reaches only some servers, and has begun to append "new" to A, or to make it with that."""
    client = stage.client()
    for server in servers:
        client.connected(server, stage.now)
    stage.greet(client, servers)
    stage.oracles.touched[b"new"] = (A,)
    made = frozenset((A,)) if fresh else frozenset()
    call = Call("ledger.append", ((A, LEDGER),), pack((b"new", None)), CREDENTIALS, A, fresh=made)
    client.submit_update(call, stage.now)
    return client


def starts_with(stage: Forgetting, server: int, rows: MemoryRows) -> None:
    """A server starts with another disk, on which there is less than it had accepted; it may find that out."""
    stage.oracles.lost(server)
    stage.oracles.void(server)
    stage.put_back(server, rows)
    stage.oracles.histories[server] = {obj: stage.stores[server].history(obj) for obj in stage.oracles.objects}
    try:
        stage.go(3.0)
    except Outdated:
        stage.lose(server)
        stage.go(3.0)


def rebuilds_all_but_b(objects: tuple[int, ...] = (A, B)) -> Forgetting:
    """Server 3 has lost its disk and learnt all but B, which somebody has put under a barrier."""
    stage = Forgetting(objects, b=0, t=1)
    for obj in objects:
        stage.do(Kind.METHOD, [obj], range(3), range(4))
    stage.do(Kind.METHOD, [B], range(3), [2])
    stage.do(Kind.BARRIER, [B], range(3), range(3))
    stage.lose(3)
    stage.go(2.0)
    assert [stage.knows(3, obj) for obj in objects] == [obj != B for obj in objects]
    return stage
