"""A helper that adds versions to a store."""

from qunfs.protocol.model.history import ReplicaHistory, method
from tests.support.records import timestamp


def change(store, obj, rows, answer=b""):
    """One more update on the head, which becomes the base."""
    head = store.history(obj).head
    record = method(timestamp(head.lt.time + 1), (obj,), (head.lt,))
    store.add_version(obj, record.lt, head.lt, rows, answer)
    store.set_history(obj, ReplicaHistory((head, record)))
    return record.lt
