"""A survey finds every block that a file names, or fails.

It finds files by their ids in the replicas' own lists, because a walk by names would miss what is renamed meanwhile.
"""

from array import array
from collections.abc import Callable, MutableSequence, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from qunfs.blocks import tree
from qunfs.blocks.sealing import Damaged, Seal
from qunfs.driver.client import QuClient
from qunfs.nfs.calls import Reply, parse_answer, query_call
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import ROOT, TOPOLOGY, is_file
from qunfs.protocol.model.errors import LocalError, OperationRefused, WrongType
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import Call
from qunfs.scan.census import Census
from qunfs.scan.histories import TOGETHER, histories_of, is_at_rest
from qunfs.scan.lagging import settle as settle_object
from qunfs.scan.litter import SAMPLE
from qunfs.scan.noted import NotedFile
from qunfs.scan.walk import SUPERUSER, Walk, attributes_in, replies
from qunfs.upkeep.holders import READ_TOGETHER, Holders
from qunfs.upkeep.inventory import Inventory

_TOGETHER: Final = DEFAULT_LIMITS.queries_per_message_max
_SETTLED_TOGETHER: Final = 16

Progress = Callable[[str, int, int], None]
"""This gets what is counted, how many are done, and the total.  With a total of 0 the text stands alone."""
OnFile = Callable[[int, fattr3, bytes], None]
"""This gets a file's id, attributes and root."""


@dataclass(slots=True)
class Survey:
    """A survey fills an inventory.  Every method raises LocalError rather than leave something out."""

    core: QuClient
    holders: Holders
    seal: Seal
    inventory: Inventory
    progress: Progress
    lacks_nodes: bool = False
    """This is true if a file names a node that no server has served."""
    litter: dict[int, int] = field(default_factory=dict)
    """For each client's number, this says how many objects it has littered at least."""
    absent: MutableSequence[int] = field(default_factory=lambda: array("Q"))
    """These objects are removed, and replicas still list them."""
    _has_seen_loss: bool = False
    _mistyped: list[int] = field(default_factory=list)

    async def find_files(self, on_file: OnFile, settle: bool = False) -> None:
        """Call ``on_file`` for each file that exists throughout.

        With ``settle``, half-done updates are decided first.
        """
        await self._require_no_load()
        on_unsettled = self.inventory.take_unsettled if settle else None
        census = Census(self.core, self.holders.quorums, self._say, on_unsettled, everything=settle)
        census.on_absent = lambda obj, _: self.absent.append(obj)
        await census.take(self.inventory.note_listed)
        if settle:
            await self._settle(census.answering)
        await self._read_files("listed", on_file)
        await census.litter.mistyped(self._mistyped, census.answering)
        self.litter = census.litter.by_client()

    async def find_blocks(self, settle: bool = False) -> None:
        """Record all roots and what is below them.

        A node that is gone or makes no sense leads nowhere, as it does for readers.
        """
        await self.find_files(self._note, settle)
        await self._read_files("local", self._note)  # a push may have handed blocks from its anchor to one of these
        await self.read_trees()

    async def hurt(self, most: int) -> list[int]:
        """Return the files that lack a block when they are read again.

        Old versions may have been collected since their roots were first read.
        """
        with Inventory(self.holders.quorums.n) as present:
            again = replace(self, inventory=present, progress=lambda *_: None)
            present.note_listed(self.inventory.hurt(-1))
            await again._read_files("listed", again._note)
            await again.read_trees()
            for name, depth in self.inventory.each("SELECT name, depth FROM lost"):
                present.take_bad_node(name, depth)
            return present.hurt(most)

    async def read_trees(self) -> None:
        """Record all that is below the roots in the inventory."""
        done = 0
        for depth in tree.downwards(self.inventory.depth()):
            for names in self.inventory.names(READ_TOGETHER, depth):
                for copies in await self.holders.read(names):
                    self._note_node(copies.name, depth, copies.sealed)
                done += len(names)
                self._say(f"{done} lists of blocks read")

    async def paths(self, objects: Sequence[int]) -> list[str]:
        """Return a path of each file, fit for a terminal."""
        if objects:
            await self._walk()
        return [self.inventory.path(obj) for obj in objects]

    async def noted_files(self, most: int) -> list[NotedFile]:
        """Return the files with a note of lost bytes.  The tree is walked only if :meth:`find_blocks` has seen one."""
        if self._has_seen_loss:
            await self._walk()
        return self.inventory.noted_files(most)

    async def _walk(self) -> None:
        await Walk(self.core, self.inventory, self.holders.quorums.n, self._say).from_root()

    async def _require_no_load(self) -> None:
        (top,) = await replies(self.core, [query_call(SUPERUSER, "attr.getattr", ROOT)])
        if top is None or not top.ok:
            raise LocalError("there is no root directory before a dump is loaded: wait for qunfs load, or run it again")

    async def _settle(self, servers: Sequence[int]) -> None:
        """Decide all half-done updates (protocol.md, "Settled objects").

        Otherwise a killed client's commit could escape one quorum and be completed by another days later.  Each object
        is looked at twice, and lists that agree are as good as the first look.
        """
        self.inventory.take_unsettled(TOPOLOGY)
        self.inventory.note_listed([TOPOLOGY])
        for table in ("unsettled", "listed"):
            await self._bring_to_rest(table, servers)

    async def _bring_to_rest(self, table: str, servers: Sequence[int]) -> None:
        """Settle the objects of a table.

        Directories count too: a commit may be part of a group, and a repair of the directory hides that on its files.
        """
        quorums, done, total = self.holders.quorums, 0, self.inventory.count(table)
        for page in self.inventory.ids(table, TOGETHER):
            shown = await histories_of(self.core, quorums, servers, page)
            restless = [obj for obj, histories in zip(page, shown, strict=True) if not is_at_rest(quorums, histories)]
            for start in range(0, len(restless), _SETTLED_TOGETHER):
                async with trio.open_nursery() as nursery:
                    for obj in restless[start : start + _SETTLED_TOGETHER]:
                        nursery.start_soon(self._refresh, obj)
            done += len(page)
            self.progress("objects settled", done, total)

    async def _refresh(self, obj: int) -> None:
        try:
            await settle_object(self.core, obj)
        except OperationRefused as error:
            raise _unreadable(obj, str(error)) from error

    def _say(self, text: str) -> None:
        self.progress(text, 0, 0)

    def _note(self, obj: int, attributes: fattr3, root: bytes) -> None:
        self._has_seen_loss |= bool(attributes.loss)
        if root:
            self.inventory.take_root(obj, root)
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

    async def _read_files(self, table: str, on_file: OnFile) -> None:
        n, done, total = self.holders.quorums.n, 0, self.inventory.count(table)
        for page in self.inventory.ids(table):
            async with trio.open_nursery() as nursery:
                for residue in range(n):  # those with one preferred quorum share messages
                    alike = [obj for obj in page if obj % n == residue and is_file(obj)]
                    for start in range(0, len(alike), _TOGETHER):
                        nursery.start_soon(self._read_some, alike[start : start + _TOGETHER], on_file)
            done += len(page)
            self.progress("objects read", done, total)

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
        """Repeat a query by itself.

        Return None for an object that is no file although its id says so, which any client can make.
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
