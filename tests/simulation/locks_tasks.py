"""A client process with tasks: the runtime and the update core of a locker, on the simulator's clock and network."""

import math
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from dataclasses import dataclass
from functools import partial
from types import coroutine
from typing import Any, Final

from qunfs.client.delegation.holder import Holder
from qunfs.client.locks.interfaces import ClockReading
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from tests.simulation.files import FilesWorld
from tests.simulation.stalling import Stalling

LATE_S: Final = 0.7
"""Timers are late by up to so much, as on a busy machine.  That spares a run most of its polls."""

Task = Coroutine[Any, Any, None]


@dataclass(eq=False)
class _Wait:
    signal: Signal
    seconds: float
    wake: Callable[[], None] | None = None
    """None once it has been called."""

    def end(self) -> None:
        wake = self.wake
        self.wake = None
        if wake is not None:
            wake()


class Signal:
    """Once set, it stays so."""

    def __init__(self) -> None:
        self.is_set = False
        self.waits: list[_Wait] = []

    def set(self) -> None:
        self.is_set = True
        while self.waits:
            self.waits.pop(0).end()

    @coroutine
    def wait(self, seconds: float) -> Generator[_Wait, None, bool]:
        yield _Wait(self, seconds)
        return self.is_set


class Process(Stalling):
    """Its tasks wait for signals, or for what :class:`tests.simulation.files.Core` asks for."""

    MACHINE = Holder
    BUFFERS = (4, 100, 100)

    def __init__(self, world: FilesWorld, index: int, incarnation: int) -> None:
        super().__init__(world, index, incarnation, 0)
        self.tasks = 0
        self._ready: deque[Callable[[], None]] = deque()
        self._asking: dict[int, Task] = {}

    def idle(self) -> bool:
        return not self.tasks

    def spawn(self, task: Callable[[], Task]) -> None:
        self.tasks += 1
        self._ready.append(lambda: self._resume_task(task()))

    def begin(self, task: Callable[[], Task]) -> None:
        """Spawn a task from outside."""
        self.spawn(task)
        self._when_awake(self._settle)

    def _resume_task(self, task: Task, answer: object = None, error: Exception | None = None) -> None:
        try:
            asked = task.send(answer) if error is None else task.throw(error)
        except StopIteration:
            self.tasks -= 1
            return
        if isinstance(asked, _Wait):
            self._wait(task, asked)
            return
        for call in (asked,) if isinstance(asked, Call) else asked:
            self.world.meet(call.objects)
        self._asking[self.ask_update(asked) if isinstance(asked, Call) else self.ask_queries(asked)] = task

    def _wait(self, task: Task, wait: _Wait) -> None:
        wait.wake = partial(self._ready.append, partial(self._resume_task, task))
        if wait.signal.is_set:
            wait.end()
            return
        wait.signal.waits.append(wait)
        if wait.seconds < math.inf:
            seconds = (wait.seconds + min(LATE_S, 7 * wait.seconds)) / self._rate
            self.world.clock.after(seconds, partial(self._when_awake, self._time_out, wait))

    def _time_out(self, wait: _Wait) -> None:
        wait.end()
        self._settle()

    def _complete(self, completion: Completion) -> None:
        task = self._asking.pop(completion.ticket)
        self._ready.append(partial(self._resume_task, task, completion.result, completion.error))

    def _settle(self) -> None:
        super()._settle()
        while self._ready and self.up:
            self._ready.popleft()()
            super()._settle()


class Runtime:
    """What a locker sees of its process."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self.spawn = process.spawn
        self.signal = Signal

    def now(self) -> ClockReading:
        return ClockReading(self._process.now(), self._process.wall_ns())

    def warn(self, line: str) -> None:
        self._process.world.trace(f"{self._process.address} logs: {line}")


async def sleep(seconds: float) -> None:
    await Signal().wait(seconds)
