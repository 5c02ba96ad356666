"""Checks and change reports for operations on delegated objects (docs/internals/leases.md).

A delegated object stores its holder's lease in a row called its *mark*.  To change such an object, another client must
present a *pass*, which claims that it need not wait for that lease.

1. Everything that a holder creates is marked, and so is what it takes (:mod:`qunfs.objects.lease`).
2. An update of a marked object returns DELEGATED, without effect, unless it carries that lease or a pass.
3. The holder's updates return a *report*, with the changed rows of its marked objects and all rows of newly marked
   ones.
4. A change by anybody else *disturbs* the mark, which ends the reports.  Locking is not a change.
5. Queries are answered regardless of marks, and name the write-back leases among them.
"""

from qunfs.protocol.model.lease import DISTURBED, LEASE_BYTES, MARK_KEY, REPORT, covers, writes_back
from qunfs.protocol.model.methods import FIRST_ROW, RESERVED_PREFIX, TYPE_KEY
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.store.interface import Overlay

Writes = dict[bytes, bytes | None]
Earlier = dict[int, Writes]
"""Map from object to the rows written by the members of a group that ran before the current member."""


def in_the_way(operation: Operation, views: dict[int, Overlay]) -> bytes:
    """Return the concatenated leases that block an update: those of other holders, unless it has a pass for them."""
    leases = b""
    for view in views.values():
        mark = view.get(MARK_KEY)
        if mark is not None and mark != operation.lease and not covers(operation.passes, mark[:LEASE_BYTES]):
            leases += mark[:LEASE_BYTES]
    return leases


def writing_back(views: dict[int, Overlay]) -> bytes:
    """Return the concatenated write-back leases on a query's objects.  Their holders may have unsent updates."""
    leases = b""
    for view in views.values():
        mark = view.get(MARK_KEY)
        if mark is not None and writes_back(mark):
            leases += mark[:LEASE_BYTES]
    return leases


def is_in_conflict(operation: Operation, views: dict[int, Overlay]) -> bool:
    """Return whether an update would overwrite or remove an object that another client has changed meanwhile.

    ``operation.stake`` is that object, or 0.  Its mark differs from the sender's lease once another client has
    changed it or taken it over.
    """
    return operation.stake != 0 and views[operation.stake].get(MARK_KEY) != operation.lease


def note_disturbance(lease: bytes, views: dict[int, Overlay], earlier: Earlier) -> None:
    """Flag other holders' leases as disturbed on the objects that an update changed.  Taking a lock is no change.

    The leases stay on the objects, because any client can claim that it need not wait for a lease, and correct clients
    must keep recalling them.
    """
    for obj, view in views.items():
        mark = view.get(MARK_KEY)
        if mark is None or mark == lease or len(mark) != LEASE_BYTES:  # A longer mark has the flag already.
            continue
        if _without_reserved(_written(view, earlier.get(obj))):
            view.put(MARK_KEY, mark + DISTURBED)


def with_report(answer: bytes, lease: bytes, views: dict[int, Overlay], earlier: Earlier) -> bytes:
    """Return the answer with a report of the changed rows of the objects delegated to ``lease``.

    For a newly delegated object, the report has all rows.
    """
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
    """Return the writes to a view, without those that it already had in ``before``."""
    if not before:
        return view.writes
    return {key: value for key, value in view.writes.items() if key not in before or before[key] != value}
