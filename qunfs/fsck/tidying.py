"""Old receipts and sessions in idle objects.  They go with any update, so those that hold many are given one."""

import time
from array import array
from collections.abc import Callable, Sequence
from typing import Final

from qunfs.nfs.calls import parse_answer
from qunfs.objects.ids import type_of
from qunfs.objects.outdated import OUTDATED
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Call, QueryUpdate
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.scan.census import Census
from qunfs.scan.histories import TOGETHER, Replicas
from qunfs.scan.lagging import refresh
from qunfs.scan.walk import SUPERUSER

WORTH_BYTES: Final = 1024
"""The update leaves a version and an entry of its own."""


async def tidy(core: QueryUpdate, replicas: Replicas, quorums: QuorumSystem, on_progress: Callable[[str], None]) -> int:
    """Go through the namespace as root; how many objects got an update.  Raises LocalError without a quorum."""
    ids = array("Q")
    await Census(replicas, quorums, on_progress).take(ids.extend)
    untidy: set[int] = set()
    for start in range(0, len(ids), TOGETHER):
        untidy.update(await holding_much(core, ids[start : start + TOGETHER], time.time_ns()))
        on_progress(f"looking for old receipts and sessions: {min(start + TOGETHER, len(ids))} of {len(ids)}")
    await refresh(core, untidy, lambda done, of: on_progress(f"dropping old receipts and sessions: {done} of {of}"))
    return len(untidy)


async def holding_much(core: QueryUpdate, objects: Sequence[int], now_ns: int) -> list[int]:
    """Those of some objects for which an update is worth it."""
    calls = [Call(OUTDATED, ((obj, type_of(obj)),), pack(now_ns), SUPERUSER) for obj in objects]
    try:
        answers = await core.query(*calls)
    except OperationRefused:  # one of them is of a wrong type, or gone by now
        if len(objects) == 1:
            return []
        half = len(objects) // 2
        return await holding_much(core, objects[:half], now_ns) + await holding_much(core, objects[half:], now_ns)
    replies = zip(objects, [parse_answer(answer.value) for answer in answers], strict=True)
    return [obj for obj, reply in replies if reply.ok and reply.result >= WORTH_BYTES]
