"""The mark phase of gc and scrub: find every block that any file refers to, or fail.

Files are found by id in the replicas' object lists, because a directory walk would miss files that are renamed
meanwhile.

gc must be sure that a dead writer's commit is not established after its blocks are gone.  Queries and agreeing lists do
not show that: one barrier can allow copies of two versions, and a skipped record leaves objects that look untouched.
So gc *settles* objects, by sending all servers a no-op update unless a quorum's histories end in the same record and
that is no barrier.  It takes the topology object and every id of the namespace, unless a quorum lists nothing of it:

1. Where no quorum lists the same version, it reads the histories and settles the object if necessary.
2. It then does the same for all of them.
3. Only then does it read the files, including those that were listed as gone.

This is why that suffices.  Let x be an update that is not established, and too old for replicas to run.  It can spread
only by adoption, rebuilding or a COPY.  Each needs a repairable set that has held x, which has a correct member of
every quorum.  After step 1, x is established, or a quorum shows something else on each of its objects.  If no correct
member of that quorum ever held x, it is lost.  Otherwise one dropped it for a COPY, so a quorum has accepted a barrier
later than the record that x follows.  Step 2 finds or makes an established record after that barrier, which includes x
or rules it out.

A healthy, idle cluster is only read.  With a server down, the first gc settles most objects.

Other modules call a ``ReferenceScan`` their ``survey``, and also use it to reach the replicas (``core``), the block
servers (``holders``) and the cipher for blocks (``seal``).  In identifiers, to bring an object *to rest* is to settle
it.
"""

import time
from array import array
from collections.abc import Callable, MutableSequence, Sequence
from dataclasses import dataclass, field, replace
from itertools import batched
from typing import Final

import trio

from qunfs.base.concurrency import gather
from qunfs.client.blocks import tree
from qunfs.client.blocks.encryption import ContentsCipher, Damaged
from qunfs.client.driver.client import QuClient
from qunfs.maintenance.scan.abandoned_records import SAMPLE
from qunfs.maintenance.scan.data_loss import FileWithDataLoss
from qunfs.maintenance.scan.histories import TOGETHER, histories_of, is_at_rest
from qunfs.maintenance.scan.lagging import settle as settle_object
from qunfs.maintenance.scan.object_lists import ObjectListComparison
from qunfs.maintenance.scan.walk import SUPERUSER, Walk, attributes_in, replies
from qunfs.maintenance.upkeep.inventory import BlockInventory
from qunfs.maintenance.upkeep.server_group import READ_TOGETHER, BlockServerGroup
from qunfs.nfs.calls import Reply, parse_answer, query_call
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import ROOT, TOPOLOGY, is_file
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError, OperationRefused, WrongType
from qunfs.protocol.model.limits import DEFAULT_LIMITS

_TOGETHER: Final = DEFAULT_LIMITS.queries_per_message_max
_SETTLED_TOGETHER: Final = 16
_STEP_MAX_S: Final = 20.0
"""Longest step that counts for a pause.  A longer one has mostly waited for a server."""

Progress = Callable[[str, int, int], None]
"""Progress callback, given a label, the number done and the total. With a total of 0, only the label is shown."""
OnFile = Callable[[int, fattr3, bytes], None]
"""Callback that is given a file's id, its attributes and the root hash of its contents."""


