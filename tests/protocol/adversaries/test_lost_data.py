"""With t = 0 nobody can repair a damaged object, so its callers can learn that they wait in vain."""

import pytest

from qunfs.protocol.model.call import Call
from qunfs.protocol.model.messages import DATA_LOST, Status, UpdateReply
from qunfs.protocol.model.parsing import number_untrusted
from tests.protocol.adversaries.damage import Damage
from tests.simulation.scripted import CREDENTIALS, ISOLATED, LEDGER, A, B, pack
from tests.support.harness import fetching


def waits_in_vain(stage: Damage, obj: int, is_update: bool, answer=None) -> bool:
    """Start an operation, carry messages until it waits, and return the client's verdict."""
    client = stage.client()
    stage.connect(client, stage.benign)
    if is_update:
        call = Call("ledger.append", ((obj, LEDGER),), pack((b"entry", ())), CREDENTIALS, obj, fresh=frozenset([obj]))
        ticket = client.submit_update(call, stage.now)
    else:
        ticket = client.submit_query([fetching([obj])], stage.now)
    while requests := client.take_output()[0]:
        for server, payload in requests:
            for reply in answer(payload) if answer else stage._answer(server, ISOLATED, payload):
                client.receive(server, reply, stage.now)
    return client.waits_for_lost_data(ticket)


@pytest.mark.parametrize("is_update", [False, True])
def test_the_only_replica_names_a_loss(is_update: bool) -> None:
    stage = Damage(b=0, t=0)
    stage.damage(0, A, repair=False)
    assert waits_in_vain(stage, A, is_update)
    assert not waits_in_vain(stage, B, is_update)


def test_no_reply_ends_the_wait_if_peers_can_repair() -> None:
    def lie(payload: bytes) -> list[bytes]:
        return [UpdateReply(Status.BUSY, answer=DATA_LOST).pack(number_untrusted(payload))]

    assert not waits_in_vain(Damage(), A, False, lie)
