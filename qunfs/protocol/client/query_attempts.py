"""Retry queries, with repairs in between, until their answers are valid (Figure 3, ``c_fetch``, lines 400-406).

This is the layer between :mod:`.query`, which adds the waits for lease holders, and :mod:`.query_round`, which runs one
round trip.  A query normally needs one round and changes nothing.  But if an unfinished update leaves open which
version is the newest, even a reader has to repair the object before it can get an answer.
"""

from typing import Final

from qunfs.protocol.client.contention import count_success
from qunfs.protocol.client.context import ClientContext, Leave, Queue, Running, ids_and_types
from qunfs.protocol.client.query_round import Item, QueryRound
from qunfs.protocol.client.query_rule import Agreed
from qunfs.protocol.client.queueing import Place
from qunfs.protocol.client.removal_check import find_gone, outcome_on_removed
from qunfs.protocol.client.repair import repair
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError, Moved, OperationRefused, WrongType
from qunfs.protocol.model.history import LogicalTimestamp
from qunfs.protocol.model.lease import leases_in
from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.protocol_numbers import version_in

_QUICK_RETRIES: Final = 2
"""Number of query retries without backoff.

A second read that confirms the first, or that asks for a specific version, need not mean contention.
"""


def ask_replicas(context: ClientContext, calls: list[Call]) -> Running:
    """Run queries on the replicas without waiting for any lease holder, and return the completed items."""
    items = [item_of(context, call) for call in calls]
    yield from fetch_all(context, items)
    require_answers(items)
    return items


def require_answers(items: list[Item]) -> None:
    """Raise OperationRefused if the replicas have refused any of the queries."""
    for item in items:
        code = Code.OK if item.result is None else item.result.code
        if code is not Code.OK and code is not Code.FAILED:
            text = f"replicas refused the query: {_describe_refusal(code, item.operation)}"
            raise WrongType(text) if code is Code.WRONG_TYPE else OperationRefused(text)


def fetch_all(context: ClientContext, items: list[Item]) -> Running:
    """Fill in each item's result, and restart at the new servers if a resize completes meanwhile."""
    has_moved = False
    try:
        batches = [items] if len(items) == 1 else _batches(context, items)
        for batch in batches:
            yield from _fetch(context, batch)
            if context.leases is None:
                continue
            for item in batch:
                _keep(context, item.call, item.version, item.result, item.leases, item.child)
                _keep(context, item.child, item.followed_version, item.followed, item.followed_leases, None)
    except Moved:
        has_moved = True
    if has_moved:
        yield from _leave_queues(items)
        for item in items:
            item.at = None
            item.seen = None
            item.proofs = ()
        yield from fetch_all(context, [item for item in items if item.result is None])


def _keep(
    context: ClientContext,
    call: Call | None,
    version: LogicalTimestamp | None,
    result: Agreed | None,
    marks: bytes,
    child: Call | None,
) -> None:
    """Offer an answer to the cache of the read leases."""
    if context.leases is None or call is None or version is None or result is None or len(call.objects) > 1:
        return
    is_answer = result.code is Code.OK or result.code is Code.FAILED
    if is_answer and call.method in context.registry.leased and not _may_be_queued(context, marks):
        context.leases.keep(call, version.pack(), result.answer, child)


def _may_be_queued(context: ClientContext, marks: bytes) -> bool:
    """Return whether another mount may acknowledge updates under these write-back leases, without any recall."""
    return bool(marks) and not all(context.exemptions.has(lease) for lease in leases_in(marks))


def _describe_refusal(code: Code, operation: Operation) -> str:
    """Describe a refusal code.  Replicas use the same code for a bad argument and for forbidden credentials."""
    if code is not Code.BAD_ARGUMENT:
        return code.name.lower().replace("_", " ")
    uid, gid, _ = operation.credentials
    return (
        f"bad argument, or a client that may not act for uid {uid} and gid {gid} (squash, uids, gids in cluster.toml)"
        " or is confined to another volume"
    )


def _batches(context: ClientContext, items: list[Item]) -> list[list[Item]]:
    """Split the items into batches that share a preferred quorum and fit into one message."""
    most = context.limits.queries_per_message_max
    groups: dict[int, list[Item]] = {}
    for item in items:
        groups.setdefault(item.operation.objects[0] % context.quorums.n, []).append(item)
    return [group[start : start + most] for group in groups.values() for start in range(0, len(group), most)]


