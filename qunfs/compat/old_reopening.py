"""The module ``qunfs.fuse_client.reopening`` of earlier releases. qunfs itself does not use it.

It fails an open with ESTALE so that the kernel refetches the file's size and retries.  The time from that ESTALE to the
thread's retry is the thread's *turn*.  Other opens of the file wait for it to end.
"""

import errno
import functools
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final, ParamSpec, TypeVar

import pyfuse3
import trio

from qunfs.base.bounded_dict import remember
from qunfs.compat.old_kernel_sizes import KernelSizes
from qunfs.vfs.open_file import OpenFile

P = ParamSpec("P")
T = TypeVar("T")

TURN_S: Final = 1.0
"""Timeout for a thread to retry its open.  The thread may have been killed."""
WAIT_S: Final = 2 * TURN_S
"""Maximum total time that an open waits for other threads' retries."""

_retrying: Final[OrderedDict[int, bool]] = OrderedDict()
"""The threads that have received ESTALE since their last open."""


def part_of_open(handler: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Wrap the handler of a request that an open(2) can cause, to record which threads receive ESTALE."""

    @functools.wraps(handler)
    async def noting(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return await handler(*args, **kwargs)
        except pyfuse3.FUSEError as error:
            if error.errno == errno.ESTALE and isinstance(args[-1], pyfuse3.RequestContext):
                remember(_retrying, args[-1].pid, True)
            raise

    return noting


def is_first_attempt(thread: int) -> bool:
    """Return whether a thread's open is not a retry after ESTALE.  Call this once for each open.

    Threads outside the mount's pid namespace all have id 0, so for them the result is always False.
    """
    return not _retrying.pop(thread, False) and thread != 0


@dataclass(eq=False, slots=True)
class _Turn:
    """The period from a thread's ESTALE to the retry of its open."""

    thread: int
    file: OpenFile
    size: int
    changes: int
    owes_void: bool = False
    has_come: bool = False
    over: trio.Event = field(default_factory=trio.Event)


class NoReopenings:
    """A no-op ``Reopenings`` for mounts whose file data is local, so that no other client can extend an open file."""

    def __init__(self, void: Callable[[int], None]) -> None:
        self.void: Final = void

    def looks_up(self, _place: tuple[int, bytes], _thread: int) -> bool:
        return False

    def not_found(self, place: tuple[int, bytes], thread: int) -> None: ...

    def arrived(self, obj: int, thread: int) -> None: ...

    async def require_size(self, file: OpenFile, thread: int) -> None: ...


class Reopenings:
    """The opens on a mount that were failed with ESTALE and are about to be retried."""

    def __init__(self, sizes: KernelSizes, void: Callable[[int], None], nursery: trio.Nursery) -> None:
        self._sizes, self._void, self._nursery = sizes, void, nursery
        self._turns: dict[int, _Turn] = {}
        self._missed: OrderedDict[int, tuple[int, bytes]] = OrderedDict()
        """Map from a thread to the directory and name whose failed lookup seems to have ended the retry of its open."""

    def void(self, obj: int) -> None:
        """Invalidate a file's attributes in the kernel, now or after the pending retry of its open.

        A read must not wait for that retry, because it holds page locks that the retrying thread needs.
        """
        if obj in self._turns:
            self._turns[obj].owes_void = True
        else:
            self._void(obj)

    def looks_up(self, place: tuple[int, bytes], thread: int) -> bool:
        """Return whether a lookup needs fresh attributes, as the kernel's one ESTALE retry of the open is used up."""
        if self._missed.pop(thread, None) == place:  # The kernel looks a name up twice if it had the name cached.
            remember(_retrying, thread, True)
        return thread != 0 and thread in _retrying and not self._turns_of(thread)

    def not_found(self, place: tuple[int, bytes], thread: int) -> None:
        """Record a failed lookup, which no open will follow."""
        if _retrying.pop(thread, False):
            remember(self._missed, thread, place)
        for turn in self._turns_of(thread):
            self._end(turn)

    def arrived(self, obj: int, thread: int) -> None:
        """Record that a thread's OPEN has arrived, so the kernel has processed the earlier replies to that thread."""
        self._missed.pop(thread, None)
        for turn in self._turns_of(thread):
            turn.has_come = turn.file.object == obj
            self._end(turn)

    async def require_size(self, file: OpenFile, thread: int) -> None:
        """Ensure that the kernel has the file's current size, raising ESTALE if the open can still be retried."""
        obj, can_retry = file.object, is_first_attempt(thread)
        if file.draft is None or (obj in self._turns and await self._others_bring_it(obj)):
            return
        if not self._sizes.may_differ(obj, file.size):
            return
        self._void(obj)
        if can_retry:
            self._turns[obj] = turn = _Turn(thread, file, file.size, file.changes)
            self._nursery.start_soon(self._limit, turn)
            raise pyfuse3.FUSEError(errno.ESTALE)

    async def _others_bring_it(self, obj: int) -> bool:
        """Wait for other threads' retries of an open.  Return whether one that began after this call has succeeded."""
        with trio.move_on_after(WAIT_S):
            await self._turns[obj].over.wait()
            while later := self._turns.get(obj):
                await later.over.wait()
                if later.has_come:
                    return True
        if obj in self._turns:
            self._end(self._turns[obj])
        return False

    def _turns_of(self, thread: int) -> list[_Turn]:
        return [turn for turn in self._turns.values() if turn.thread == thread]

    async def _limit(self, turn: _Turn) -> None:
        with trio.move_on_after(TURN_S):
            await turn.over.wait()
        if not turn.over.is_set():
            self._end(turn)

    def _end(self, turn: _Turn) -> None:
        """Finish the retry of an open, and record the kernel's file size as certain unless it was written meanwhile.

        A write on this mount also makes the kernel discard the attributes in replies, and cannot be deferred.
        """
        obj, was_written = turn.file.object, turn.file.dirty or turn.file.changes != turn.changes
        del self._turns[obj]
        if turn.has_come and not was_written and self._sizes.likely(obj) == turn.size:
            self._sizes.certain(obj, turn.size)
        if turn.owes_void:
            self._void(obj)
        turn.over.set()
