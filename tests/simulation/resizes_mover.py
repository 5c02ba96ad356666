"""The production mover runs under trio, whose clock is that of the simulation here."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any
from unittest import mock

import trio

from qunfs.protocol.client.context import Question
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.messages import Reply
from qunfs.protocol.model.operation import Credentials
from tests.simulation.resizes_clients import Process
from tests.simulation.resizes_servers import ServerSet

if TYPE_CHECKING:
    from tests.simulation.resizes import ResizeWorld


class SimulatedTime(trio.abc.Clock):
    """Whenever trio would sleep, the simulation goes on until a task has something to do."""

    def __init__(self, world: ResizeWorld) -> None:
        self._world = world
        self.is_running = self.is_wanted = False
        self._scope = trio.CancelScope()
        self._error: Exception | None = None

    def start_clock(self) -> None:
        """The simulation has its own beginning."""

    def current_time(self) -> float:
        return self._world.clock.now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        if not self.is_running:
            return 0.0
        clock = self._world.clock
        self.is_wanted = False
        clock.after(deadline - clock.now + 1e-9, lambda: None)
        try:
            self._world.until(lambda: self.is_wanted or clock.now >= deadline, "the mover")
        except Exception as error:  # Trio would take it for an error of its own.
            self._error = error
            self._scope.cancel()
        return 0.0

    def run(self, task: Callable[[], Awaitable[None]]) -> None:
        """Run a task to its end.  The seed decides how trio shuffles its run queue."""

        async def main() -> None:
            self.is_running = True
            try:
                with trio.CancelScope() as self._scope:
                    await task()
            finally:
                self.is_running = False

        with mock.patch.multiple(trio._core._run, _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=self._world.chance):
            trio.run(main, clock=self)
        if self._error is not None:
            raise self._error


class Key(Process):
    """This is how the mover reaches one set of servers with one of its keys."""

    def __init__(self, world: ResizeWorld, index: int, servers: ServerSet) -> None:
        super().__init__(world, index, servers)
        self.client.use_view(View.REPLICAS)

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        with trio.move_on_after(timeout_s):
            return await self._finish(self.client.submit_question(server, question, self.now()))
        return None

    async def recheck(self, kept: Sequence[CachedAnswer]) -> tuple[list[CachedAnswer], set[int]]:
        return await self._finish(self.client.submit_recheck(kept, self.now()))

    async def flush_lease(self, credentials: Credentials, lease: bytes) -> bool:
        return await self._finish(self.client.submit_lease_flush(credentials, lease, self.now()))

    async def query(self, *calls: Call) -> list[Answer]:
        return await self._finish(self.client.submit_query(calls, self.now()))

    async def update(self, call: Call) -> bytes:
        return await self._finish(self.client.submit_update(call, self.now()))

    async def _finish(self, ticket: int) -> Any:
        done: list[Completion] = []
        event = trio.Event()

        def wake(completion: Completion) -> None:
            done.append(completion)
            event.set()
            self.world.time.is_wanted = True

        self.world.mover_steps()
        self.expect(ticket, wake)
        self.settle()
        try:
            await event.wait()
        finally:
            if not done:
                self.client.cancel(ticket, self.now())
        if done[0].error is not None:
            raise done[0].error
        return done[0].result
