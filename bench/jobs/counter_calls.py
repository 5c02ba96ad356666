"""The operations on counter objects."""

import os
from typing import Literal

from qunfs.bench.measure.client_loop import Operation
from qunfs.client.driver.client import QuClient
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.packing import pack

type CounterOperation = Literal["increment", "fetch"]


def increment_of(counter: int, step: int | None = None) -> Call:
    """Return the call that increments a counter."""
    return _call("increment", counter, step)


def fetch_of(counter: int) -> Call:
    """Return the call that reads a counter."""
    return _call("fetch", counter)


def _call(operation: str, counter: int, argument: int | None = None) -> Call:
    credentials = Credentials(os.getuid(), os.getgid())
    return Call(f"counter.{operation}", ((counter, COUNTER_TYPE),), pack(argument), credentials, home=counter)


def loop_of(core: QuClient, counter: int, operation: str, *, uncached: bool = False) -> Operation:
    """Return a closed loop's "fetch" or "increment".  ``uncached`` forgets the histories before each increment."""
    call = _call(operation, counter)
    if operation == "fetch":
        return lambda: core.query(call)
    if not uncached:
        return lambda: core.update(call)

    async def update_uncached() -> None:
        core.forget_histories(counter)
        await core.update(call)

    return update_uncached
