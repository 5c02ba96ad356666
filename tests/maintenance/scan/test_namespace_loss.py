"""What maintenance concludes from the replicas' marks of a lost namespace."""

from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from qunfs.maintenance.scan.namespace_loss import NamespaceLost, require_no_loss
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.namespace_loss import STATUS_KEY, is_pending

LOST = {STATUS_KEY: 1}
WAITING = {"stage": "asking", **LOST}


def answering(*statuses):
    """Return a client whose six servers give these answers, in this order."""

    async def server_status(server, _timeout_s):
        await trio.sleep(server / 100)
        return statuses[server]

    cluster = SimpleNamespace(n=6, quorums=threshold(1), directory=Path("c"))
    return SimpleNamespace(cluster=cluster, server_status=server_status)


@pytest.mark.parametrize("lie", [LOST, {STATUS_KEY: 1 << 80}, {STATUS_KEY: "x"}, {"stage": [1]}, None])
async def test_a_liar_does_not_stop_maintenance(autojump_clock, lie) -> None:
    await require_no_loss(answering(lie, {}, {}, {}, {}, {}))
    assert trio.current_time() < 1


async def test_a_server_that_waits_to_be_rebuilt_does_not_confirm_a_lie(autojump_clock) -> None:
    await require_no_loss(answering(LOST, WAITING, {}, {}, {}, {}))


async def test_quick_denials_do_not_hide_a_loss(autojump_clock) -> None:
    with pytest.raises(NamespaceLost):
        await require_no_loss(answering({}, {}, {}, LOST, {"stage": "learning", **LOST}, None))


async def test_nothing_is_concluded_without_a_quorum(autojump_clock) -> None:
    with pytest.raises(LocalError) as raised:
        await require_no_loss(answering({}, {}, {}, {}, WAITING, None))
    assert not isinstance(raised.value, NamespaceLost)


def test_an_order_accepts_only_the_losses_before_it() -> None:
    assert [is_pending(mark, 3) for mark in range(5)] == [False, False, False, True, True]
    assert [is_pending(mark, 0) for mark in range(2)] == [False, True]
