"""An in-process NFS server with a lock manager, and fake client machines."""

from tests.support.nlm_client import GRANTED


async def regains(manager, client, *span) -> bool:
    """Reclaim a lock, and return whether it is held again.  The reply is GRANTED either way."""
    before = manager.table.held()
    assert await client.lock(*span, reclaim=True) == GRANTED
    return manager.table.held() != before
