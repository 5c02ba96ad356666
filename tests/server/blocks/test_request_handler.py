from dataclasses import replace

import pytest

from qunfs import cluster
from qunfs.cluster.model import Client
from qunfs.net.blocks.messages import PROMISE, QUESTION, BlockRequest, BlockStatus, Verb
from qunfs.net.blocks.names import name_of
from qunfs.protocol.model.change_feed_pages import START
from qunfs.server.blocks.request_handler import RequestHandler
from tests.server.blocks.stores import opened, spoil

ADMIN, CAROL, ANN, BOB, FIRST, SECOND, REMOVED = range(1, 8)
CLIENTS = (
    Client(ADMIN, "admin", b""),
    Client(CAROL, "carol", b"", quota_bytes=1 << 20),
    Client(ANN, "ann", b"", volume=10),
    Client(BOB, "bob", b"", volume=20),
    Client(FIRST, "first", b"", volume=30),
    Client(SECOND, "second", b"", volume=30),
    Client(8, "reader", b"", rights="ro", volume=10),
)


@pytest.mark.parametrize(
    ("owner", "volumes", "payer"),
    [
        (ANN, [10], ANN),
        (ANN, [0], 0),
        (ANN, [20], BOB),
        (ANN, [30], 0),
        (ADMIN, [0], ADMIN),
        (ADMIN, [10], ANN),
        (ADMIN, [10, 0], 0),
        (ADMIN, [30], ADMIN),
        (REMOVED, [10], ANN),
        (CAROL, [10], CAROL),
        (SECOND, [30], SECOND),
    ],
)
def test_a_block_is_charged_to_the_volume_that_uses_it(tmp_path, owner, volumes, payer):
    made = cluster.create(tmp_path / "c", b=0, clients=1, contents="replicated")
    handler = RequestHandler(store := opened(tmp_path), made.quorums)
    handler.follow(replace(made, clients=CLIENTS))
    store.put(name := name_of(b"block"), b"block", owner)
    for volume in volumes:
        assert (
            handler.answer(CLIENTS[0], BlockRequest(QUESTION, Verb.CHARGE, [name, volume.to_bytes(32)]))[0]
            is BlockStatus.OK
        )
    assert store.usage().clients == {payer: 4096}
    store = opened(tmp_path, store)
    assert store.usage().clients == {payer: 4096}
    store.close()


def test_an_assigned_block_can_be_repaired_and_moved_by_a_resize(tmp_path):
    store = opened(tmp_path)
    store.put(name := name_of(block := b"block" * 100), block, ADMIN)
    assert store.charge([name], lambda _: -ANN) == {name}
    spoil(tmp_path, 200)
    assert store.get(name) is None
    assert store.put(name, block, ADMIN) is BlockStatus.OK
    assert store.get(name) == block
    assert PROMISE.unpack(store.changes(START).rows[32:])[0] == ANN
    store.close()
