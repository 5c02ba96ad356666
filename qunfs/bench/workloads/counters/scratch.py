"""Counters of a cluster that somebody uses.  None can be removed, so those are taken that are zero, and left so."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgpack
import trio

from qunfs.bench.harness.replicas import Replicas
from qunfs.bench.system import uninterrupted
from qunfs.bench.workloads.counters.counter_client import fetch_of, increment_of
from qunfs.driver.client import QuClient
from qunfs.objects.ids import COUNTERS_MAX, FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError

_TRIES: Final = 100
"""A benchmark that is killed leaves its counters in use for ever."""
_PATIENCE_S: Final = 30.0


@contextlib.contextmanager
def scratch_counters(servers: Replicas, counters_from: Callable[[int], Sequence[int]]) -> Iterator[int]:
    """A number from which on the counters are zero, now and after the block.  Raises LocalError.

    They are the last that there are, and the same for each run, so that they take room only once.
    """
    span = max(counters_from(0)) + servers.n
    firsts = (FIRST_COUNTER + COUNTERS_MAX - span * (1 + number) for number in range(min(_TRIES, COUNTERS_MAX // span)))
    first = next((one for one in firsts if not any(_value(servers, each) for each in set(counters_from(one)))), None)
    if first is None:
        raise LocalError("the cluster's last counters are in use; wait for other benchmarks to end")
    try:
        yield first
    finally:
        with uninterrupted():
            for counter in set(counters_from(first)):
                while value := _value(servers, counter):  # again, for an increment that was cut short may yet count
                    _add(servers, counter, -value)


def _value(servers: Replicas, counter: int) -> int:
    return int(msgpack.unpackb(servers.query(fetch_of(counter)).value))


def _add(servers: Replicas, counter: int, step: int) -> None:
    async def add(core: QuClient) -> None:
        with trio.move_on_after(_PATIENCE_S):
            await core.update(increment_of(counter, step))
            return
        raise LocalError(f"counter {counter} is not set back to zero: the servers do not answer")

    servers.run(add)
