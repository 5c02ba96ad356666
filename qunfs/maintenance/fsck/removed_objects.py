"""Finalize removed objects that the replicas cannot replace with tombstones by themselves.

There are three cases.  A removed object may lack the final version that marks it as unchangeable.
If a replica that took part in a removal is down, another replica must first be sent that removal. And an unlinked file
is kept until the last client's claim to its locks is released, but that client may have died.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final

import trio

from qunfs.base.concurrency import gather
from qunfs.client.locks.claims import ClaimClient, FileClaims
from qunfs.maintenance.scan.lagging import refresh
from qunfs.maintenance.scan.object_lists import NamespaceIds
from qunfs.maintenance.scan.walk import SUPERUSER, replies
from qunfs.nfs.calls import parse_answer, query_call
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.ids import type_of
from qunfs.objects.revocations import KEPT_NS
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused, OutcomeUnknown, WrongType
from qunfs.protocol.model.operation import NO_ARGUMENT

_READ_TOGETHER: Final = 1024
_AT_ONCE: Final = 16
"""Maximum number of concurrent updates."""


async def end_removed(core: QueryUpdate, client: int, listing: NamespaceIds, on_progress: Callable[[str], None]) -> int:
    """Mark the removed objects in ``listing`` as final, so that they can become tombstones.  Return how many were."""
    absent = listing.absent
    ended = 0
    at_once = trio.CapacityLimiter(_AT_ONCE)

    async def end(obj: int) -> None:
        nonlocal ended
        call = Call("fsck.end", ((obj, type_of(obj)),), NO_ARGUMENT, SUPERUSER, home=obj, everyone=True)
        async with at_once:
            with suppress(OperationRefused, OutcomeUnknown):  # Another client has already finalized the object.
                is_ended = parse_answer(await core.update(call)).ok
                ended += is_ended

    for start in range(0, len(absent), _READ_TOGETHER):
        some = absent[start : start + _READ_TOGETHER]
        answers = await replies(core, [query_call(SUPERUSER, "fsck.may_end", obj) for obj in some])
        due = [obj for obj, reply in zip(some, answers, strict=True) if reply and reply.ok and reply.result]
        await gather(end, due)
        on_progress(f"{start + len(some)} of {len(absent)} removed objects checked")
    await end_unlinked(core, client, absent)
    await refresh(core, listing.missed, lambda done, of: on_progress(f"sending removals to replicas: {done} of {of}"))
    return ended


async def end_unlinked(core: QueryUpdate, client: int, absent: Sequence[int]) -> None:
    """Query the clients that still claim locks on removed files, and revoke the claims of those that do not reply.

    A claim is revoked only after KEPT_NS, which is longer than a mount's journal may wait to be sent.  No other client
    wants these locks, so revoking sooner would only discard updates that a stopped mount has queued under them.
    """
    claims = ClaimClient(core, client)
    for some in batched(absent, _READ_TOGETHER, strict=False):
        for obj, view in await _views(claims, some):
            for claim in view.claims:
                with suppress(OperationRefused, OutcomeUnknown):  # The next run tries again.
                    if claim.answered == claim.asked:
                        await claims.ask(obj, claim, SUPERUSER)
                    elif time.time_ns() > view.changed_ns + KEPT_NS:
                        await claims.revoke(obj, claim, SUPERUSER, unless_answered=claim.asked)


async def _views(claims: ClaimClient, files: Sequence[int]) -> list[tuple[int, FileClaims]]:
    """Return the unlinked files among ``files``, each with the clients' claims to its locks.

    An id of the wrong type fails the whole batch, so the batch is then split in half and retried.
    """
    try:
        views = await claims.look_at(files, SUPERUSER)
    except WrongType:
        half = len(files) // 2
        if not half:
            return []
        return await _views(claims, files[:half]) + await _views(claims, files[half:])
    return [(obj, view) for obj, view in zip(files, views, strict=True) if view.changed_ns]
