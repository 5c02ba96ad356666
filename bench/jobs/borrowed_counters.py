"""Borrow counters on a cluster that is in real use.

Counters cannot be deleted, so a benchmark picks counters whose value is zero and resets them afterwards.  It claims
each one by being the first to increment a partner counter, so that concurrent benchmarks never share any.
"""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgpack
import trio

from qunfs.bench.cells.monitor import ReplicaMonitor
from qunfs.bench.jobs.counter_calls import fetch_of, increment_of
from qunfs.bench.system import uninterrupted
from qunfs.client.driver.client import QuClient
from qunfs.objects.ids import COUNTERS_MAX, FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError

_TRIES: Final = 100
"""Maximum number of id ranges to try.  A benchmark that is killed leaves its range nonzero for ever."""
_RESET_TIMEOUT_S: Final = 30.0
_TO_PARTNER: Final = COUNTERS_MAX // 2
"""Distance from a counter's id down to the id of its partner, the counter that serves as its lock."""


@contextlib.contextmanager
def scratch_counters(servers: ReplicaMonitor, counters_from: Callable[[int], Sequence[int]]) -> Iterator[int]:
    """Yield a starting id for which all counters in ``counters_from(id)`` are zero, and reset them after the block.

    The search starts at the highest counter ids, so repeated runs reuse the same counters and use storage only once.
    Raises LocalError if no free range is found or the reset fails.
    """
    span = max(counters_from(0)) + servers.n
    firsts = (FIRST_COUNTER + COUNTERS_MAX - span * (1 + number) for number in range(min(_TRIES, _TO_PARTNER // span)))
    for first in firsts:
        counters = sorted(set(counters_from(first)))
        claims = dict[int, bool]()
        try:
            if all(_claim(servers, counter, claims) for counter in counters):
                yield first
                return
        finally:
            with uninterrupted():
                for counter, is_ours in claims.items():
                    if is_ours:
                        _reset(servers, counter)
                    _add(servers, counter - _TO_PARTNER, -1)
    raise LocalError("the cluster's last counters are in use; wait for other benchmarks to end")


def _claim(servers: ReplicaMonitor, counter: int, claims: dict[int, bool]) -> bool:
    """Return whether a counter has become ours.  Enter it in ``claims`` if its partner was incremented."""
    if not (value_of(servers, counter) or value_of(servers, counter - _TO_PARTNER)):
        claims[counter] = _add(servers, counter - _TO_PARTNER, 1) == 1
    return claims.get(counter, False)


def _reset(servers: ReplicaMonitor, counter: int) -> None:
    # Check again after each reset, because an interrupted increment may still take effect.
    while value := value_of(servers, counter):
        _add(servers, counter, -value)


def value_of(servers: ReplicaMonitor, counter: int) -> int:
    """Return a counter's value.  Raises LocalError."""
    return int(msgpack.unpackb(servers.query(fetch_of(counter)).value))


def _add(servers: ReplicaMonitor, counter: int, step: int) -> int:
    async def add(core: QuClient) -> int:
        with trio.move_on_after(_RESET_TIMEOUT_S):
            return int(msgpack.unpackb(await core.update(increment_of(counter, step))))
        raise LocalError(f"counter {counter} could not be claimed or reset: the servers do not reply")

    return servers.run(add)
