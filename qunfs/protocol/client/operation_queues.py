"""The queues in which one client's operations wait for each other, so that the client never contends with itself.

Each object has a FIFO queue, and an operation goes on when it is first in the queues of all its objects.  It joins them
all in one step, so two operations that do so are in the same order in every queue that they share, and cannot deadlock.

These queues are local to the client.  :mod:`.queueing` is about the replicas' queue, which orders different clients.
"""

from collections import deque
from typing import Final

from qunfs.protocol.client.context import Running
from qunfs.protocol.client.phase import Phase
from qunfs.protocol.model.call import Call


class RunningOperation:
    """An operation in progress."""

    __slots__ = (
        "began",
        "call",
        "group",
        "has_asked",
        "last_phase",
        "members",
        "phase",
        "queued",
        "run",
        "ticket",
        "waits_for_buffers",
        "waits_for_queue",
        "wake_at",
        "was_overtaken",
        "without_method",
    )

    def __init__(self, ticket: int, run: Running, began: float) -> None:
        self.ticket: Final = ticket
        self.run: Final = run
        self.began: Final = began
        self.phase: Phase | None = None
        """The round trip for which the operation is waiting, if any."""
        self.last_phase: Phase | None = None
        """Like ``phase``, but kept during the pause before a retry."""
        self.was_overtaken = False
        """True if the replies to the last update or repair request showed a newer record of another client."""
        self.without_method = 0
        """Bitmap of the servers that refused the last attempt at an update because they lack its method."""
        self.wake_at: float | None = None
        """The end of the operation's pause, if it is in one."""
        self.queued: tuple[int, ...] = ()
        """The objects in whose queues the operation is."""
        self.waits_for_queue = False
        self.waits_for_buffers = True
        self.call: Call | None = None
        """The call, if this is an update that a caller has submitted."""
        self.has_asked = False
        """True once the operation has started a round trip."""
        self.members: list[RunningOperation] = []
        """For a group, the updates that it sends.  Their own generators are never resumed."""
        self.group: RunningOperation | None = None
        """For a member, the group that sends it."""


class OperationQueues:
    """A FIFO queue of operations for each object that is in use."""

    def __init__(self) -> None:
        self.by_object: Final[dict[int, list[RunningOperation]]] = {}
        """Map from object to its queue, which is never empty.  Callers must not modify it."""
        self.ready: Final[deque[RunningOperation]] = deque()
        """The operations that had to wait and are now first in all their queues.  The client resumes them."""

    def enter(self, work: RunningOperation, objects: tuple[int, ...]) -> bool:
        """Join the queues of all the objects at once, and return whether the operation is first in all its queues."""
        for obj in objects:
            queue = self.by_object.get(obj)
            if queue is None:
                self.by_object[obj] = [work]
            else:
                queue.append(work)
        work.queued += objects
        return self._is_first(work)

    def _is_first(self, work: RunningOperation) -> bool:
        for obj in work.queued:  # noqa: SIM110 - faster than all() with a generator
            if self.by_object[obj][0] is not work:
                return False
        return True

    def leave(self, work: RunningOperation, only: int = 0) -> None:
        """Leave the queue of the object ``only``, or all queues if that is 0.  Others may become ready."""
        if not work.queued or (only and only not in work.queued):
            return
        left = [only] if only else list(work.queued)
        work.queued = tuple([obj for obj in work.queued if obj not in left])
        for obj in left:
            queue = self.by_object[obj]
            queue.remove(work)
            if not queue:
                del self.by_object[obj]
        for obj in left:
            if obj not in self.by_object:
                continue
            first = self.by_object[obj][0]
            if first.waits_for_queue and self._is_first(first):
                first.waits_for_queue = False
                self.ready.append(first)

    def replace_members(self, group: RunningOperation) -> None:
        """Take a group's members out of their queues, and put the group at the front in their place."""
        for member in group.members:
            for obj in member.queued:
                self.by_object[obj].remove(member)
            member.queued = ()
        for obj in group.queued:
            self.by_object[obj].insert(0, group)
