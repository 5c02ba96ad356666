"""Run a file system check: list all objects, walk the tree, confirm suspected faults, and optionally repair them."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from qunfs.base import lookups
from qunfs.base.concurrency import gather
from qunfs.client.vfs.content_states import ContentState
from qunfs.client.vfs.content_store import ContentStore
from qunfs.maintenance.fsck.confirming import SecondWalk, confirmed
from qunfs.maintenance.fsck.contents import ContentsCheck
from qunfs.maintenance.fsck.fault_detection import suspicions
from qunfs.maintenance.fsck.findings import FINDINGS_MAX, Fault, FaultKind, Report
from qunfs.maintenance.fsck.repairing import Repairs
from qunfs.maintenance.fsck.row_comparison import RowComparison
from qunfs.maintenance.scan.histories import TIMEOUT_S, Replicas
from qunfs.maintenance.scan.lagging import LaggingReplicas, by_server
from qunfs.maintenance.scan.namespace_database import ScanDatabase
from qunfs.maintenance.scan.object_lists import EXAMPLES_MAX, ObjectListComparison
from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.maintenance.scan.walk import SUPERUSER, Walk
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.protocol.model.lease import CHECK, LEASE_TYPE, unpack_lease_row, writes_back
from qunfs.protocol.model.messages import StatusQuery, StatusReply
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from qunfs.protocol.model.quorum import QuorumSystem

_POLL_S: Final = 0.3


@dataclass(slots=True)
class Check:
    """A consistency check of one namespace.

    ``contents`` is the contents folder of the client that runs the check, or None to skip checking a folder.
    """

    core: QueryUpdate
    replicas: Replicas
    quorums: QuorumSystem
    service: MetadataService
    contents: Path | None = None
    repair: bool = False
    on_progress: Callable[[str], None] = lambda _text: None
    open_folder: Callable[[Path], ContentStore] = ContentStore
    on_contradiction: Callable[[int, str], None] = lambda _server, _detail: None
    """Called with a replica's number, and what differed, as soon as it is proven to contradict the others."""
    prepare_folder: Callable[[Path], Awaitable[None]] | None = None
    """The function that is called before the folder is opened.  It raises LocalError if that cannot be checked."""
    compare_mark: Callable[[ContentStore], Awaitable[object]] | None = None
    """The function that compares the opened folder with its record on the replicas."""
    commit_files: Callable[[MetadataService, ContentStore, Iterable[int]], Awaitable[int]] | None = None
    """The function that commits files of the opened folder as a mount would, and returns how many it could."""
    lost_folders: Mapping[bytes, str] = field(default_factory=dict)
    """Map from the store id of each lost contents folder to a description of the loss."""
    flush_lease: Callable[[Credentials, bytes], Awaitable[bool]] | None = None
    """The function that waits for the updates queued under a lease.  The queries of ``core`` then need not wait."""

    async def run(self) -> Report:
        """Run the check, with repairs if ``repair`` is set.  Raise LocalError if too few replicas reply."""
        report = Report()
        lists = ObjectListComparison(self.replicas, self.quorums, self.on_progress)
        with ScanDatabase(self.quorums.n) as database:
            # List the objects first, so that the walk reaches every listed object that is not removed meanwhile.
            await lists.take(database.note_listed)
            # Wait for all holders at once.  The walk would meet the leases of a malevolent client one after another.
            await gather(self._flush_holder, lists.lease_objects)
            walk = Walk(self.core, database, self.quorums.n, self.on_progress)
            await walk.from_root()
            await walk.from_ids(database.unreached())
            await lists.abandoned_records.mistyped(walk.mistyped, lists.answering)
            report.abandoned_records = lists.abandoned_records.by_client()
            report.directories, report.files, report.entries = database.counts()
            report.lost_bytes = database.noted_files(FINDINGS_MAX)
            if len(report.lost_bytes) == FINDINGS_MAX:
                report.notes.append(f"only {FINDINGS_MAX} files with lost bytes are listed: check again afterwards")
            await self._check_namespace(database, lists, report)
            await self._check_contents(database, report)
            self._check_lost_folders(database, report)
            await self._compare_replicas(database, lists, report)
        return report

    async def _flush_holder(self, obj: int) -> None:
        """Wait for the updates that are queued under the latest lease of a lease object."""
        with suppress(OperationRefused):  # An unreadable lease, as of another type, must not prevent the check.
            (answer,) = await self.core.query(Call(CHECK, ((obj, LEASE_TYPE),), NO_ARGUMENT, SUPERUSER))
            lease = obj.to_bytes(8) + unpack_lease_row(answer.value).serial.to_bytes(8)
            if self.flush_lease is not None and writes_back(lease):
                await self.flush_lease(SUPERUSER, lease)

    async def _check_namespace(self, database: ScanDatabase, lists: ObjectListComparison, report: Report) -> None:
        suspected = suspicions(database)
        second = SecondWalk(self.core, self.quorums.n, self.on_progress)
        faults = await confirmed(self.core, suspected) + await second.confirmed(database, suspected)
        for fault in faults:
            if not fault.path:
                fault.path = database.path_of(fault.where, fault.name) if fault.where else database.path(fault.obj)
        torn = database.number("SELECT count(*) FROM object WHERE torn")
        if second.unsettled or torn:
            report.notes.append(
                f"{second.unsettled + torn} directories or objects kept changing and could not be checked: "
                "check again under less load"
            )
        if second.unread:
            them = "1 directory" if second.unread == 1 else f"{second.unread} directories"
            they = "its" if second.unread == 1 else "their"
            report.notes.append(f"{them} cannot be read: {they} entries cannot be checked")
        if self.repair:
            await Repairs(self.core, self.service, lists.holders, self.on_progress).run(faults)
        report.faults += faults
        if any(len([fault for fault in suspected if fault.kind is kind]) == FINDINGS_MAX for kind in FaultKind):
            report.notes.append(f"only the first {FINDINGS_MAX} faults of a kind are listed: check again afterwards")

    async def _check_contents(self, database: ScanDatabase, report: Report) -> None:
        if self.contents is None or not lookups.exists(self.contents / "store"):
            report.notes.append("no contents folder to check")
            return
        self.on_progress(f"checking {self.contents}")
        try:
            if self.prepare_folder is not None:
                await self.prepare_folder(self.contents)
            check = ContentsCheck(self.contents, self.core, self.open_folder)
        except LocalError as error:
            report.notes.append(f"contents were not checked: {error}")
            return
        try:
            if self.compare_mark is not None:
                await self.compare_mark(check.store)
            faults = await check.faults(database)
            if self.repair:
                check.move_aside(faults)
            if check.uncommitted:
                outcome = "a mount or --repair commits them"
                if self.repair and self.commit_files is not None:
                    outcome = (
                        f"{await self.commit_files(self.service, check.store, check.uncommitted)} are committed now"
                    )
                count = len(check.uncommitted)
                report.notes.append(f"files whose contents are not committed: {count}; {outcome}")
        finally:
            check.close()
        for fault in faults:
            fault.path = fault.path or database.path(fault.obj)
        shortened = [obj for obj, state in check.uncommitted.items() if state is ContentState.SHORTENED]
        for obj in shortened[:FINDINGS_MAX]:
            report.notes.append(f"{database.path(obj)} has lost its last unsynced bytes in a power cut")
        report.contents = check.files
        report.faults += faults

    def _check_lost_folders(self, database: ScanDatabase, report: Report) -> None:
        listed = {fault.obj for fault in report.faults}
        query = "SELECT id FROM object WHERE state = 1 AND type = 1 AND size > 0 AND store = ? LIMIT ?"
        for store, loss in self.lost_folders.items():
            for (obj,) in list(database.each(query, store, FINDINGS_MAX)):
                if obj not in listed:
                    report.faults.append(Fault(FaultKind.NO_CONTENTS, obj, text=loss, path=database.path(obj)))

    async def _compare_replicas(self, database: ScanDatabase, lists: ObjectListComparison, report: Report) -> None:
        """Report replicas that lag or contradict the others.  With ``repair``, bring lagging ones up to date."""
        report.replicas = lists.states
        for obj, server, text in await lists.contradictions():
            report.faults.append(Fault(FaultKind.REPLICA, obj, text=text, seen=(server,)))
            self.on_contradiction(server, f"fsck on {obj:016x}: it differed on whether the object exists")
        await self._await_damaged_objects(lists, report)
        await self._compare_rows(database, lists, report)
        for server, why in sorted(lists.failures.items()):
            report.notes.append(f"replica {server} was left out: {why}")
        for server in sorted(lists.skipped):
            report.notes.append(
                f"replica {server} lists far more objects than the others (it holds abandoned records, or lies), "
                "or was slow for a while: not all its objects were counted"
            )
        lagging = LaggingReplicas(self.core, self.replicas, self.quorums, lists)
        unseen = await self._report_possible_losses(database, lagging, lists, report)
        # Skip the objects whose newest version a quorum could miss: synchronising them would destroy that version.
        due = await lagging.still(obj for obj in lists.due if obj not in unseen)
        before = by_server(due, self.quorums.n)
        if self.repair and due:
            due = await lagging.bring_up_to_date(due, self.on_progress)
        for state, then, now in zip(lists.states, before, by_server(due, self.quorums.n), strict=True):
            state.due = now
            state.synchronised = then - now
            state.examples = [database.path(obj) for obj in lists.examples[state.server]] if then else []
        for finding in self.replicas.findings():
            if finding.proof:
                text = f"replica {finding.server}: {finding.text}"
                report.faults.append(Fault(FaultKind.REPLICA, 0, text=text, seen=(finding.server,)))
            else:
                report.notes.append(f"replica {finding.server} is under suspicion: {finding.text}")

    async def _status_of(self, server: int) -> ReplicaStatus | None:
        """Return a replica's status, or None if it does not answer."""
        reply = await self.replicas.ask(server, StatusQuery(), TIMEOUT_S)
        return ReplicaStatus(reply.values) if isinstance(reply, StatusReply) else None

    async def _await_damaged_objects(self, lists: ObjectListComparison, report: Report) -> None:
        """Give the replicas time to fetch the damaged objects that the check has made them notice."""
        until = trio.current_time() + TIMEOUT_S
        for server in lists.answering:
            while (status := await self._status_of(server)) is not None:
                if not status.count("damaged_objects"):
                    if status.count("repairs_since_empty"):
                        report.notes.append(f"replica {server} has repaired damaged data: check its disk")
                    break
                if trio.current_time() > until:
                    report.notes.append(f"replica {server} has damaged data, see: qunfs status")
                    break
                self.on_progress(f"replica {server} is repairing damaged data")
                await trio.sleep(_POLL_S)

    async def _compare_rows(self, database: ScanDatabase, lists: ObjectListComparison, report: Report) -> None:
        differing: dict[tuple[int, int], None] = {}

        def found(obj: int, server: int) -> None:
            self.on_contradiction(server, f"fsck on {obj:016x}: it sent other rows for the same version")
            if len(differing) < FINDINGS_MAX:
                differing[obj, server] = None

        comparison = RowComparison(self.replicas, self.quorums, lists.answering, found)
        await comparison.run((obj for (obj,) in database.each("SELECT id FROM object ORDER BY id")), self.on_progress)
        for obj, server in differing:
            text = f"replica {server} has other data than the others; a bad disk can be the cause, see: qunfs status"
            report.faults.append(Fault(FaultKind.REPLICA, obj, text=text, seen=(server,), path=database.path(obj)))
        for server in sorted(set(lists.answering) - comparison.servers):
            report.notes.append(f"replica {server} did not send all its data, so that was not compared")

    async def _report_possible_losses(
        self, database: ScanDatabase, lagging: LaggingReplicas, lists: ObjectListComparison, report: Report
    ) -> set[int]:
        """Report rebuilding replicas, and objects whose newest version may have been lost.

        Return the ids of those objects.  For them, a quorum may return an older version than a client has already seen.
        """
        forgetful = 0
        for server in range(self.quorums.n):
            status = None if server in lists.failures else await self._status_of(server)
            if status is None or status.has_lost_data(server):
                forgetful |= 1 << server
            if status is not None and not status.is_ready:
                report.notes.append(
                    f"replica {server} has lost its data and is still rebuilding: do not stop another replica"
                )
        unseen = await lagging.unseen(lists.unseen, forgetful)
        report.unseen = len(unseen)
        if unseen:
            some = ", ".join([database.path(obj) for obj in unseen[:EXAMPLES_MAX]])
            report.notes.append(
                f"objects whose newest version is on too few replicas to be read: {len(unseen)}, such as {some}; "
                "a client was cut off when it changed them, or replicas have lost acknowledged updates"
            )
        return set(unseen)
