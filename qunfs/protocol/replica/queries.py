"""Server-side handling of queries (docs/internals/protocol.md, "The query rule").

A query changes nothing.  It runs on the newest stored version of each object, or on versions that the client specifies.
That version may yet lose to a rival, so each answer comes with the objects' histories.  From those of a quorum, the
client decides whether the answer is valid.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.errors import ObjectDamaged, ObjectReaped, VersionMissing
from qunfs.protocol.model.history import (
    LT_BYTES,
    ZERO_HISTORY,
    ZERO_TIMESTAMP,
    LogicalTimestamp,
    ReplicaHistory,
    unpack_timestamp,
)
from qunfs.protocol.model.lease import belongs_to, with_leases
from qunfs.protocol.model.messages import HELD_BYTES, Body, QueryItem, ResultParts, rows_digest
from qunfs.protocol.model.methods import MethodClass, Registry
from qunfs.protocol.model.operation import NO_ARGUMENT, Code, Operation, parse_operation_untrusted
from qunfs.protocol.model.read_leases import PERMISSIONS, leased_id
from qunfs.protocol.replica.admission import (
    ANY_OBJECT,
    RepairRate,
    Rights,
    WastedWorkLimit,
    credentials_refusal,
    leaves_volume,
    may_list,
    may_move,
)
from qunfs.protocol.replica.delegation_checks import writing_back
from qunfs.protocol.replica.execution import Execution, run_query, with_removed
from qunfs.protocol.store.interface import Overlay, StoreView

_OK: Final = Code.OK
_QUERY: Final = MethodClass.QUERY
_NO_VERSION: Final = ZERO_TIMESTAMP.pack()
_CHANGE_BYTES: Final = 1024
"""Bytes charged against a reply's size limit, per kept version, when a query runs on an older version.

