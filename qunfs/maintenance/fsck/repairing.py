"""Repair the faults that can be repaired safely.

Each repair is conditional on the state that the check saw, and does nothing if that has changed.  Only dangling entries
and extra names of directories are deleted.  An orphaned object is linked into ``/lost+found``.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from qunfs.maintenance.fsck.findings import Fault, FaultKind, RepairStatus
from qunfs.maintenance.scan.walk import SUPERUSER, generation
from qunfs.nfs.calls import Reply, parse_answer
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import RENAME_NOREPLACE, ftype3, nfsstat3, sattr3
from qunfs.objects.fsck_methods import LOST_AND_FOUND, lost_name
from qunfs.objects.ids import ROOT, TOPOLOGY, is_directory, is_valid, type_of
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused, Removed
from qunfs.protocol.model.packing import pack

_ORDER: Final = (
    FaultKind.DANGLING,
    FaultKind.TYPE,
    FaultKind.PARENT,
    FaultKind.TWICE,
    FaultKind.LINKS,
    FaultKind.INDEX,
    FaultKind.ORPHAN,
    FaultKind.CYCLE,
)
"""Order of repairs: directory entries first, then the counts and indexes that depend on them, then orphans."""

_DONE: Final = {
    FaultKind.DANGLING: "the name was removed",
    FaultKind.TYPE: "the entry's type was corrected",
    FaultKind.PARENT: "its parent was corrected",
    FaultKind.TWICE: "this name was removed",
    FaultKind.LINKS: "the link count was set",
    FaultKind.INDEX: "it was rebuilt",
    FaultKind.ORPHAN: "it is /lost+found/{name} now",
    FaultKind.CYCLE: "it is /lost+found/{name} now",
}

_ATTEMPTS: Final = 8
"""Maximum number of attempts at a repair that fails because directories are being moved."""


@dataclass(slots=True)
class Repairs:
    """A repairer that fixes confirmed faults one at a time."""

    core: QueryUpdate
    service: MetadataService
    holders: Callable[[int], Awaitable[list[int]]]
    """A function that returns the replicas that still hold an object that a quorum reports as absent."""
    on_progress: Callable[[str], None]
    _lost_and_found: int | None = None

    async def run(self, faults: list[Fault]) -> None:
        """Try to repair each fault, and record the outcome in its ``fate`` and ``why``."""
        for kind in _ORDER:
            some = [fault for fault in faults if fault.kind is kind]
            for done, fault in enumerate(some):
                self.on_progress(f"repairing: {kind.value} {done + 1} of {len(some)}")
                try:
                    await self._settle(fault)
                except OperationRefused as error:
                    fault.why = str(error)

    async def _settle(self, fault: Fault) -> None:
        """Repair one fault, or record why it was not repaired."""
        cannot = await self._obstacle(fault)
        if cannot is not None:
            fault.why = cannot
            return
        reply = await self._repair(fault)
        if reply.ok:
            fault.fate = RepairStatus.REPAIRED
            fault.why = _DONE[fault.kind].format(name=lost_name(fault.obj).decode())
        elif reply.status in (nfsstat3.RETRY, nfsstat3.NFS3ERR_STALE):
            fault.why = "it has changed meanwhile: check again"
        else:
            fault.why = f"refused: {reply.status.name}"

    async def _obstacle(self, fault: Fault) -> str | None:
        """Return why a fault cannot be repaired, if that is known beforehand."""
        if fault.kind is FaultKind.TWICE and fault.keep is None:
            return "the root directory must not have a name: this needs manual repair"
        if fault.kind is FaultKind.DANGLING and is_valid(fault.obj):
            holders = await self.holders(fault.obj)
            if holders:
                return f"the name stays: replicas {holders} still hold its object, and others may have lost it"
        if fault.kind in (FaultKind.ORPHAN, FaultKind.CYCLE) and await self._find_lost_and_found() is None:
            return "/lost+found cannot be used: it is not a directory owned by root, or it is a volume"
        return None

    async def _repair(self, fault: Fault) -> Reply:
        obj = fault.obj
        where = fault.where
        name = fault.name
        named = (where, obj) if is_valid(obj) else (where,)
        if fault.kind is FaultKind.DANGLING:
            argument = (where, name, obj & (1 << 64) - 1, 0, b"")
            try:
                return await self._update("fsck.unbind", named, argument)
            except Removed:
                return await self._update("fsck.unbind", (where,), argument)
        if fault.kind is FaultKind.TWICE and fault.keep is not None:
            return await self._update("fsck.unbind", (*named, fault.keep[0]), (where, name, obj, *fault.keep))
        if fault.kind is FaultKind.TYPE:
            return await self._update("fsck.retype", named, (where, name, obj))
        if fault.kind is FaultKind.LINKS:
            return await self._update("fsck.relink", (obj,), fault.seen)
        if fault.kind is FaultKind.INDEX:
            return await self._index(obj)
        if fault.kind is FaultKind.PARENT:
            recorded = fault.seen[0] & (1 << 64) - 1
            return await self._with_generation(
                lambda now: self._update("fsck.reparent", (*named, TOPOLOGY), (where, name, obj, recorded, now))
            )
        if fault.kind is FaultKind.CYCLE:
            return await self._break_cycle(fault)
        return await self._attach(fault)

    async def _index(self, obj: int) -> Reply:
        while True:
            reply = await self._update("fsck.index", (obj,), None)
            if not reply.ok or reply.result:
                return reply

    async def _attach(self, fault: Fault) -> Reply:
        """Link an orphan into ``/lost+found``."""
        target = await self._find_lost_and_found()
        obj = fault.obj
        ctime = fault.seen[0]
        assert target is not None
        if not is_directory(obj):
            return await self._update("fsck.attach", (target, obj), (target, obj, ctime, None))
        return await self._with_generation(
            lambda now: self._update("fsck.attach", (target, obj, TOPOLOGY), (target, obj, ctime, now))
        )

    async def _break_cycle(self, fault: Fault) -> Reply:
        """Move one directory out of its cycle, by an ordinary rename if possible."""
        target = await self._find_lost_and_found()
        assert target is not None
        new_name = lost_name(fault.obj)
        got = await self.service.rename(
            SUPERUSER, fault.where, fault.name, target, new_name, RENAME_NOREPLACE, hint=fault.obj, to_hint=0
        )
        if got.status is not nfsstat3.NFS3ERR_XDEV:
            return Reply(got.status)
        # No rename leaves a volume.  An interruption between these steps leaves two names, which the next run repairs.
        attached = await self._attach(fault)
        if not attached.ok:
            return attached
        return await self._repair(Fault(FaultKind.TWICE, fault.obj, fault.where, fault.name, keep=(target, new_name)))

    async def _with_generation(self, attempt: Callable[[int], Awaitable[Reply]]) -> Reply:
        """Call ``attempt`` with the current counter of directory moves.  Retry if a directory moved meanwhile."""
        now = await generation(self.core)
        for _ in range(_ATTEMPTS):
            reply = await attempt(now)
            then = now
            now = await generation(self.core)
            if reply.status is not nfsstat3.RETRY or now == then:
                break
        return reply

    async def _find_lost_and_found(self) -> int | None:
        """Return the id of ``/lost+found``, creating it if necessary, or None if it cannot be used.

        It must be a directory owned by the superuser or by the root directory's owner.  Any other owner could take the
        recovered files.  For the same reason, it must not be a volume.
        """
        if self._lost_and_found is None:
            got = await self.service.lookup(SUPERUSER, ROOT, LOST_AND_FOUND)
            obj = got.object
            attributes = got.obj_attributes
            root = got.dir_attributes
            if got.status is nfsstat3.NFS3ERR_NOENT:
                made = await self.service.mkdir(SUPERUSER, ROOT, LOST_AND_FOUND, sattr3(mode=0o700))
                obj = made.obj
                attributes = made.obj_attributes
            if attributes is None or attributes.type is not ftype3.NF3DIR or attributes.extension.volume:
                return None
            if attributes.uid != 0 and (root is None or attributes.uid != root.uid):
                return None
            self._lost_and_found = obj
        return self._lost_and_found

    async def _update(self, method: str, objects: tuple[int, ...], argument: object) -> Reply:
        named = tuple((obj, type_of(obj)) for obj in set(objects))
        call = Call(method, named, pack(argument), SUPERUSER, home=objects[0])
        return parse_answer(await self.core.update(call))
