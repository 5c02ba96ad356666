"""The client process that loads one cluster in brief bursts, so that several clusters can be measured alternately.

It stays alive between bursts, so its connections and caches stay warm.  Each burst begins with an unmeasured warm-up,
because the cluster's servers have been idle and other clusters have filled the CPU caches.
"""

import os
import sys
import time
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Final

import trio

from qunfs import cluster
from qunfs.base import garbage_collection
from qunfs.bench.clocks import REAL_TIME, Clocks, SharedClocks
from qunfs.bench.harness import closed_loop
from qunfs.bench.harness.closed_loop import Operation, messages, send_message
from qunfs.bench.workloads.counters.counter_client import loop_of
from qunfs.bench.workloads.postmark.postmark_trace import Action, ActionKind, endless
from qunfs.client.driver.client import open_client
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError

_WARM_UP_S: Final = 0.01
_WARM_UP_TRANSACTIONS: Final = 2
_BUFFER_BYTES: Final = 4096
"""Size of each read and write.  PostMark uses C stdio, whose buffer has the file system's block size."""


class PostmarkReplay:
    """A replay of PostMark's workload as system calls.  Unlike PostMark itself, it can pause between transactions."""

    def __init__(self, directory: Path, files: int, clocks: Clocks = REAL_TIME) -> None:
        self._directory = directory
        self._clocks = clocks
        self._transactions: Iterator[list[Action]] = endless(files)
        self._sizes: dict[str, int] = {}

    def run(self, count: int) -> float:
        """Run the next ``count`` transactions, and return their rate per second.

        The very first transaction creates all the initial files.
        """
        actions = [action for transaction in islice(self._transactions, count) for action in transaction]
        # Write random bytes, because block servers do not store all-zero blocks.
        contents = [os.urandom(action.size) for action in actions]
        with self._clocks.on_client_core():
            began = self._clocks.now()
            for action, data in zip(actions, contents, strict=True):
                self._perform(action, data)
            return count / (self._clocks.now() - began)

    def clear(self) -> None:
        """Remove the remaining files."""
        while self._sizes:
            (self._directory / self._sizes.popitem()[0]).unlink()

    def _perform(self, action: Action, data: bytes) -> None:
        path = self._directory / action.name
        if action.kind is ActionKind.DELETE:
            path.unlink()
            del self._sizes[action.name]
        elif action.kind is ActionKind.READ:
            with path.open("rb", buffering=0) as file:
                size = sum(len(file.read(_BUFFER_BYTES)) for _ in range(0, action.size, _BUFFER_BYTES))
            if size < action.size:
                raise LocalError(f"{path} has {size} bytes instead of {action.size}")
        else:
            with path.open("wb" if action.kind is ActionKind.CREATE else "ab", buffering=0) as file:
                for offset in range(self._sizes.get(action.name, 0), action.size, _BUFFER_BYTES):
                    file.write(data[offset : offset + _BUFFER_BYTES])
            self._sizes[action.name] = action.size


async def run_for(seconds: float, operations: Sequence[Operation]) -> tuple[list[float], float]:
    """Repeat each operation in its own concurrent loop for ``seconds``, and return the latencies and elapsed time."""
    latencies: list[float] = []
    start = time.perf_counter()

    async def loop(operation: Operation) -> None:
        while True:
            began = time.perf_counter()
            await operation()
            ended = time.perf_counter()
            latencies.append(ended - began)
            if ended - start >= seconds:
                return

    async with trio.open_nursery() as nursery:
        for operation in operations:
            nursery.start_soon(loop, operation)
    return latencies, time.perf_counter() - start


async def run(task: dict[str, Any]) -> None:
    """Connect to the cluster, and run each measurement that the parent process requests."""
    clocks = SharedClocks(task["clocks"]) if task.get("clocks") else REAL_TIME
    replay = PostmarkReplay(Path(task["directory"]), task["files"], clocks)
    async with open_client(cluster.load(Path(task["cluster"])), task["client"], REGISTRY) as core:
        loops = [loop_of(core, counter, "increment") for counter in task["counters"]]
        await run_for(_WARM_UP_S, loops)
        garbage_collection.collect_rarely()
        send_message({"ready": True})
        async for message in messages():
            if "transactions" in message:
                replay.run(_WARM_UP_TRANSACTIONS)
                send_message({"result": replay.run(message["transactions"])})
            elif "loops" in message:
                await run_for(_WARM_UP_S, loops[: message["loops"]])
                send_message({"result": await run_for(message["seconds"], loops[: message["loops"]])})
            else:
                replay.clear()
                send_message({"result": True})


main = partial(closed_loop.main, run)

if __name__ == "__main__":
    sys.exit(main())
