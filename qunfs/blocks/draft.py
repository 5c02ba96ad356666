"""A file as one client sees it: a version that the servers have, and the ranges that were written over it since.

Only written bytes are kept, so they can be laid over any later version just as well.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final, NamedTuple

import trio

from qunfs.blocks import tree
from qunfs.blocks.names import BLOCK_BYTES
from qunfs.blocks.vault import Batch, Vault

_FETCHED_TOGETHER: Final = 32
_RANGE_BYTES: Final = 128
"""The memory that a range takes besides its bytes."""


class Version(NamedTuple):
    """Contents that the servers have."""

    root: bytes = b""
    size: int = 0


class Patch:
    """What was written into one block: ranges in order, none of which overlap."""

    __slots__ = ("_parts", "_starts")

    def __init__(self) -> None:
        self._starts: list[int] = []
        self._parts: list[bytes] = []

    def write(self, start: int, data: bytes) -> None:
        end = start + len(data)
        first, last = bisect_left(self._starts, start), bisect_left(self._starts, end)
        starts, parts = [start], [data]
        if last and (tail := self._parts[last - 1][end - self._starts[last - 1] :]):
            starts.append(end)
            parts.append(tail)
        if first:
            self._parts[first - 1] = self._parts[first - 1][: start - self._starts[first - 1]]
        self._starts[first:last], self._parts[first:last] = starts, parts

    def covers(self, start: int, end: int) -> bool:
        """Whether nothing of the old block shows in a range."""
        return sum(len(part) for _, part in self._within(start, end)) >= end - start

    def over(self, old: bytes, start: int, end: int) -> bytes:
        """A range of the block."""
        pieces = []
        for at, part in self._within(start, end):
            pieces += [_padded(old, start, at), part]
            start = at + len(part)
        pieces.append(_padded(old, start, end))
        return b"".join(filter(None, pieces))  # a single piece is not copied

    def _within(self, start: int, end: int) -> Iterator[tuple[int, bytes]]:
        for place in range(max(0, bisect_right(self._starts, start) - 1), bisect_left(self._starts, end)):
            at = self._starts[place]
            if part := self._parts[place][max(0, start - at) : end - at]:
                yield max(at, start), part


class Draft:
    """Reads may run beside anything.  Nothing may be written from :meth:`store` until :meth:`begin_at`."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self.begin_at(Version())

    def begin_at(self, base: Version) -> None:
        """Forget what was written."""
        self.base = base
        self._patches: dict[int, Patch] = {}
        self.stored = base
        """What :meth:`store` has last made of it."""
        self.end = 0
        """Of what was written."""
        self.held = 0
        """The memory that it takes, at most."""

    @property
    def size(self) -> int:
        return max(self.base.size, self.end)

    @property
    def weight(self) -> int:
        """The memory that it takes to store what was written: one byte changes a whole block."""
        return max(self.held, len(self._patches) * BLOCK_BYTES)

    def write(self, offset: int, data: bytes) -> None:
        done = 0
        for index, start, end in _ranges(offset, offset + len(data)):
            self._patches.setdefault(index, Patch()).write(start, data[done : done + end - start])
            done += end - start
            self.end = max(self.end, offset + done)
        self.held += len(data) + _RANGE_BYTES

    async def read(self, offset: int, count: int) -> bytes:
        """Bytes from an offset; fewer only at the end.  Raises OSError."""
        base, patches = self.base, self._patches
        ranges = _ranges(offset, min(offset + count, self.size))
        return b"".join([await self._range(base, patches.get(index), index, *within) for index, *within in ranges])

    async def _range(self, base: Version, patch: Patch | None, index: int, start: int, end: int) -> bytes:
        if patch is None:
            name = await tree.name_at(self._vault, base.root, index)
            return (await self._vault.part(name, start, end)).ljust(end - start, b"\0")
        old = b""
        if _shows_through(base, patch, index, start, end):
            old = await self._vault.get(await tree.name_at(self._vault, base.root, index))
        return patch.over(old, start, end)

    async def prefetch(self, indices: range | list[int]) -> None:
        """Bring blocks into the cache.  Raises OSError."""
        root = self.base.root
        await self._vault.prefetch([await tree.name_at(self._vault, root, index) for index in indices])

    async def let_go(self, indices: range) -> None:
        """Tell the cache that a stream has passed blocks, but for those that a commit needs.  Raises OSError."""
        for index in indices:
            if index not in self._patches:
                self._vault.cache.let_go(await tree.name_at(self._vault, self.base.root, index))

    async def store(
        self, size: int | None = None, *, cached: bool = True, whole: dict[int, bytes] | None = None
    ) -> Version:
        """Have the servers keep the file as it is here, cut or extended to ``size``.  Raises OSError.

        ``whole`` gets the names of the blocks that owe nothing to the base, and saves a further attempt sending them.
        """
        names = dict(whole or {})
        base, batch = self.base, Batch(self._vault)
        size = self.size if size is None else size
        changed = [index for index in sorted(self._patches) if index * BLOCK_BYTES < size and index not in names]
        for done, index in enumerate(changed):
            if done % _FETCHED_TOGETHER == 0 and len(changed) > 1:
                following = changed[done : done + _FETCHED_TOGETHER]
                await self.prefetch([i for i in following if _shows_through(base, self._patches[i], i, 0, BLOCK_BYTES)])
            if done:
                await trio.lowlevel.checkpoint()  # sealing takes a while, and other requests must not wait for all
            length = min(BLOCK_BYTES, size - index * BLOCK_BYTES)
            names[index] = batch.add(await self._range(base, self._patches[index], index, 0, length), cached=cached)
        root = await tree.truncated(batch, base.root, size) if size < base.size else base.root
        root = await tree.replaced(batch, root, names)
        await batch.store()
        if whole is not None:
            whole.update({index: names[index] for index in changed if self._patches[index].covers(0, BLOCK_BYTES)})
        self.stored = Version(root if size else b"", size)
        return self.stored


def _shows_through(base: Version, patch: Patch, index: int, start: int, end: int) -> bool:
    end = min(end, base.size - index * BLOCK_BYTES)
    return start < end and not patch.covers(start, end)


def _ranges(start: int, end: int) -> Iterator[tuple[int, int, int]]:
    """A range of a file as index, start and end for each block."""
    while start < end:
        index, within = divmod(start, BLOCK_BYTES)
        length = min(BLOCK_BYTES - within, end - start)
        yield index, within, within + length
        start += length


def _padded(block: bytes, start: int, end: int) -> bytes:
    return block[start:end].ljust(end - start, b"\0")
