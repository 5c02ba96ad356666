"""Free the expired rows that idle objects still keep for detecting duplicate requests.

Any update of an object deletes such rows (receipts and sessions), so an idle object that holds many is sent an update.
"""

import time
from collections.abc import Callable, Sequence
from typing import Final

from qunfs.maintenance.scan.histories import TOGETHER
from qunfs.maintenance.scan.lagging import refresh
from qunfs.maintenance.scan.object_lists import NamespaceIds
from qunfs.maintenance.scan.walk import SUPERUSER, replies
from qunfs.nfs.calls import query_call
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.expired_rows import OUTDATED

WORTH_BYTES: Final = 1024
"""Minimum size of expired duplicate-request rows that justifies an update, which itself adds a version and a row."""


async def tidy(core: QueryUpdate, listing: NamespaceIds, on_progress: Callable[[str], None]) -> int:
    """Update each object that holds enough expired duplicate-request rows, as root.  Return how many there were."""
    ids = listing.present
    untidy: set[int] = set()
    for start in range(0, len(ids), TOGETHER):
        untidy.update(await holding_much(core, ids[start : start + TOGETHER], time.time_ns()))
        on_progress(f"looking for expired request records: {min(start + TOGETHER, len(ids))} of {len(ids)}")
    await refresh(core, untidy, lambda done, of: on_progress(f"deleting expired request records: {done} of {of}"))
    return len(untidy)


async def holding_much(core: QueryUpdate, objects: Sequence[int], now_ns: int) -> list[int]:
    """Return the objects that hold at least WORTH_BYTES of expired duplicate-request rows."""
    answers = await replies(core, [query_call(SUPERUSER, OUTDATED, obj, now_ns) for obj in objects])
    return [
        obj for obj, reply in zip(objects, answers, strict=True) if reply and reply.ok and reply.result >= WORTH_BYTES
    ]
