"""Fails a write for which the block servers have no space: many programs never hear what close(2) says."""

import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from qunfs.blocks.names import BLOCK_BYTES
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.open_file import OpenFile

_PAGE_BYTES: Final = 4096
"""The least that a block takes."""
_SHARE: Final = 2
"""Drafts may hold this part of the space: other mounts hold some too, and liars may claim more than they have."""


class Gauge(Protocol):
    """What the block servers have said of their space."""

    def space(self) -> float:
        """The bytes that can still be stored."""

    def lack_of_space(self) -> OSError:
        """The error for what is more than that."""

    async def ask_for_space(self) -> None:
        """Have them say it anew."""


class Space:
    """Sets the drafts of a mount against the space.  Estimates only make it commit early; they fail no write."""

    def __init__(self, gauge: Gauge, files: Files, commit: Callable[[OpenFile], Awaitable[None]]) -> None:
        self._gauge, self._files, self._commit = gauge, files, commit
        self._has_asked = False
        self._weight = 0
        """At least that of all drafts; counted anew when it seems too much."""

    async def require(self, file: OpenFile, size: int) -> None:
        """Before a write, without the file's lock.  Raises OSError, and what a commit of the file raises."""
        if not self._has_asked and math.isinf(self._gauge.space()):
            await self._gauge.ask_for_space()
        self._has_asked = True
        weight, share = size + 2 * BLOCK_BYTES, self._gauge.space() / _SHARE  # it may touch a block at either end
        if self._weight + weight > share:
            self._weight = sum(other.draft.weight for other in self._files.all() if other.draft is not None)
        if self._weight + weight > share:
            await self._commit_all(file, within_appends=False)
            if not self._fits(size):
                await self._commit_all(file, within_appends=True)
                await self._gauge.ask_for_space()
            if not self._fits(size):
                raise self._gauge.lack_of_space()
        self._weight += weight

    async def _commit_all(self, file: OpenFile, *, within_appends: bool) -> None:
        """Only that shows what drafts take: zeros and blocks that are there already take nothing."""
        for other in self._files.all():
            state = other.replicated
            if state is not None and state.draft.held and within_appends == (state.halved is not None):
                with contextlib.suppress(*(() if other is file else (StatusError, OSError))):  # its writer will hear
                    await self._commit(other)

    def _fits(self, size: int) -> bool:
        held = sum(other.draft.held for other in self._files.all() if other.draft is not None)
        return held + max(size, _PAGE_BYTES) <= self._gauge.space()
