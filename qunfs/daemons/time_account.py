"""Divide the time for which a traced program waits for the mount among its requests, and among the causes.

Each event (a request, a reply, the start or end of a wait for servers) ends an interval.  The program's requests that
were in progress share that interval, so time is never counted twice, however many of them overlap.
"""

import ctypes
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio

from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.observing import CompletedOperation
from qunfs.fuse_client.binding.handlers import current
from qunfs.host.proc_files import read_proc

_KINDS: Final = {
    1: "lookup", 3: "getattr", 4: "setattr", 5: "readlink", 6: "symlink", 8: "mknod", 9: "mkdir", 10: "unlink",
    11: "rmdir", 12: "rename", 13: "link", 14: "open", 15: "read", 16: "write", 17: "statfs", 20: "fsync",
    21: "setxattr", 22: "getxattr", 23: "listxattr", 24: "removexattr", 25: "flush", 27: "opendir", 30: "fsyncdir",
    31: "getlk", 32: "setlk", 33: "setlkw", 35: "create", 39: "ioctl", 43: "fallocate", 44: "readdir", 45: "rename",
    46: "lseek", 47: "copy_file_range",
}  # fmt: skip
"""The names of the opcodes in linux/fuse.h."""
_REPLY: Final = 0
"""The value in place of an opcode by which the FUSE binding reports a reply."""
_RELEASES: Final = (18, 29)
"""RELEASE and RELEASEDIR, for which no program waits."""
_CONTENTION: Final = ("retries", "backoffs", "waits in queue", "recalls", "flushes awaited")
"""The client's counters that grow when another client holds up an operation."""
_CONTESTED_NS: Final = 1_000_000_000
"""How long an object counts as contended after an operation on it has met contention."""
_KERNEL_NS: Final = 25_000
"""How much of a thread's processor time before a request is taken for the kernel's work on that request."""
_BRIEF_NS: Final = 500_000
"""A thread that ran for longer between two requests has waited for a processor because of its own work."""

_accounts: Final[list[TimeAccount]] = []


@dataclass(slots=True)
class _Request:
    """A request of the traced program, and the measurements of the time before it that :func:`_transit` needs."""

    kind: str
    thread: int
    gap: int
    """The time before it during which the program had no request in progress."""
    busy: int
    """The part of that time in which the mount used a processor or waited for one, not counting others' requests."""


@dataclass(slots=True)
class _Wait:
    """A task's wait for servers.  Contention shows only at its end, so ``spent`` collects the time until then."""

    cause: str
    contention: int
    spent: int = 0


def _scheduled(thread: int | str) -> tuple[int, int]:
    """Return the nanoseconds for which a thread has run, and has waited for a processor.  They are 0 if unknown."""
    ran, queued, *_ = read_proc(f"/proc/{thread}/schedstat").split() or (0, 0)
    return int(ran), int(queued)


def _transit(request: _Request, ran: int, queued: int) -> int:
    """Estimate how much of the time before a request went into delivering the last reply and this request.

    The kernel does not say when a call began.  So this takes the time that the mount and the thread needed to get to
    run, and leaves out the thread's sleep and its own work, for which it ``ran`` and was ``queued``.
    """
    waking = queued if ran < _BRIEF_NS else 0
    own = max(0, ran - _KERNEL_NS) + queued - waking
    return max(0, min(request.gap - own, request.busy + waking + _KERNEL_NS))


