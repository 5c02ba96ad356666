"""Build and query a snapshot's table: the rows of all objects, sorted by id and key, in a hash tree of blocks.

The hashes of the keys determine the node boundaries, so two snapshots share all nodes except those around a change.  An
inner node holds the first key and the block name of each child.  A table is untrusted input, since a malevolent client
may have written it.

Each node's keys must lie between its neighbours', which rules out an endless table.  ``SnapshotReader`` runs the
replicas' query methods on the rows, so mounts, the NFS server and ``dump`` read a snapshot as they read a cluster.  A
snapshot's NFS handles have a key of their own, because ids repeat across snapshots.
"""

import errno
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple
from zlib import crc32

import msgpack
import trio

from qunfs.client.blocks.encrypted_store import BlockStorage
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.net.blocks.names import NAME_BYTES
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects import REGISTRY
from qunfs.objects.attributes import getattr_without_flag
from qunfs.objects.codes import nfsstat3
from qunfs.objects.invocation import as_query
from qunfs.objects.state import ENTRY_ROWS, pack_entry
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.methods import MethodClass, MethodFailed
from qunfs.protocol.model.operation import Context
from qunfs.protocol.model.packing import pack

Row = tuple[bytes, bytes]

_GETATTR: Final = "attr.getattr"
_GETATTR_WITHOUT_FLAG: Final = as_query(getattr_without_flag)

ID_BYTES: Final = 8
DEPTH_MAX: Final = 48
"""Maximum depth of the table's tree.  It suffices, as each level has at most half as many nodes as the one below."""
_CUT_BITS: Final = 6
"""Number of hash bits that select a node boundary.  On average, one key in 64 ends a node."""
_ROWS_MIN: Final = 16
"""Minimum number of rows before a key's hash can end a node, so that users cannot pick names that make nodes tiny."""
_NODE_BYTES: Final = 128 << 10
"""Size above which a node is ended.  Even with the longest possible last row, the node still fits into a block."""
_PREFETCH_NODES: Final = 32
_ROW_BYTES: Final = 96
"""Approximate memory overhead of a parsed row in Python."""
_CACHE_BYTES: Final = 64 << 20
_QUERY_BYTES_MAX: Final = 512 << 20
"""Maximum size of the nodes fetched for one batch of queries.  No table from a correct client needs this much."""
_END: Final = b"\xff" * (ID_BYTES + 1)
"""A key that sorts after all keys of a table."""
_NO_ENTRY: Final = pack_entry(0, 0, 0)
_READ_ONLY: Final = pack((int(nfsstat3.NFS3ERR_ROFS), None, ()))


class MalformedSnapshot(OSError):
    """The error for a snapshot that contains data that no correct client would write."""

    def __init__(self) -> None:
        super().__init__(errno.EIO, "this snapshot is malformed, so no correct client took it: use an older one")


class Node(NamedTuple):
    """A parsed table node, with keys in ascending order.  ``size`` estimates its memory use."""

    keys: list[bytes]
    values: list[bytes]
    size: int


def parse_node_untrusted(plain: bytes, depth: int) -> Node:
    """Parse a decrypted table node.  Raise ``MalformedSnapshot`` if it is malformed."""
    try:
        rows = [(key, value) for key, value in msgpack.unpackb(plain)]
    except ValueError, TypeError:
        raise MalformedSnapshot from None
    if not rows or not all(type(key) is type(value) is bytes and len(key) > ID_BYTES for key, value in rows):
        raise MalformedSnapshot
    keys = [key for key, _ in rows]
    values = [value for _, value in rows]
    if any(a >= b for a, b in pairwise(keys)) or (depth and any(len(name) != NAME_BYTES for name in values)):
        raise MalformedSnapshot
    return Node(keys, values, len(plain) + _ROW_BYTES * len(rows))


