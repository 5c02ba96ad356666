"""A snapshot's table has the rows of all objects, sorted by id and key, in a tree of blocks.

A node ends where the hash of a key says so.  So two snapshots share all nodes but those around a change.  A node above
the leaves has the first key and the name of each node below it.  Whoever made a table may have been malevolent.
"""

import errno
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple
from zlib import crc32

import msgpack
import trio

from qunfs.blocks.names import NAME_BYTES
from qunfs.blocks.sealing import Seal
from qunfs.blocks.vault import Servers
from qunfs.objects import REGISTRY
from qunfs.objects.codes import nfsstat3
from qunfs.objects.state import ENTRY_ROWS, pack_entry
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Answer, Call, Context, MethodClass, MethodFailed
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocols import PROTOCOL

Row = tuple[bytes, bytes]

ID_BYTES: Final = 8
DEPTH_MAX: Final = 48
"""Each level has at most half the nodes of the one below."""
_CUT_BITS: Final = 6
"""One key in 64 ends a node."""
_ROWS_MIN: Final = 16
"""But none of the first rows does, or users could choose names that make nodes tiny."""
_NODE_BYTES: Final = 128 << 10
"""A node ends with the row that makes it longer than this.  With the longest row it still fits into a block."""
_AHEAD: Final = 32
_ROW_BYTES: Final = 96
"""Python needs about so much for a row besides its bytes."""
_CACHE_BYTES: Final = 64 << 20
_QUERY_BYTES_MAX: Final = 512 << 20
"""No message of queries needs so much of a table that a correct client has made."""
_END: Final = b"\xff" * (ID_BYTES + 1)
_NO_ENTRY: Final = pack_entry(0, 0, 0)
_READ_ONLY: Final = pack((int(nfsstat3.NFS3ERR_ROFS), None, ()))


class Forged(OSError):
    """A snapshot has something that no correct client writes."""

    def __init__(self) -> None:
        super().__init__(errno.EIO, "this snapshot makes no sense, so no correct client took it: use an older one")


class Node(NamedTuple):
    """A node's keys ascend."""

    keys: list[bytes]
    values: list[bytes]
    size: int


def parse_node_untrusted(plain: bytes, depth: int) -> Node:
    """Raises Forged."""
    try:
        rows = [(key, value) for key, value in msgpack.unpackb(plain)]
    except (ValueError, TypeError):
        raise Forged from None
    if not rows or not all(type(key) is type(value) is bytes and len(key) > ID_BYTES for key, value in rows):
        raise Forged
    keys, values = [key for key, _ in rows], [value for _, value in rows]
    if any(a >= b for a, b in pairwise(keys)) or (depth and any(len(name) != NAME_BYTES for name in values)):
        raise Forged
    return Node(keys, values, len(plain) + _ROW_BYTES * len(rows))


class Builder:
    """A builder makes a table of rows that come in order.  It holds one unfinished node of each level."""

    def __init__(self, store: Callable[[bytes], bytes]) -> None:
        """``store`` gets each node and returns its name."""
        self._store = store
        self._open: list[list[Row]] = []
        self._sizes: list[int] = []
        self.leaves: list[Row] = []
        """The first key and the name of each finished leaf below the top."""

    def is_between_leaves(self) -> bool:
        """Return whether the next row begins a leaf.  An existing leaf may then be added at depth 1."""
        return not (self._open and self._open[0])

    def add(self, key: bytes, value: bytes, depth: int = 0) -> None:
        if depth == 1:
            self.leaves.append((key, value))
        while depth >= len(self._open):
            self._open.append([])
            self._sizes.append(0)
        self._open[depth].append((key, value))
        self._sizes[depth] += len(key) + len(value) + 8
        is_cut = (crc32(key) >> _CUT_BITS * depth) % (1 << _CUT_BITS) == 0 and len(self._open[depth]) >= _ROWS_MIN
        if is_cut or self._sizes[depth] > _NODE_BYTES:
            self._close(depth)

    def finish(self) -> tuple[int, bytes]:
        """Return the depth and the name of the top."""
        depth = 0
        while depth < len(self._open) - 1:
            self._close(depth)
            depth += 1
        return depth, self._store(msgpack.packb(self._open[depth]))

    def _close(self, depth: int) -> None:
        if rows := self._open[depth]:
            self._open[depth], self._sizes[depth] = [], 0
            self.add(rows[0][0], self._store(msgpack.packb(rows)), depth + 1)


NodeSource = Callable[[int, bytes], Node]


class _NotFetched(Exception):
    """A method cannot wait.  So the node that it needs is fetched, and it runs again."""