class TimeAccount:
    """The times of one traced program, in nanoseconds.  ``is_traced`` says whether a thread belongs to it."""

    def __init__(self, is_traced: Callable[[int], bool], contention: Callable[[], int]) -> None:
        self._is_traced = is_traced
        self._contention = contention
        self._calls: Counter[str] = Counter()
        self._kinds: Counter[str] = Counter()
        self._causes: Counter[str] = Counter()
        self._written = 0
        self._contended = contention()
        """The count when the last wait ended.  An operation may raise it when it is submitted, before its own wait."""
        self._requests: dict[object, _Request] = {}
        self._of_others: set[object] = set()
        self._waits: dict[object, _Wait] = {}
        """Map from a task to its present wait.  ``_requests`` and ``_of_others`` are keyed by task too."""
        self._ended: _Wait | None = None
        """The wait that the last event has ended, for :meth:`completed`."""
        self._contested: dict[int, int] = {}
        """Map from an object on which an operation met contention to the time until which it counts as contended."""
        self._threads: dict[int, tuple[int, int]] = {}
        """Map from a thread to the last result of :func:`_scheduled` for it."""
        self._now, self._busy = self._clocks()
        self._idle_since = self._now
        self._busy_before = self._busy

    @staticmethod
    def _clocks() -> tuple[int, int]:
        """Return the time, and for how long the mount's event loop has used a processor or waited for one."""
        return time.monotonic_ns(), time.thread_time_ns() + _scheduled("self")[1]

    def arrived(self, task: object, opcode: int, thread: int, written: int) -> None:
        """Note a request, which ``task`` will serve."""
        self._advance()
        if opcode in _RELEASES:
            return
        if self._is_traced(thread):
            kind = _KINDS.get(opcode, "other")
            gap = 0 if self._requests else self._now - self._idle_since
            self._requests[task] = request = _Request(kind, thread, gap, self._busy - self._busy_before)
            self._calls[kind] += 1
            self._written += written
            if kind == "read":
                self._charge_transit(request)
        else:
            self._of_others.add(task)
        self._busy_before = self._busy

    def replied(self, task: object) -> None:
        """Note the reply to the request that ``task`` has served."""
        self._advance()
        self._of_others.discard(task)
        if request := self._requests.pop(task, None):
            self._idle_since = self._now
            self._busy_before = self._busy
            if request.kind != "read":  # /proc is exact only once the thread sleeps, which a reader may never do.
                self._charge_transit(request)

    def waits(self, task: object, cause: str | None) -> None:
        """Note that a task begins to wait for ``cause``, or with None that its wait has ended."""
        self._advance()
        wait = None
        if cause is not None:
            self._waits[task] = _Wait(cause, self._contended)
        elif wait := self._waits.pop(task, None):
            if wait.cause == "replicas":
                self._contended = self._contention()
                if self._contended > wait.contention:
                    wait.cause = "contention"
            self._causes[wait.cause] += wait.spent
        self._ended = wait

    def completed(self, operation: CompletedOperation) -> None:
        """Note the operation whose wait has just ended.

        No lease covers an object that others keep changing, so its queries count as contention too.
        """
        wait = self._ended
        self._ended = None
        call = operation.calls[0]
        obj = call.home or call.objects[0][0]
        if wait is None or operation.is_local:
            return
        if wait.cause == "contention":
            self._contested[obj] = self._now + _CONTESTED_NS
        elif wait.cause == "replicas" and operation.kind == "query" and self._now < self._contested.get(obj, 0):
            # ``Counter.update`` adds, so this moves the wait's time from one cause to the other.
            self._causes.update(replicas=-wait.spent, contention=wait.spent)

    def report(self) -> dict[str, Any]:
        """End the account, and return it for the tracer."""
        self._advance()
        for task in list(self._waits):
            self.waits(task, None)
        requests = {kind: (calls, self._kinds[kind]) for kind, calls in self._calls.items()}
        return {"requests": requests, "causes": +self._causes, "written": self._written}

    def _progress(self, thread: int) -> tuple[int, int]:
        """Return how long a thread has run, and has waited for a processor, since this was last asked."""
        before = self._threads.get(thread, (0, 0))
        now = _scheduled(thread)
        self._threads[thread] = now
        return max(0, now[0] - before[0]), max(0, now[1] - before[1])

    def _charge_transit(self, request: _Request) -> None:
        transit = _transit(request, *self._progress(request.thread))
        self._kinds[request.kind] += transit
        self._causes["kernel"] += transit

    def _advance(self) -> None:
        """Charge the interval since the last event, in equal shares, to the requests in progress.

        A request that waits for servers charges its share to that wait.  For any other, the time in which the mount was
        busy counts as processor time, and the rest goes to the likeliest cause of its sleep.
        """
        now, busy = self._clocks()
        passed = now - self._now
        working = busy - self._busy
        self._now = now
        self._busy = busy
        callers = {(request.kind, request.thread) for request in self._requests.values()}
        if len(callers) == 1:
            kind, thread = callers.pop()
            if kind == "read":  # The thread may run on while the kernel reads ahead, and that is no wait.
                passed = max(0, passed - sum(self._progress(thread)))
        for task, request in self._requests.items():
            share = passed // len(self._requests)
            self._kinds[request.kind] += share
            if wait := self._waits.get(task):
                wait.spent += share
                continue
            computing = min(share, working // len(self._requests))
            self._causes["processor"] += computing
            if request.kind == "setlkw":
                self._causes["locks"] += share - computing
            elif wait := self._awaited_indirectly():
                wait.spent += share - computing
            else:
                self._causes["other"] += share - computing

    def _awaited_indirectly(self) -> _Wait | None:
        """Return the wait that most likely holds up a sleeping request, such as that of a background block write."""
        waits = [wait for task, wait in self._waits.items() if task not in self._of_others and wait.cause != "locks"]
        return min(waits, key=lambda wait: wait.cause != "blocks", default=None)


def _on_message(opcode: int, thread: int, written: int) -> None:
    task = trio.lowlevel.current_task()
    for account in _accounts:
        if opcode == _REPLY:
            account.replied(task)
        else:
            account.arrived(task, opcode, thread, written)


_CALLBACK: Final = ctypes.CFUNCTYPE(None, ctypes.c_uint32, ctypes.c_uint32, ctypes.c_uint32)(_on_message)


def _on_wait(servers: str, begins: bool, is_short: bool) -> None:
    # The only long wait at the replicas is that for another mount's lock.
    cause = "locks" if servers == "replicas" and not is_short else servers
    for account in _accounts:
        account.waits(trio.lowlevel.current_task(), cause if begins else None)


@contextmanager
def accounting(is_traced: Callable[[int], bool], core: QuClient, blocks: BlockClient | None) -> Iterator[TimeAccount]:
    """Keep an account during the block.  The callbacks are installed only while there is one."""

    def contention() -> int:
        counters = core.statistics()
        return sum(counters.get(name, 0) for name in _CONTENTION)

    def install() -> None:
        current.observer = (ctypes.cast(_CALLBACK, ctypes.c_void_p).value or 0) if _accounts else 0
        core.on_wait = partial(_on_wait, "replicas") if _accounts else None
        if blocks is not None:
            blocks.on_wait = partial(_on_wait, "blocks") if _accounts else None

    account = TimeAccount(is_traced, contention)
    _accounts.append(account)
    core.observers.append(account.completed)
    install()
    try:
        yield account
    finally:
        _accounts.remove(account)
        core.observers.remove(account.completed)
        install()