class TableBuilder:
    """A builder of a snapshot table from sorted rows.  It holds one unfinished node per level."""

    def __init__(self, store: Callable[[bytes], bytes]) -> None:
        """Initialize the builder.  ``store`` is called with each finished node and returns its block name."""
        self._store = store
        self._open: list[list[Row]] = []
        self._sizes: list[int] = []
        self.leaves: list[Row] = []
        """First key and block name of each finished leaf, unless that leaf is the root node."""

    def is_between_leaves(self) -> bool:
        """Return whether the next row begins a leaf.  An existing leaf may then be added at depth 1."""
        return not (self._open and self._open[0])

    def add(self, key: bytes, value: bytes, depth: int = 0) -> None:
        """Append a row, or at ``depth`` 1 the first key and block name of a finished leaf."""
        if depth == 1:
            self.leaves.append((key, value))
        while depth >= len(self._open):
            self._open.append([])
            self._sizes.append(0)
        self._open[depth].append((key, value))
        self._sizes[depth] += len(key) + len(value) + 8
        # Each level looks at different bits of the key's hash.
        is_cut = (crc32(key) >> _CUT_BITS * depth) % (1 << _CUT_BITS) == 0 and len(self._open[depth]) >= _ROWS_MIN
        if is_cut or self._sizes[depth] > _NODE_BYTES:
            self._close(depth)

    def finish(self) -> tuple[int, bytes]:
        """Store the unfinished nodes, and return the depth and block name of the root node."""
        depth = 0
        while depth < len(self._open) - 1:
            self._close(depth)
            depth += 1
        return depth, self._store(msgpack.packb(self._open[depth]))

    def _close(self, depth: int) -> None:
        if rows := self._open[depth]:
            self._open[depth] = []
            self._sizes[depth] = 0
            self.add(rows[0][0], self._store(msgpack.packb(rows)), depth + 1)


NodeSource = Callable[[int, bytes], Node]
"""A function that returns a table node, given its depth and block name.  It may raise ``_NotFetched``."""


class _NotFetched(Exception):
    """Raised when a query method needs a table node that is not in memory.

    Methods are synchronous, so the caller fetches the node and runs the method again.
    """


class TableView:
    """An ObjectView of one object in a snapshot table.  It uses only nodes that have already been fetched."""

    def __init__(self, obj: int, top: tuple[int, bytes], node: NodeSource) -> None:
        self._id = obj.to_bytes(ID_BYTES)
        self._top = top
        self._node = node

    def get(self, key: bytes) -> bytes | None:
        try:
            return next((value for _, value in self.scan(key, key + b"\0")), None)
        except _NotFetched:
            # Return a dummy directory entry, so that one run of a directory listing finds all unfetched nodes.
            if key.startswith(ENTRY_ROWS):
                return _NO_ENTRY
            raise

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[Row]:
        rows = self._below(*self._top, (b"", _END), self._id + start, self._id + (stop or b"\xff"))
        return ((key[ID_BYTES:], value) for key, value in rows)

    def put(self, key: bytes, value: bytes) -> None:  # noqa: ARG002
        raise OperationRefused("a query cannot write")

    def delete(self, key: bytes) -> None:
        self.put(key, b"")

    def _below(self, depth: int, name: bytes, bounds: Row, start: bytes, stop: bytes) -> Iterator[Row]:
        """Yield the rows from ``start`` to ``stop`` in a subtree.

        Raise ``MalformedSnapshot`` if a node's keys are outside ``bounds``.  So no node is visited twice, and every
        scan ends.
        """
        keys, values, _ = self._node(depth, name)
        if keys[0] < bounds[0] or keys[-1] >= bounds[1]:
            raise MalformedSnapshot
        first = max(0, bisect_right(keys, start) - 1) if depth else bisect_left(keys, start)
        for at in range(first, bisect_left(keys, stop)):
            if depth:
                end = keys[at + 1] if at + 1 < len(keys) else bounds[1]
                try:
                    yield from self._below(depth - 1, values[at], (keys[at], end), start, stop)
                except _NotFetched:  # Prefetch the next nodes of a long scan along with the missing one.
                    for name_after in values[at + 1 : min(at + _PREFETCH_NODES, bisect_left(keys, stop))]:
                        with suppress(_NotFetched):
                            self._node(depth - 1, name_after)
                    raise
            else:
                yield keys[at], values[at]


