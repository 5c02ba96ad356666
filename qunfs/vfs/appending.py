"""Keeping commits from falling between the parts into which a kernel cuts one append.

Nothing tells whether a part is the last, but its length can show that it is.  After any other, commits wait until
the program's call has returned, for a moment at most.
"""

from typing import Final

import trio

from qunfs.vfs.cheap_lock import may_give_up
from qunfs.vfs.open_file import OpenFile
from qunfs.vfs.reports import Reports

NEXT_PART_S: Final = 0.5
"""How long a kernel may take to send it."""
_LOOK_S: Final = 0.002
_PARTS_MAX: Final = 64
"""That a commit waits for: a stream of appends may never show an end."""


def note_append(file: OpenFile, halved: bool) -> None:
    """A part has come after which another may follow, or else the program's write is known to be over."""
    if (state := file.replicated) is not None:
        if state.halved is not None:
            state.halved.set()
        state.halved = trio.Event() if halved else None


async def report_whole(file: OpenFile, reports: Reports) -> None:
    """Take the lock when no append is half there, and tell what changed."""
    for waits_left in reversed(range(_PARTS_MAX)):
        async with file.lock:
            state = file.replicated
            if state is None or (part := state.halved) is None or not waits_left or state.has_returned():
                await reports.report(file)
                return
        with may_give_up(), trio.move_on_after(NEXT_PART_S):
            while not (part.is_set() or state.has_returned()):
                with trio.move_on_after(_LOOK_S):
                    await part.wait()
        if not part.is_set():
            note_append(file, False)
