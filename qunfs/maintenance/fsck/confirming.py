"""Confirm suspected faults, to rule out those that concurrent changes made the walk see.

A fault counts only if a quorum shows it at a single point in time.  If two or three objects contradict each other, one
multi-object query reads them together.  If an object seems to lack names, the tree is walked again.  That walk has
found all its names if the object has not changed and no directory has moved meanwhile.  An unreadable directory could
contain any name, so no missing name is confirmed while one exists.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import batched
from typing import Final

from qunfs.maintenance.fsck.fault_detection import OF_THE_WALK, suspicions
from qunfs.maintenance.fsck.findings import Fault, FaultKind
from qunfs.maintenance.scan.namespace_database import ScanDatabase
from qunfs.maintenance.scan.walk import SUPERUSER, Walk, attributes_in, generation, replies
from qunfs.nfs.calls import Reply, query_call
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.ids import ROOT, is_directory, is_valid, type_of
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.packing import pack

WALKS_MAX: Final = 3
"""Maximum number of walks to confirm a fault while directories keep being moved."""

_TOGETHER: Final = 64
_LOOSE: Final = "SELECT id FROM object WHERE via = 0 AND state IN (1, 3)"
"""Query for the existing or unreadable objects that the walk has not reached from the root."""
_UNREAD: Final = "SELECT count(*) FROM object WHERE directory AND (state = 3 OR id = ? AND state != 1)"
"""Query that counts the unreadable directories, and the root if it was not read."""


async def confirmed(core: QueryUpdate, faults: Iterable[Fault]) -> list[Fault]:
    """Return the faults that a second query confirms.  Those that need a second walk are left out."""
    found: list[Fault] = []
    for some in batched((fault for fault in faults if fault.kind not in OF_THE_WALK), _TOGETHER, strict=False):
        calls = [_confirming_query(fault) for fault in some]
        for fault, reply in zip(some, await replies(core, calls), strict=True):
            if _is_confirmed(fault, reply):
                found.append(fault)
    return found


def _confirming_query(fault: Fault) -> Call:
    """Return a query that atomically reads all the objects and entries involved in a fault."""
    if fault.kind in (FaultKind.INDEX, FaultKind.UNREADABLE):
        method, argument = ("fsck.rows", (b"", 1)) if is_directory(fault.obj) else ("attr.getattr", None)
        return query_call(SUPERUSER, method, fault.obj, argument)
    pairs = [(fault.where, fault.name)]
    if fault.keep is not None:
        pairs.append(fault.keep)
    return names_call(fault.obj if is_valid(fault.obj) else fault.where, pairs)


def names_call(obj: int, pairs: Sequence[tuple[int, bytes]]) -> Call:
    """Return a query that atomically reads an object and the given (directory, name) entries."""
    objects = {obj, *[where for where, _ in pairs]}
    assert len(objects) <= DEFAULT_LIMITS.objects_per_operation_max
    return Call("fsck.names", tuple((o, type_of(o)) for o in objects), pack((obj, tuple(pairs))), SUPERUSER)


def _is_confirmed(fault: Fault, reply: Reply | None) -> bool:
    """Return whether a reply still shows the fault."""
    if reply is None:
        return True  # The objects are unreadable, so nothing refutes the fault.
    if fault.kind in (FaultKind.INDEX, FaultKind.UNREADABLE):
        # The fault was seen in one consistent read of a single object, so it holds if the object still exists.
        return reply.ok or fault.obj == ROOT
    if not reply.ok:
        return False
    # ``bound`` has the entry at each name that was asked for.  The masks undo SQLite's conversion of ids to signed
    # numbers.
    bound, present, parent = reply.result
    if any(entry is None or entry[0] != fault.obj & (1 << 64) - 1 for entry in bound):
        return False
    if fault.kind is FaultKind.DANGLING:
        return not present or not is_valid(fault.obj)
    if not present:
        return False
    if fault.kind is FaultKind.TYPE:
        attributes = attributes_in(reply, fault.obj)
        return attributes is not None and bound[0][1] != attributes.type
    if fault.kind is FaultKind.PARENT:
        return bool(parent == fault.seen[0] & (1 << 64) - 1 and parent != fault.where)
    return True


class SecondWalk:
    """A repeated tree walk that confirms the faults that no single query can.

    ``unsettled`` counts the objects that kept changing.  ``unread`` counts the unreadable directories, which prevent
    any confirmation.
    """

    def __init__(self, core: QueryUpdate, n: int, on_progress: Callable[[str], None]) -> None:
        self._core = core
        self._n = n
        self._on_progress = on_progress
        self.unsettled = self.unread = 0

    async def confirmed(self, first: ScanDatabase, faults: Iterable[Fault]) -> list[Fault]:
        """Return the faults that another walk confirms, as the last walk saw them."""
        suspected = {fault.key: fault for fault in faults if fault.kind in OF_THE_WALK}
        before = await self._ctimes(suspected.values())
        for attempt in range(WALKS_MAX):
            suspected = {key: fault for key, fault in suspected.items() if fault.obj in before}
            if not suspected:
                return []
            self._on_progress(f"walking again to confirm {len(suspected)} suspected faults")
            moved = await generation(self._core)
            with ScanDatabase(self._n) as database:
                walk = Walk(self._core, database, self._n, self._on_progress)
                await walk.from_root()
                await walk.from_ids(row[0] for row in first.each(_LOOSE))
                torn = database.number("SELECT count(*) FROM object WHERE torn")
                again = {fault.key: fault for fault in suspicions(database) if fault.key in suspected}
                unread = database.number(_UNREAD, ROOT) if again else 0
                if unread:
                    self.unread = unread
                    return []
                for fault in again.values():
                    fault.path = database.path(fault.obj)
            after = await self._ctimes(again.values())
            still = not torn and await generation(self._core) == moved
            same = [fault for fault in again.values() if after.get(fault.obj) == before[fault.obj]]
            if still or attempt == WALKS_MAX - 1:
                self.unsettled = len(again) - len(same) if still else len(again)
                return same if still else []
            suspected = again
            before = after
        return []

    async def _ctimes(self, faults: Iterable[Fault]) -> dict[int, int]:
        """Return a map from the object of each fault to its ctime, without the objects that cannot be read."""
        found = {}
        for some in batched(sorted({fault.obj for fault in faults}), _TOGETHER, strict=False):
            calls = [query_call(SUPERUSER, "attr.getattr", obj) for obj in some]
            for obj, reply in zip(some, await replies(self._core, calls), strict=True):
                if reply and (attributes := attributes_in(reply, obj)):
                    found[obj] = attributes.ctime
        return found
