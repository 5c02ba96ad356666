"""Written byte ranges, kept separately from the data that they overwrite."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping

from qunfs.net.blocks.names import BLOCK_BYTES

Run = tuple[int, bytes]
"""An offset and the bytes written there."""


class Patch:
    """The ranges written to one block, sorted and without overlaps."""

    __slots__ = ("_parts", "_starts")

    def __init__(self) -> None:
        self._starts: list[int] = []
        self._parts: list[bytes] = []

    @property
    def written(self) -> int:
        """The total length of the written ranges."""
        return sum(map(len, self._parts))

    def write(self, start: int, data: bytes) -> None:
        end = start + len(data)
        first = bisect_left(self._starts, start)
        last = bisect_left(self._starts, end)
        starts = [start]
        parts = [data]
        if last:  # Keep what the last part that starts before ``end`` has beyond it.
            tail = self._parts[last - 1][end - self._starts[last - 1] :]
            if tail:
                starts.append(end)
                parts.append(tail)
        if first:  # Cut off the part before ``start`` where the new one begins.
            self._parts[first - 1] = self._parts[first - 1][: start - self._starts[first - 1]]
        self._starts[first:last] = starts
        self._parts[first:last] = parts

    def covers(self, start: int, end: int) -> bool:
        """Return whether every byte from ``start`` to ``end`` has been overwritten."""
        return sum(len(part) for _, part in self._within(start, end)) >= end - start

    def over(self, old: bytes, start: int, end: int, origin: int = 0) -> bytes:
        """Return a range of the block with the patch applied.  ``old`` is the old data from offset ``origin`` on."""
        parts = []
        for at, part in self._within(start, end):
            parts += [_padded(old, start - origin, at - origin), part]
            start = at + len(part)
        parts.append(_padded(old, start - origin, end - origin))
        # Without the empty parts, join() returns a single part without copying it.
        return b"".join(filter(None, parts))

    def runs(self) -> list[Run]:
        """Return the written ranges, with adjacent ones joined."""
        runs: list[tuple[int, list[bytes]]] = []
        end = -1
        for start, part in zip(self._starts, self._parts, strict=True):
            if start != end:
                runs.append((start, []))
            runs[-1][1].append(part)
            end = start + len(part)
        return [(start, b"".join(parts)) for start, parts in runs]

    def _within(self, start: int, end: int) -> Iterator[Run]:
        for place in range(max(0, bisect_right(self._starts, start) - 1), bisect_left(self._starts, end)):
            at = self._starts[place]
            if part := self._parts[place][max(0, start - at) : end - at]:
                yield max(at, start), part


def write(patches: dict[int, Patch], offset: int, data: bytes) -> None:
    """Record a write at a file offset in ``patches``, which maps each changed block's index to its patch."""
    done = 0
    for index, start, end in ranges(offset, offset + len(data)):
        patches.setdefault(index, Patch()).write(start, data[done : done + end - start])
        done += end - start


def patches_of(runs: Iterable[Run]) -> dict[int, Patch]:
    """Return the patches, by block index, for a sequence of writes.  Later writes overwrite earlier ones."""
    patches: dict[int, Patch] = {}
    for offset, data in runs:
        write(patches, offset, data)
    return patches


def runs_of(patches: Mapping[int, Patch]) -> list[Run]:
    """Return the patches as writes in order of file offset.  No write crosses a block boundary."""
    return [(index * BLOCK_BYTES + at, data) for index in sorted(patches) for at, data in patches[index].runs()]


def layered(lower: Mapping[int, Patch], upper: Mapping[int, Patch]) -> dict[int, Patch]:
    """Return the patches that result from applying ``upper`` over ``lower``.  Neither argument is modified."""
    both = {index: patches_of(lower[index].runs() + upper[index].runs())[0] for index in lower.keys() & upper.keys()}
    return {**lower, **upper, **both}


def ranges(start: int, end: int) -> Iterator[tuple[int, int, int]]:
    """Split a byte range of a file into blocks.  Yield each block's index, and the start and end within it."""
    while start < end:
        index, within = divmod(start, BLOCK_BYTES)
        length = min(BLOCK_BYTES - within, end - start)
        yield index, within, within + length
        start += length


def _padded(block: bytes, start: int, end: int) -> bytes:
    return block[start:end].ljust(end - start, b"\0")
