"""``qunfs.fuse_client.reopening`` of the releases.  Nothing in this project uses it."""

import errno
import functools
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, Final, ParamSpec, TypeVar

import pyfuse3
import trio

from qunfs.base.recent import remember
from qunfs.compat.old_kernel_sizes import KernelSizes
from qunfs.vfs.open_file import OpenFile

P = ParamSpec("P")
T = TypeVar("T")

TURN_S: Final = 1.0
"""How long to wait for a thread to come again.  It may have been killed."""
WAIT_S: Final = 2 * TURN_S
"""How long an open waits for the turns of others, all together."""

_retrying: Final[OrderedDict[int, bool]] = OrderedDict()
"""The threads that have got ESTALE since their last open."""


def part_of_open(handler: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """For the handlers of all requests that an open(2) can make."""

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
    """To be asked once for each open.  Threads outside the mount's pid namespace are all 0, so nobody can tell."""
    return not _retrying.pop(thread, False) and thread != 0


@dataclass(eq=False, slots=True)
class _Turn:
    """From a thread's ESTALE to its next open."""

    thread: int
    file: OpenFile
    size: int
    changes: int
    owes_void: bool = False
    has_come: bool = False
    over: trio.Event = field(default_factory=trio.Event)


class NoReopenings:
    """For a mount with local contents, whose open files nobody else makes longer."""

    def __init__(self, void: Callable[[int], None]) -> None:
        self.void: Final = void

    def looks_up(self, _place: tuple[int, bytes], _thread: int) -> bool:
        return False

    def not_found(self, place: tuple[int, bytes], thread: int) -> None: ...

    def arrived(self, obj: int, thread: int) -> None: ...

    async def require_size(self, file: OpenFile, thread: int) -> None: ...


class Reopenings:
    """Those under way at a mount."""

    def __init__(self, sizes: KernelSizes, void: Callable[[int], None], nursery: trio.Nursery) -> None:
        self._sizes, self._void, self._nursery = sizes, void, nursery
        self._turns: dict[int, _Turn] = {}
        self._missed: OrderedDict[int, tuple[int, bytes]] = OrderedDict()
        """By thread, the directory and name at which its second attempt seems to have ended."""

    def void(self, obj: int) -> None:
        """Now, or when the turn is over.  A read must not wait for that: it has pages locked that the thread needs."""
        if obj in self._turns:
            self._turns[obj].owes_void = True
        else:
            self._void(obj)

    def looks_up(self, place: tuple[int, bytes], thread: int) -> bool:
        """Whether it takes fresh attributes: something else has used up the second attempt of the thread's open."""
        if self._missed.pop(thread, None) == place:  # the kernel asks twice for a name that it knew
            remember(_retrying, thread, True)
        return thread != 0 and thread in _retrying and not self._turns_of(thread)

    def not_found(self, place: tuple[int, bytes], thread: int) -> None:
        """No open is going to follow a lookup."""
        if _retrying.pop(thread, False):
            remember(self._missed, thread, place)
        for turn in self._turns_of(thread):
            self._end(turn)

    def arrived(self, obj: int, thread: int) -> None:
        """An open of a thread's has come, so the kernel is done with the answers that it got before."""
        self._missed.pop(thread, None)
        for turn in self._turns_of(thread):
            turn.has_come = turn.file.object == obj
            self._end(turn)

    async def require_size(self, file: OpenFile, thread: int) -> None:
        """Return when the kernel has the size that an open has just learned, or a later one; else raise ESTALE."""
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
        """Wait until it is nobody's turn, or until one has succeeded that began after this call."""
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
        """A write on this mount makes the kernel throw answers away too, and cannot be held back."""
        obj, was_written = turn.file.object, turn.file.dirty or turn.file.changes != turn.changes
        del self._turns[obj]
        if turn.has_come and not was_written and self._sizes.likely(obj) == turn.size:
            self._sizes.certain(obj, turn.size)
        if turn.owes_void:
            self._void(obj)
        turn.over.set()