Opening such a version is costly, since it undoes every later change.
"""
_UNCHANGED: Final = (None, False)
"""Placeholder in a reply for a history that the client already has."""


class Reader:
    """The handler of client queries at one replica."""

    __slots__ = ("_authenticator", "_registry", "_unused_rate", "_wasted_work", "store")

    def __init__(
        self,
        store: StoreView,
        registry: Registry,
        authenticator: Authenticator,
        unused_rate: RepairRate | None = None,
        wasted_work: WastedWorkLimit | None = None,
    ) -> None:
        self.store = store
        self._registry = registry
        self._authenticator = authenticator
        self._unused_rate = unused_rate
        self._wasted_work = wasted_work

    def answer(
        self,
        items: Sequence[QueryItem],
        rights: Rights | None,
        bytes_max: int,
        client: int = 0,
        now: float = 0.0,
    ) -> ResultParts:
        """Run a batch of queries.  ``rights`` is None for an unknown client.

        Once the reply has reached ``bytes_max``, the remaining queries get the code LATER.  So do queries of damaged
        objects.  If all queries in the batch are of damaged objects, this raises ObjectDamaged instead.
        """
        parts = ResultParts()
        damaged = 0
        for item in items:
            if parts.size >= bytes_max:
                _leave_unanswered(item, Code.LATER, parts)
                continue
            size = parts.size
            try:
                self._answer_item(item, rights, parts, client, now)
            except ObjectReaped:
                _leave_unanswered(item, Code.GONE, parts)
            except ObjectDamaged:
                damaged += 1
                # Newly found damage may leave half a result.
                if damaged == len(items) or parts.size != size:
                    raise
                _leave_unanswered(item, Code.LATER, parts)
        return parts

    def _answer_item(self, item: QueryItem, rights: Rights | None, parts: ResultParts, client: int, now: float) -> None:
        """Add one query's result to ``parts``: the objects' histories and, unless it only asks for those, its answer.

        ``held`` has the digests of the histories that the client has already, which are not sent again.  ``wire`` is
        the operation, and ``named`` the versions to run it on, if not the newest.  Unless ``whole`` is set, the client
        gets only the answer's digest, since another replica sends the answer.
        """
        objects, held, wire, named, want_auth, whole = item
        lts: list[LogicalTimestamp] = []
        heads: list[bytes] = []
        shown: list[Body] = []
        histories = [self.store.history(obj) for obj in objects]
        if want_auth:
            for history in histories:
                # Rate-limit MACs of unused ids.  Reads need no MACs, and a repair can wait.
                if history is ZERO_HISTORY:
                    want_auth = self._may_have_unused(client, now)
                    break
        for place, obj in enumerate(objects):
            history = histories[place]
            lts.append(history.head.src)
            heads.append(history.head.packed_src)
            if held[place] and history.digest[:HELD_BYTES] == held[place]:
                shown.append(_UNCHANGED)
            else:
                shown.append(parts.show(history, self._authenticator.tags(obj, history).vector if want_auth else b""))
        if not wire:
            parts.add(_OK, heads, b"", shown)
            return
        operation = parse_operation_untrusted(wire)
        method = self._registry.find(operation.method, operation.version)
        if (
            method is None
            or method.kind is not _QUERY
            # The client may omit objects that are only tombstones.
            or (operation.objects != objects and not set(objects) < set(operation.objects))
            or rights is None
            or (method.raw and not (may_list(rights) if method.for_admins else may_move(rights)))
            or credentials_refusal(rights, operation) is not None
            or (operation.lease and not belongs_to(operation.lease, client))
        ):
            parts.add(Code.BAD_ARGUMENT, _split(named) if named else heads, b"", shown)
            return
        if named:
            lts = [unpack_timestamp(named, place * LT_BYTES) for place in range(len(objects))]
            heads = _split(named)
            for place, history in enumerate(histories):
                if history.head.src != lts[place]:
                    parts.size += _CHANGE_BYTES * len(self.store.kept(objects[place]))
        try:
            views = {obj: self.store.open(obj, lts[place]) for place, obj in enumerate(objects)}
            if rights.volume and leaves_volume(rights.volume, operation, views, self._registry):
                parts.add(Code.BAD_ARGUMENT, heads, b"", shown)
                return
            execution = run_query(method, operation, with_removed(operation, views), client)
        except VersionMissing:
            parts.add(Code.NO_VERSION, heads, b"", shown)
            return
        result = _with_leases(execution, views)
        answer = result.answer if whole else rows_digest(((result.answer, None),), False)
        # Charge for the full answer, because computing it was just as much work.
        parts.size += len(result.answer) - len(answer)
        if not named and len(objects) == 1 and self._earns_lease(operation.method, execution, histories[0]):
            parts.leasable.append((leased_id(operation.method, objects[0]), heads[0]))
        onward = None
        if method.follow is not None and execution.code is _OK:
            target = method.follow(execution.answer)
            onward = self._follow(target, operation, want_auth, parts, client, now, rights.volume)
        parts.add(result.code, heads, answer, shown, onward)

    def _follow(
        self,
        target: tuple[int, str, str] | None,
        operation: Operation,
        want_auth: bool,
        parts: ResultParts,
        client: int,
        now: float,
        volume: int,
    ) -> Body | None:
        """Run the follow-up query whose result accompanies an answer, such as one on the child that LOOKUP found."""
        if target is None:
            return None
        obj, kind, name = target
        follower = self._registry.find(name, operation.version)
        if follower is None:
            return None
        try:
            history = self.store.history(obj)
        except ObjectDamaged:  # Or it is reaped, and this replica's version of the directory is out of date.
            return None
        head = history.head
        onward = Operation((obj,), (kind,), name, operation.version, NO_ARGUMENT, operation.credentials)
        views = {obj: self.store.open(obj, head.src)}
        if volume and leaves_volume(volume, onward, views, self._registry):
            return None
        execution = run_query(follower, onward, views)
        result = _with_leases(execution, views)
        if self._earns_lease(name, execution, history):
            parts.leasable.append((obj, head.packed_src))
        if history is ZERO_HISTORY and want_auth and not self._may_have_unused(client, now):
            want_auth = False
        shown = parts.show(history, self._authenticator.tags(obj, history).vector if want_auth else b"")
        return obj, shown, head.packed_src, result.code, result.answer

    def _earns_lease(self, method: str, execution: Execution, history: ReplicaHistory) -> bool:
        """Return whether a permitted query earns a read lease.  One on an id that is not in use does not.

        Nor does one for the permissions of what is no directory, since the lease's id could be another object's.
        """
        has_failed_in_use = execution.code is Code.FAILED and history is not ZERO_HISTORY and method != PERMISSIONS
        return (execution.code is _OK or has_failed_in_use) and method in self._registry.leased

    def _may_have_unused(self, client: int, now: float) -> bool:
        """Return whether a client may get MACs for objects with no history.

        This is rate-limited, because anyone can invent such ids.
        """
        if self._unused_rate is None or self._unused_rate.allows(client, ANY_OBJECT, now):
            return True
        if self._wasted_work is not None:
            self._wasted_work.charge(client, 1.0, now)
        return False


def _with_leases(execution: Execution, views: dict[int, Overlay]) -> Execution:
    """Add the objects' write-back leases to a result, so the client can decide whether to wait for unsent updates."""
    has_run = execution.code is _OK or execution.code is Code.FAILED
    leases = writing_back(views) if has_run else b""
    if not leases:
        return execution
    return Execution(Code.DELEGATED, with_leases(leases, int(execution.code), execution.answer), False)


def _leave_unanswered(item: QueryItem, code: Code, parts: ResultParts) -> None:
    """Add a result that has only a code, with placeholders for the versions and histories."""
    count = len(item.objects)
    parts.add(code, [_NO_VERSION] * count, b"", [_UNCHANGED] * count)


def _split(named: bytes) -> list[bytes]:
    """Split the concatenated timestamps of the requested versions into a list."""
    return [named[at : at + LT_BYTES] for at in range(0, len(named), LT_BYTES)]