class SnapshotReader(QueryUpdate):
    """A read-only QueryUpdate client that runs the replicas' query methods on a snapshot table.

    Queries raise OSError if the table cannot be read.
    """

    def __init__(self, servers: BlockStorage, seal: ContentsCipher, depth: int, top: bytes) -> None:
        self._servers = servers
        self._seal = seal
        self._top = (depth, top)
        self._cache: OrderedDict[tuple[int, bytes], Node] = OrderedDict()
        self._cached_bytes = 0

    async def query(self, *calls: Call) -> list[Answer]:
        if any(call.method == _GETATTR for call in calls):
            # The flag for extended attributes may be in a lost node, which must not hide the other attributes.
            with suppress(OSError):
                return await self._answer(calls, with_xattr_flag=True)
        return await self._answer(calls, with_xattr_flag=False)

    async def _answer(self, calls: Sequence[Call], with_xattr_flag: bool) -> list[Answer]:
        await trio.lowlevel.checkpoint()
        answers: dict[int, bytes] = {}
        fetched_bytes = 0
        missing: list[tuple[int, bytes]] = []
        # Keep nodes here, as the cache may evict them before the queries are last retried.
        held: dict[tuple[int, bytes], Node] = {}

        def node(depth: int, name: bytes) -> Node:
            if (found := held.get((depth, name)) or self._cache.get((depth, name))) is None:
                missing.append((depth, name))
                raise _NotFetched
            held[depth, name] = found
            return found

        # Run the unanswered calls, fetch the nodes that they lacked, and repeat.  An answer or an error counts only if
        # its run lacked no node.
        while len(answers) < len(calls):
            missing.clear()
            for place in [place for place in range(len(calls)) if place not in answers]:
                before = len(missing)
                try:
                    answer = self._run(calls[place], node, with_xattr_flag)
                except MalformedSnapshot:
                    if len(missing) == before:
                        raise
                if len(missing) == before:
                    answers[place] = answer
            wanted = list(set(missing))
            for start in range(0, len(wanted), _PREFETCH_NODES):
                fetched = await self._fetch(wanted[start : start + _PREFETCH_NODES])
                held |= fetched
                fetched_bytes += sum(node.size for node in fetched.values())
                if fetched_bytes > _QUERY_BYTES_MAX:
                    raise MalformedSnapshot
        for key, used in held.items():
            self._keep(key, used)
        return [Answer(answers[place]) for place in range(len(calls))]

    async def update(self, call: Call) -> bytes:  # noqa: ARG002
        return _READ_ONLY

    def _view(self, obj: int, node: NodeSource) -> TableView:
        return TableView(obj, self._top, node)

    def _run(self, call: Call, node: NodeSource, with_xattr_flag: bool) -> bytes:
        method = REGISTRY.find(call.method, call.version)
        objects = tuple(obj for obj, _ in call.objects)
        if method is None or method.kind is not MethodClass.QUERY:
            raise OperationRefused(f"{call.method} is not a query")
        body = method.body
        if call.method == _GETATTR and not with_xattr_flag:
            body = _GETATTR_WITHOUT_FLAG
        context = Context(objects, msgpack.unpackb(call.argument, use_list=False), call.credentials, 0)
        try:
            answer = body({obj: self._view(obj, node) for obj in objects}, context)
        except OSError:
            raise
        except Exception as error:  # Either a node has not been fetched yet, or the rows are malformed.
            raise MalformedSnapshot from error
        return answer.answer if isinstance(answer, MethodFailed) else answer

    async def _fetch(self, wanted: list[tuple[int, bytes]]) -> dict[tuple[int, bytes], Node]:
        blocks = await self._servers.get([name for _, name in wanted])
        return {key: parse_node_untrusted(self._seal.open(b), key[0]) for key, b in zip(wanted, blocks, strict=True)}

    def _keep(self, key: tuple[int, bytes], node: Node) -> None:
        """Add a node to the LRU cache, evicting the oldest nodes if the cache is full."""
        if self._cache.pop(key, None) is None:
            self._cached_bytes += node.size
        self._cache[key] = node
        while self._cached_bytes > _CACHE_BYTES:
            self._cached_bytes -= self._cache.popitem(last=False)[1].size
