"""A program that stays connected while a test harms the servers, and uses a type of its own."""

from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import patch

import trio

import qunfs
from qunfs.client.driver.client import QuClient
from tests.support.programs import TIMEOUT_S
from tests.support.shelf import put


class Laptop:
    """The program, which runs in a thread.  It has no connection to the servers in ``missed``."""

    def __init__(self, client) -> None:
        self._client = client
        self._token = trio.lowlevel.current_trio_token()
        self.done = trio.Event()
        self.missed: set[int] = set()

    def write(self) -> None:
        async def update() -> None:
            with trio.fail_after(TIMEOUT_S):
                await self._client.call(put, "shelf", "key", 1)

        trio.from_thread.run(update, trio_token=self._token)

    def miss(self, server: int) -> None:
        self.missed.add(server)
        self.run(self._client._core._connections[server].close, "cut")

    def mend(self) -> None:
        while self.missed:
            self.run(self._client._core._dial, self.missed.pop())

    def run(self, function, *arguments) -> None:
        trio.from_thread.run_sync(function, *arguments, trio_token=self._token)


@contextmanager
def connected(made: qunfs.Cluster, name: str) -> Iterator[Laptop]:
    ready: Future[Laptop] = Future()

    async def run() -> None:
        async with qunfs.connect(made, name) as client:
            laptop = Laptop(client)

            def dial(core: QuClient, server: int) -> None:
                if core is not client._core or server not in laptop.missed:
                    really_dial(core, server)

            really_dial = QuClient._dial
            with patch.object(QuClient, "_dial", dial):
                ready.set_result(laptop)
                await laptop.done.wait()

    with ThreadPoolExecutor(1) as thread:
        ended = thread.submit(trio.run, run)
        laptop = ready.result(TIMEOUT_S)
        try:
            yield laptop
        finally:
            laptop.run(laptop.done.set)
            ended.result()