@dataclass(slots=True)
class ReferenceScan:
    """A scan that records all referenced blocks in ``inventory``.  Methods raise LocalError rather than miss one."""

    core: QuClient
    holders: BlockServerGroup
    seal: ContentsCipher
    inventory: BlockInventory
    progress: Progress
    lacks_nodes: bool = False
    """True if a file's hash tree has a node that no block server has returned."""
    abandoned_records: dict[int, int] = field(default_factory=dict)
    """Map from client number to a lower bound on the objects on which it has left unfinished or useless updates."""
    absent: MutableSequence[int] = field(default_factory=lambda: array("Q"))
    """Ids of removed objects that the replicas still list."""
    _has_seen_loss: bool = False
    _mistyped: list[int] = field(default_factory=list)
    duty_percent: int = 100
    """Share of the time in which the job works.  For the remainder, it leaves the servers to other clients."""
    _rested_at: float = field(default_factory=time.monotonic)
    changed_since_ns: int | None = None
    """If set, the inventory records which blocks belong to files that have changed since this time."""

    async def rest(self) -> None:
        """Pause after a step of work, for as long as ``duty_percent`` requires."""
        if self.duty_percent < 100:
            await trio.sleep(min(_STEP_MAX_S, time.monotonic() - self._rested_at) * (100 / self.duty_percent - 1))
            self._rested_at = time.monotonic()

    async def list_objects(self, settle: bool = False) -> ObjectListComparison:
        """Fill the inventory's table ``listed``, and with ``settle`` also its table ``unsettled``."""
        await self.require_no_load()
        on_unsettled = self.inventory.take_unsettled if settle else None
        comparison = ObjectListComparison(self.core, self.holders.quorums, self.report, on_unsettled, everything=settle)
        comparison.on_absent = lambda obj, _: self.absent.append(obj)
        await comparison.take(self.inventory.note_listed)
        return comparison

    async def find_files(self, on_file: OnFile, settle: bool = False) -> None:
        """Call ``on_file`` for each file that exists for the whole duration of the scan.

        With ``settle``, first complete or cancel all half-done updates.
        """
        comparison = await self.list_objects(settle)
        if settle:
            await self._settle(comparison.answering)
        await self.read_files("listed", on_file)
        await comparison.abandoned_records.mistyped(self._mistyped, comparison.answering)
        self.abandoned_records = comparison.abandoned_records.by_client()

    async def find_blocks(self, settle: bool = False) -> None:
        """Record the root hashes of all files, and all blocks reachable from them.

        The children of a lost or malformed tree node are not recorded, since readers cannot reach them either.
        """
        await self.find_files(self.note_file, settle)
        # Read the files with local contents again.  A concurrent push to the block servers may have moved blocks from
        # the temporary file that protects them to one of these files.
        await self.read_files("local", self.note_file)
        await self.read_trees()

    async def hurt(self, most: int) -> list[int]:
        """Return the ids of the files that still lack a block when their root hashes are read again.

        The second read is needed because a file may have changed, and its old blocks been collected, since the first.
        """
        with BlockInventory(self.holders.quorums.n) as present:
            again = replace(self, inventory=present, progress=lambda *_: None)
            present.note_listed(self.inventory.hurt(-1))
            await again.read_files("listed", again.note_file)
            await again.read_trees()
            for name, depth in self.inventory.each("SELECT name, depth FROM lost"):
                present.take_bad_node(name, depth)
            return present.hurt(most)

    async def read_trees(self) -> None:
        """Record all blocks that are reachable from the root hashes in the inventory."""
        done = 0
        for depth in tree.downwards(self.inventory.depth()):
            for names in self.inventory.names(READ_TOGETHER, depth):
                for copies in await self.holders.read(names):
                    self._note_node(copies.name, depth, copies.sealed)
                done += len(names)
                self.report(f"{done} lists of blocks read")
                await self.rest()

    async def paths(self, objects: Sequence[int]) -> list[str]:
        """Return a printable path for each file."""
        if objects:
            await self._walk()
        return [self.inventory.path(obj) for obj in objects]

    async def noted_files(self, most: int) -> list[FileWithDataLoss]:
        """Return up to ``most`` files that are flagged as having lost data.

        The directory tree is walked only if :meth:`find_blocks` has seen such a file.
        """
        if self._has_seen_loss:
            await self._walk()
        return self.inventory.noted_files(most)

    async def _walk(self) -> None:
        await Walk(self.core, self.inventory, self.holders.quorums.n, self.report).from_root()

    async def require_no_load(self) -> None:
        """Raise LocalError while a dump is being loaded."""
        (top,) = await replies(self.core, [query_call(SUPERUSER, "attr.getattr", ROOT)])
        if top is None or not top.ok:
            raise LocalError("there is no root directory before a dump is loaded: wait for qunfs load, or run it again")

    async def _settle(self, servers: Sequence[int]) -> None:
        """Complete or cancel all half-done updates.

        Otherwise a killed client's update of a file's root hash could be missed by one quorum and be completed by
        another days later.  Each object is checked twice, and agreement in the replicas' object lists counts as the
        first check.
        """
        self.inventory.take_unsettled(TOPOLOGY)
        self.inventory.note_listed([TOPOLOGY])
        for table in ("unsettled", "listed"):
            await self._bring_to_rest(table, servers)

    async def _bring_to_rest(self, table: str, servers: Sequence[int]) -> None:
        """Complete or cancel the update of each object in an inventory table whose histories show it may be half done.

        This includes directories: the update of a file's root hash may be part of a group of updates, and a repair of
        the directory hides that on its files.
        """
        quorums = self.holders.quorums
        done = 0
        total = self.inventory.count(table)
        for page in self.inventory.ids(table, TOGETHER):
            shown = await histories_of(self.core, quorums, servers, page)
            unsettled = [obj for obj, histories in zip(page, shown, strict=True) if not is_at_rest(quorums, histories)]
            for batch in batched(unsettled, _SETTLED_TOGETHER, strict=False):
                await gather(self._refresh, batch)
            done += len(page)
            self.progress("objects settled", done, total)

    async def _refresh(self, obj: int) -> None:
        try:
            await settle_object(self.core, obj)
        except OperationRefused as error:
            raise _unreadable(obj, str(error)) from error

    def report(self, text: str) -> None:
        """Show progress whose total is unknown."""
        self.progress(text, 0, 0)

    def note_file(self, obj: int, attributes: fattr3, root: bytes) -> None:
        """Record a file's root hash in the inventory, or else that its contents are local."""
        self._has_seen_loss |= bool(attributes.loss)
        if root:
            self.inventory.take_root(obj, root, attributes.extension.volume)
            if self.changed_since_ns is not None and attributes.ctime >= self.changed_since_ns:
                self.inventory.take_changed([tree.split(root)[1]])
        elif attributes.store != REPLICATED and attributes.store and attributes.size:
            self.inventory.take_local(obj)

    def _note_node(self, name: bytes, depth: int, sealed: bytes | memoryview | None) -> None:
        if sealed is None:
            self.lacks_nodes = True
            self.inventory.take_bad_node(name, depth)
            return
        try:
            self.inventory.take_named(tree.named_by(self.seal.open(sealed), depth), name, depth)
        except Damaged:
            self.inventory.take_bad_node(name, depth)

    async def read_files(self, table: str, on_file: OnFile) -> None:
        """Call ``on_file`` for each existing file whose id is in the inventory's table ``listed`` or ``local``."""
        n = self.holders.quorums.n
        done = 0
        total = self.inventory.count(table)
        for page in self.inventory.ids(table):
            async with trio.open_nursery() as nursery:
                for residue in range(n):  # Group the files by preferred quorum, so that their queries share messages.
                    alike = [obj for obj in page if obj % n == residue and is_file(obj)]
                    for start in range(0, len(alike), _TOGETHER):
                        nursery.start_soon(self._read_some, alike[start : start + _TOGETHER], on_file)
            done += len(page)
            self.progress("objects read", done, total)
            await self.rest()

    async def _read_some(self, objects: list[int], on_file: OnFile) -> None:
        calls = [query_call(SUPERUSER, "attr.contents", obj) for obj in objects]
        for obj, call, first in zip(objects, calls, await replies(self.core, calls), strict=True):
            reply = await self._ask_again(obj, call) if first is None else first
            if reply is None or reply.status is nfsstat3.NFS3ERR_STALE:
                continue
            attributes = attributes_in(reply, obj)
            if attributes is None or not reply.ok:
                raise _unreadable(obj, reply.status.name)
            on_file(obj, attributes, reply.result)

    async def _ask_again(self, obj: int, call: Call) -> Reply | None:
        """Retry a failed query on its own, and return the reply.

        Return None if the object is not a file although its id says so.  Any client can create such an object.
        """
        try:
            (answer,) = await self.core.query(call)
        except WrongType:
            if len(self._mistyped) < SAMPLE:
                self._mistyped.append(obj)
            return None
        except OperationRefused as error:
            raise _unreadable(obj, str(error)) from error
        return parse_answer(answer.value)


def _unreadable(obj: int, why: str) -> LocalError:
    return LocalError(f"object {obj:x} cannot be read ({why}), so its blocks are unknown; see: qunfs fsck")
