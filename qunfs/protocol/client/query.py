"""Run queries so that they see all acknowledged updates, including those in other clients' write-back queues.

The replicas name the relevant leases in their answers.  The client waits for their holders to flush, then queries
again.
"""

from qunfs.protocol.client.context import ClientContext, Leave, Queue, Running
from qunfs.protocol.client.lease_exemptions import DualClockReading, View
from qunfs.protocol.client.lease_flushes import LeaseFlushWait
from qunfs.protocol.client.query_attempts import fetch_all, item_of, require_answers
from qunfs.protocol.client.query_round import Item
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.lease import leases_in, object_of


def fetch(context: ClientContext, calls: list[Call]) -> Running:
    """Run queries and return their answers.  Calls with the same preferred quorum share messages.

    Raises LocalError for a method that is not registered, and OperationRefused.
    """
    context.counters["queries"] += len(calls)
    items: list[Item] = yield from _current(context, calls, DualClockReading(context.now(), context.wall_ns()))
    require_answers(items)
    return [item.answer() for item in items]


def _current(context: ClientContext, calls: list[Call], began: DualClockReading) -> Running:
    """Run queries, and return results that reflect every update that any client had acknowledged at ``began``.

    One round of waiting for lease holders is enough: an object is delegated to a new holder only when the previous one
    has nothing queued.
    """
    reading = context.exemptions.reading
    items = [item_of(context, call) for call in calls]
    count = reading.count
    yield from fetch_all(context, items)
    leases = not_covered(context, b"".join([item.leases for item in items]), began, count)
    for lease in leases:
        # Serialize on an id that no object has, so that one query waits for the holder's flush and the client's other
        # queries reuse the outcome (a read pass).
        yield Queue((-object_of(lease),))
        if not reading.covers(lease, began, reading.count):
            yield from LeaseFlushWait(context, calls[0].credentials, lease).wait()
        yield Leave()
    if leases:
        again = [place for place, item in enumerate(items) if not_covered(context, item.leases, began, count)]
        for place in again:
            items[place] = item_of(context, calls[place])
        yield from fetch_all(context, [items[place] for place in again])
    for item in items:
        if item.child is not None and (
            item.followed is None or not_covered(context, item.followed_leases, began, count)
        ):
            children: list[Item] = yield from _current(context, [item.child], began)
            require_answers(children)
            item.followed = children[0].result
    return items


def not_covered(context: ClientContext, named: bytes, began: DualClockReading, count: int) -> list[bytes]:
    """Return the leases in ``named`` whose holders the query must wait for, because no read pass exempts it."""
    if not named or context.exemptions.view is View.REPLICAS:
        return []
    return [
        lease for lease in sorted(set(leases_in(named))) if not context.exemptions.reading.covers(lease, began, count)
    ]
