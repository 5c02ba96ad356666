"""Writes of local contents that bypass the kernel's pages, for whoever creates a file only to write it.

Through the pages, the kernel would cut a write in two and ask for the file's capabilities before each.  But pages that
others have read meanwhile do not get the bytes, so they are dropped before the writer goes on.
"""

from collections.abc import Awaitable, Callable

from qunfs.vfs.open_file import Handle, OpenFile


class DirectWrites:
    """Of one mount; ``drop`` has the kernel write back and forget a file's pages."""

    def __init__(self, drop: Callable[[Handle], Awaitable[None]]) -> None:
        self._drop = drop
        self._under_way: list[tuple[OpenFile, int, bytes]] = []
        """The writes that wait for that."""

    async def outdating(self, handle: Handle, offset: int, data: bytes, writing: Awaitable[int]) -> int:
        """Await a write of a direct handle."""
        written, file = await writing, handle.file
        if file.is_paged or any(other is file for other, _, _ in self._under_way):
            file.is_paged, write = False, (file, offset, data[:written])
            self._under_way.append(write)
            try:
                await self._drop(handle)
            finally:
                self._under_way.remove(write)
        return written

    def brought_up_to_date(self, file: OpenFile, offset: int, pages: bytes) -> bytes:
        """Pages of a mapping, which come back whole and would undo the write for which they are dropped."""
        for other, at, data in self._under_way:
            first, end = max(offset, at), min(offset + len(pages), at + len(data))
            if other is file and first < end:
                pages = pages[: first - offset] + data[first - at : end - at] + pages[end - offset :]
        return pages
