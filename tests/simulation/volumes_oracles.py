"""Oracles for volumes.  They take an object's volume from the directory that first named it, never from its number.

A correct replica is *stale* for a confined client while its cluster file still lists that client as unconfined.  These
rules hold whichever replicas are stale:

* Replicas never diverge, and volume numbers fit the tree.
* A correct replica that is not stale neither runs nor answers a forbidden method.  It may repeat its answer to an
  update that it already holds.
* A forbidden update is established only if the liars and the stale replicas that ran it form a repairable set.  A
  repair can then complete it even after all replicas are up to date.

One stale replica is enough to read outside.  Histories and repairs are open to every client.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from qunfs.objects.ids import ROOT, TOPOLOGY
from qunfs.objects.state import ATTRIBUTES_ROW, ENTRY_ROWS, unpack_attributes, unpack_entry
from qunfs.protocol.model.classify import Request, setup
from qunfs.protocol.model.history import Candidate, LogicalTimestamp
from qunfs.protocol.model.messages import QueryItem, QueryResult, Status, UpdateReply
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.model.operation import Code, Operation, parse_operation_untrusted
from qunfs.protocol.model.private_ids import HASH_BITS, PRIVATE_RANGES
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from qunfs.protocol.replica.admission import Rights
from tests.simulation.files_journal import FilesJournal, Procedure, TreeOracles
from tests.simulation.offers import Sent
from tests.simulation.oracles import Violation
from tests.simulation.watched import State
from tests.support.file_work import Tree
from tests.support.linearizability import Operation as Step

ADMIN_METHODS: Final = ("fsck.", "load.", "volume.")


class VolumeOracles(TreeOracles):
    """The invariants of a file system, and those of confinement."""

    def __init__(self, quorums: QuorumSystem, objects: Sequence[int], malevolent: Iterable[int]) -> None:
        super().__init__(quorums, objects, malevolent)
        self.volume_of = {ROOT: 0}
        self.confined: dict[int, int] = {}
        """The volume of each confined client, according to the newest cluster file."""
        self.rights_at: dict[int, dict[int, Rights]] = {}
        """The clients' rights according to each correct replica's cluster file."""
        self.effective: set[tuple[bytes, int]] = set()
        """Session and sequence number of the established updates of confined clients."""
        self._versions: dict[tuple[int, LogicalTimestamp], dict[bytes, bytes]] = {}
        self._updates: dict[LogicalTimestamp, Operation] = {}
        self._forbidden: dict[LogicalTimestamp, set[int]] = {}
        """The forbidden updates that correct replicas have accepted, each with the stale replicas that ran it."""

    def check_versions(self, versions: Sequence[tuple[int, LogicalTimestamp, State]]) -> None:
        """Check the names and volume numbers in new versions, whether or not they will be established."""
        new = {(obj, lt): dict(state) for obj, lt, state in versions if (obj, lt) not in self._versions}
        self._versions.update(new)
        for (obj, _), rows in new.items():
            for child in [unpack_entry(row).obj for key, row in rows.items() if key.startswith(ENTRY_ROWS)]:
                volume = self.volume_of.setdefault(child, self.volume_of[obj])
                if self.volume_of[obj] != (0 if volume == child else volume):
                    raise Violation(f"volume numbers: {child:x} has a name in {obj:x}, across a volume's boundary")
        for (obj, _), rows in new.items():
            if ATTRIBUTES_ROW in rows and unpack_attributes(rows[ATTRIBUTES_ROW]).volume != self.volume_of[obj]:
                raise Violation(f"volume numbers: {obj:x} lies in {self.volume_of[obj]:x} and has another number")

    def _is_outside(self, client: int, obj: int, version: LogicalTimestamp) -> bool:
        rows = self._versions.get((obj, version), {})
        if obj == TOPOLOGY or FINAL_KEY in rows:
            return False
        if not rows:
            return obj >> HASH_BITS not in PRIVATE_RANGES
        return self.volume_of.get(obj) != self.confined[client]

    def _is_forbidden(
        self, client: int, operation: Operation, objects: Sequence[int], versions: Sequence[LogicalTimestamp]
    ) -> bool:
        if any(one.method.startswith(ADMIN_METHODS) for one in (operation, *operation.members)):
            return True
        return any(self._is_outside(client, obj, lt) for obj, lt in zip(objects, versions, strict=True))

    def check_query(self, server: int, client: int, is_stale: bool, item: QueryItem, result: QueryResult) -> None:
        """Check a correct replica's reply to a confined client's query."""
        if not item.operation:
            return
        operation = parse_operation_untrusted(item.operation)
        child = result.followed
        is_forbidden = self._is_forbidden(client, operation, item.objects, result.lts)
        is_answered = bool(result.answer) or result.code in (Code.OK, Code.FAILED)
        if (is_forbidden and is_answered) or (child and self._is_outside(client, child.obj, child.lt)):
            if not is_stale:
                raise Violation(f"disclosure: s{server} answered c{client}'s {operation.method} about the outside")
            self.seen["queries answered by stale replicas"] += 1
        elif is_forbidden:
            self.seen["queries refused"] += 1
            self.seen["queries of named versions refused"] += bool(item.at)
        elif item.objects == (self.confined[client],) and operation.argument.endswith(b"..") and is_answered:
            self.seen["parents withheld"] += 1

    def check_update(
        self, server: int, client: int, is_stale: bool, request: Request, reply: UpdateReply, has_changed: bool
    ) -> None:
        """Check a correct replica's reply to a confined client's update or repair."""
        operation = request.operation
        if operation is not None and reply.status is Status.REFUSED and b"confined" in reply.answer:
            self.seen[f"{operation.method.partition('.')[0]} updates refused"] += 1
        if reply.status not in (Status.ACCEPTED, Status.ANSWERED):
            return
        record = setup(self._quorums, request).candidate
        if operation is None:
            self.check_repair(server, client, record, reply)
            return
        self._updates[record.lt] = operation
        is_repeated = reply.status is Status.ACCEPTED and not has_changed
        own = [obj for obj in record.objects if obj in operation.objects]  # The others belong to its riders.
        if is_repeated or not self._is_forbidden(client, operation, own, list(map(record.conditioned_on, own))):
            return
        stale = self._forbidden.setdefault(record.lt, set())
        if not is_stale:
            self.report_admission(f"s{server} ran c{client}'s forbidden {operation.method}")
        elif reply.status is Status.ACCEPTED:
            stale.add(server)
            self.seen["updates accepted by stale replicas"] += 1

    def ran(self, server: int, record: Candidate, updates: tuple[Sent, ...]) -> None:
        super().ran(server, record, updates)
        sharing = {client for client, _ in updates if len(updates) > 1 and client in self.confined}
        if any(self.rights_at[server][client].volume for client in sharing):
            self.report_admission(f"s{server} let a confined client share {record}")

    def report_admission(self, what: str) -> None:
        """Raise Violation.  A test replaces this, to reach the check of established updates."""
        raise Violation(f"admission: {what}")

    def check_repair(self, server: int, client: int, record: Candidate, reply: UpdateReply) -> None:
        """Check that repairing an update outside does not reveal its answer."""
        is_outside = any(self.volume_of.get(obj) not in (None, self.confined[client]) for obj in record.objects)
        if is_outside and reply.status is Status.ACCEPTED:
            if reply.answer:
                raise Violation(f"disclosure: s{server} told c{client} the answer of {record}")
            self.seen["repairs outside"] += 1

    def _is_repairable(self, stale: set[int]) -> bool:
        return self._quorums.contains_repairable(mask_of(sorted(stale | self.malevolent)))

    def _establish(self, record: Candidate) -> None:
        stale = self._forbidden.get(record.src)
        if stale is not None and not self._is_repairable(stale):
            raise Violation(f"confinement: forbidden {record} is established, and only {sorted(stale)} were stale")
        if operation := self._updates.get(record.src):
            self.effective.add((operation.session, operation.sequence))
            self.seen["updates inside" if stale is None else "updates through a repairable set"] += 1
        super()._establish(record)

    def count_near_misses(self) -> None:
        """Count the forbidden updates that one more stale replica would have made repairable."""
        for stale in self._forbidden.values():
            if stale and not self._is_repairable(stale):
                self.seen["updates one replica short"] += any(self._is_repairable({*stale, s}) for s in self.benign)


class VolumeJournal(FilesJournal):
    """The procedures of a run, for a model that knows nothing of volumes."""

    _oracles: VolumeOracles

    def __init__(self, oracles: VolumeOracles, tree: Tree) -> None:
        super().__init__(oracles, tree)
        self._initial = oracles.tree()
        self.tried: dict[tuple[bytes, int], Procedure] = {}
        """The updates of malevolent clients, by session and sequence number."""

    def history(self) -> list[Step]:
        self._attempts = [attempt for key, attempt in self.tried.items() if key in self._oracles.effective]
        first, *others = super().history()
        start = Step("tree", "tree", first.objects, -1.0, self._initial, -0.5, None)
        return [start, *(step for step in others if not (step.answer == "XDEV" and self._crosses(step)))]

    def _crosses(self, step: Step) -> bool:
        source, target = step.argument[:2] if step.method == "link" else (end[0] for end in step.argument[:2])
        return self._oracles.volume_of[source] != self._oracles.volume_of[target]