class TableView:
    """This implements ObjectView on the nodes that are at hand."""

    def __init__(self, obj: int, top: tuple[int, bytes], node: NodeSource) -> None:
        self._id, self._top, self._node = obj.to_bytes(ID_BYTES), top, node

    def get(self, key: bytes) -> bytes | None:
        try:
            return next((value for _, value in self.scan(key, key + b"\0")), None)
        except _NotFetched:
            if key.startswith(ENTRY_ROWS):  # A listing goes on with a stand-in, to find all that it lacks in one run.
                return _NO_ENTRY
            raise

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[Row]:
        rows = self._below(*self._top, (b"", _END), self._id + start, self._id + (stop or b"\xff"))
        return ((key[ID_BYTES:], value) for key, value in rows)

    def put(self, key: bytes, value: bytes) -> None:  # noqa: ARG002
        raise OperationRefused("a query writes nothing")

    def delete(self, key: bytes) -> None:
        self.put(key, b"")

    def _below(self, depth: int, name: bytes, bounds: Row, start: bytes, stop: bytes) -> Iterator[Row]:
        """Yield rows.  A node must lie between its neighbours, so none is met twice and no table is endless."""
        keys, values, _ = self._node(depth, name)
        if keys[0] < bounds[0] or keys[-1] >= bounds[1]:
            raise Forged
        first = max(0, bisect_right(keys, start) - 1) if depth else bisect_left(keys, start)
        for at in range(first, bisect_left(keys, stop)):
            if depth:
                end = keys[at + 1] if at + 1 < len(keys) else bounds[1]
                try:
                    yield from self._below(depth - 1, values[at], (keys[at], end), start, stop)
                except _NotFetched:  # The next nodes of a long scan are fetched along with it.
                    for name_after in values[at + 1 : min(at + _AHEAD, bisect_left(keys, stop))]:
                        with suppress(_NotFetched):
                            self._node(depth - 1, name_after)
                    raise
            else:
                yield keys[at], values[at]


class Frozen:
    """This implements QueryUpdate on a table, with the replicas' own query methods.  Queries raise OSError."""

    def __init__(self, servers: Servers, seal: Seal, depth: int, top: bytes) -> None:
        self._servers, self._seal, self._top = servers, seal, (depth, top)
        self._cache: OrderedDict[tuple[int, bytes], Node] = OrderedDict()
        self._cached_bytes = 0

    async def query(self, *calls: Call) -> list[Answer]:
        await trio.lowlevel.checkpoint()
        answers: dict[int, bytes] = {}
        fetched_bytes = 0
        lacking: list[tuple[int, bytes]] = []
        held: dict[tuple[int, bytes], Node] = {}  # The cache may forget a node before the last run.

        def node(depth: int, name: bytes) -> Node:
            if (found := held.get((depth, name)) or self._cache.get((depth, name))) is None:
                lacking.append((depth, name))
                raise _NotFetched
            held[depth, name] = found
            return found

        while len(answers) < len(calls):
            lacking.clear()
            for place in [place for place in range(len(calls)) if place not in answers]:
                before = len(lacking)
                try:
                    answer = self._run(calls[place], node)
                except Forged:
                    if len(lacking) == before:
                        raise
                if len(lacking) == before:
                    answers[place] = answer
            wanted = list(set(lacking))
            for start in range(0, len(wanted), _AHEAD):
                held |= (fetched := await self._fetch(wanted[start : start + _AHEAD]))
                if (fetched_bytes := fetched_bytes + sum(one.size for one in fetched.values())) > _QUERY_BYTES_MAX:
                    raise Forged
        for key, used in held.items():
            self._keep(key, used)
        return [Answer(answers[place]) for place in range(len(calls))]

    async def update(self, call: Call) -> bytes:  # noqa: ARG002
        return _READ_ONLY

    def _view(self, obj: int, node: NodeSource) -> TableView:
        return TableView(obj, self._top, node)

    def _run(self, call: Call, node: NodeSource) -> bytes:
        method, objects = REGISTRY.find(call.method, call.version), tuple(obj for obj, _ in call.objects)
        if method is None or method.kind is not MethodClass.QUERY:
            raise OperationRefused(f"{call.method} is no query")
        context = Context(
            objects, msgpack.unpackb(call.argument, use_list=False), call.credentials, 0, protocol=PROTOCOL
        )
        try:
            answer = method.body({obj: self._view(obj, node) for obj in objects}, context)
        except OSError:
            raise
        except Exception as error:  # A node is lacking, or the rows are such as no method has written.
            raise Forged from error
        return answer.answer if isinstance(answer, MethodFailed) else answer

    async def _fetch(self, wanted: list[tuple[int, bytes]]) -> dict[tuple[int, bytes], Node]:
        blocks = await self._servers.get([name for _, name in wanted])
        return {key: parse_node_untrusted(self._seal.open(b), key[0]) for key, b in zip(wanted, blocks, strict=True)}

    def _keep(self, key: tuple[int, bytes], node: Node) -> None:
        if self._cache.pop(key, None) is None:
            self._cached_bytes += node.size
        self._cache[key] = node
        while self._cached_bytes > _CACHE_BYTES:
            self._cached_bytes -= self._cache.popitem(last=False)[1].size