def item_of(context: ClientContext, call: Call) -> Item:
    """Prepare a call for a query round.  Raise LocalError if its method is not registered."""
    method = context.registry.find(call.method, call.version)
    if method is None:
        raise LocalError(f"no method {call.method} version {call.version}")
    ids, types = ids_and_types(call)
    version = version_in(context.limits.protocol, call.version)
    operation = Operation(
        ids, types, call.method, version, call.argument, call.credentials, call.time, lease=call.lease
    )
    return Item(call, method, operation)


def _fetch(context: ClientContext, items: list[Item]) -> Running:
    """Run query rounds on one batch until every item has a result, and repair objects where necessary."""
    order = context.suspicion.preference(items[0].operation.objects[0]).to_ask
    # Histories come with MACs only if an update may follow, which is unlikely for a batch.
    want_auth = len(items) == 1 or items[0].call.for_update
    attempt = 0
    rpc = context.rpc
    pending = items
    while pending:
        if context.rpc is not rpc:  # A resize moved the client to new servers while this operation was paused.
            raise Moved
        whole_from = None  # The one server that sends long answers in full.
        for item in pending:
            if item.call.large:
                whole_from = rpc.first_of(order, context.now())
                break
        asked_by_name = [item for item in pending if item.at is not None]
        views_max = context.limits.views_tried_max
        phase = QueryRound(context.quorums, context.cache, pending, order, whole_from, want_auth, views_max)
        yield phase
        if phase.contradicted:
            context.note_wrong_answers(phase)
        asked = pending
        pending = [item for item in pending if item.result is None]
        if not pending:
            if attempt:
                _end_efforts(context, items)
            break

        # Some queries are unanswered.  Look for removed objects first, since those cannot be repaired.
        doubted = [item for index, item in enumerate(asked) if item.result is None and phase.meets_tombstone(index)]
        if doubted:
            gone = yield from find_gone(context, [obj for item in doubted for obj in item.objects])
            if gone:
                pending = [item for item in pending if not _is_answered_without(context, item, gone)]
                continue
        unsettled = phase.unsettled()
        if whole_from is not None and not phase.replied >> whole_from & 1 and attempt < context.quorums.t:
            for item in pending:  # The link may be slow, so ask one more server for long answers, not all.
                item.everyone_whole = False
        if unsettled:
            yield from _make_answerable(context, unsettled)
            pending = [item for item in pending if item.result is None]
        elif any(item.put_off for item in pending):
            continue  # The replies hit their size limit.  Each round answers more items, so do not back off.
        attempt += 1
        if attempt > _QUICK_RETRIES:
            # Asking for these versions failed, so forget them.  Versions that this round has found are kept for the
            # next.
            for item in asked_by_name:
                item.at = None
            yield context.backoff(attempt)


def _is_answered_without(context: ClientContext, item: Item, gone: frozenset[int]) -> bool:
    """Remove the ``gone`` objects from a query.  If none remains, compute the result locally and return True."""
    if gone.isdisjoint(item.objects):
        return False
    item.objects = tuple([obj for obj in item.objects if obj not in gone])
    item.at = item.seen = item.version = None
    if not item.objects:
        code, answer = outcome_on_removed(context.registry, item.operation)
        item.result = Agreed(code, answer, 0)
    return not item.objects


def _end_efforts(context: ClientContext, items: list[Item]) -> None:
    """Reset the request counts of the repaired objects, so that later repairs start with only a quorum again."""
    for item in items:
        count_success(context, item.objects)  # Otherwise every reader of a busy object would ask for turns in the end.
        if item.proofs:
            for obj in item.objects:
                context.efforts.pop(obj, None)


def _make_answerable(context: ClientContext, items: list[Item]) -> Running:
    """Repair the objects that the queries read.

    Wait behind this client's own updates of those objects first, since they may be the only cause of the disagreement.
    """
    yield Queue(tuple(sorted({obj for item in items for obj in item.objects})))
    for item in items:
        objects = item.objects
        place = Place(context, objects[0])
        try:
            gone = yield from repair(context, objects, objects[0], 0, place)
            place.finish()
        finally:
            place.leave()
        if not _is_answered_without(context, item, gone):
            item.proofs = context.planner.proofs(objects)
    yield from _leave_queues(items)


def _leave_queues(items: list[Item]) -> Running:
    """Let the client's next operations on the queried objects start, by leaving those objects' FIFO queues.

    Other queues are not left: the query may be running inside an update, to poll a lease, and that update must keep its
    place for its own objects.
    """
    for obj in sorted({obj for item in items for obj in item.operation.objects}):
        yield Leave(obj)
