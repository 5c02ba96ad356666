"""What the marks of delegated objects mean for an operation (docs/internals/delegations.md)."""

from qunfs.protocol.model.lease import DISTURBED, LEASE_BYTES, MARK_KEY, REPORT, covers, writes_back
from qunfs.protocol.model.operation import FIRST_ROW, RESERVED_PREFIX, TYPE_KEY, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.store.interface import Overlay

Writes = dict[bytes, bytes | None]
Earlier = dict[int, Writes]
"""By object, what the members of a group had written before the present one."""


def in_the_way(operation: Operation, views: dict[int, Overlay]) -> bytes:
    """The leases on an update's objects for which it has no pass, one after the other."""
    leases = b""
    for view in views.values():
        mark = view.get(MARK_KEY)
        if mark is not None and mark != operation.lease and not covers(operation.passes, mark[:LEASE_BYTES]):
            leases += mark[:LEASE_BYTES]
    return leases


def writing_back(views: dict[int, Overlay]) -> bytes:
    """The leases on a query's objects under which updates may be queued, one after the other."""
    leases = b""
    for view in views.values():
        mark = view.get(MARK_KEY)
        if mark is not None and writes_back(mark):
            leases += mark[:LEASE_BYTES]
    return leases


def is_in_conflict(operation: Operation, views: dict[int, Overlay]) -> bool:
    """Whether an update would overwrite or remove what somebody else has changed since its caller saw it."""
    return operation.stake != 0 and views[operation.stake].get(MARK_KEY) != operation.lease


def note_disturbance(lease: bytes, views: dict[int, Overlay], earlier: Earlier) -> None:
    """Flag the marks of others on objects that an update has changed.  Claims to locks are no change.

    The marks stay: a pass can be forged, and correct clients must go on recalling the lease.
    """
    for obj, view in views.items():
        mark = view.get(MARK_KEY)
        if mark is None or mark == lease or len(mark) != LEASE_BYTES:
            continue
        if _without_reserved(_written(view, earlier.get(obj))):
            view.put(MARK_KEY, mark + DISTURBED)


def with_report(answer: bytes, lease: bytes, views: dict[int, Overlay], earlier: Earlier) -> bytes:
    """An answer with what changed in the objects that are delegated to a lease; all rows of those newly marked."""
    changes: list[tuple[int, list[tuple[bytes, bytes | None]]]] = []
    for obj, view in views.items():
        if view.get(MARK_KEY) == lease:
            rows = _written(view, earlier.get(obj))
            if MARK_KEY in rows:
                rows = {MARK_KEY: lease, TYPE_KEY: view.get(TYPE_KEY)}
                rows.update(view.scan(FIRST_ROW))
            else:
                rows = _without_reserved(rows)
            changes.append((obj, list(rows.items())))
    return REPORT + pack((answer, changes))


def _without_reserved(rows: Writes) -> Writes:
    return {key: value for key, value in rows.items() if not key.startswith(RESERVED_PREFIX)}


def _written(view: Overlay, before: Writes | None) -> Writes:
    if not before:
        return view.writes
    return {key: value for key, value in view.writes.items() if key not in before or before[key] != value}
