"""An in-process NFS server with a lock manager, and fake client machines."""

import trio

from tests.support.nlm_client import GRANTED, PATIENCE_S


async def until(condition) -> None:
    with trio.fail_after(PATIENCE_S):
        while not condition():  # noqa: ASYNC110 - the server has no event for it
            await trio.sleep(0.005)


async def regains(manager, client, *span) -> bool:
    """Reclaim a lock, and return whether it is held again.  The reply is GRANTED either way."""
    before = manager.table.held()
    assert await client.lock(*span, reclaim=True) == GRANTED
    return manager.table.held() != before
