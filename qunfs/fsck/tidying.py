"""Any update drops an object's old receipts and sessions.  So idle objects that hold many are given an update."""

import time
from collections.abc import Callable, Sequence
from typing import Final

from qunfs.nfs.calls import query_call
from qunfs.objects.outdated import OUTDATED
from qunfs.protocol.model.operation import QueryUpdate
from qunfs.scan.census import Listing
from qunfs.scan.histories import TOGETHER
from qunfs.scan.lagging import refresh
from qunfs.scan.walk import SUPERUSER, replies

WORTH_BYTES: Final = 1024
"""Fewer bytes are not worth an update, which leaves a version and an entry of its own."""


async def tidy(core: QueryUpdate, listing: Listing, on_progress: Callable[[str], None]) -> int:
    """Go through the namespace as root, and return how many objects got an update."""
    ids = listing.present
    untidy: set[int] = set()
    for start in range(0, len(ids), TOGETHER):
        untidy.update(await holding_much(core, ids[start : start + TOGETHER], time.time_ns()))
        on_progress(f"looking for old receipts and sessions: {min(start + TOGETHER, len(ids))} of {len(ids)}")
    await refresh(core, untidy, lambda done, of: on_progress(f"dropping old receipts and sessions: {done} of {of}"))
    return len(untidy)


async def holding_much(core: QueryUpdate, objects: Sequence[int], now_ns: int) -> list[int]:
    """Return the objects that hold enough old rows to be worth an update."""
    said = await replies(core, [query_call(SUPERUSER, OUTDATED, obj, now_ns) for obj in objects])
    return [obj for obj, reply in zip(objects, said, strict=True) if reply and reply.ok and reply.result >= WORTH_BYTES]
