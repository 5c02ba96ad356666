"""Busy-poll briefly before sleeping, for input that is likely to arrive at once.

Waking a sleeping CPU takes longer than a replica needs for most requests, and several times as long on virtual
machines.  A sender also saves the cost of waking a process that is already awake.  The CPU is yielded between polls.
"""

import os
import select
import time


def poll(ready: select.poll, timeout_s: float, awake_s: float) -> list[tuple[int, int]]:
    """Return the events of ``ready.poll`` within ``timeout_s`` seconds, busy-polling for the first ``awake_s``."""
    if not awake_s:
        return ready.poll(timeout_s * 1000)
    poll_once = ready.poll
    yield_cpu = os.sched_yield
    now = time.monotonic
    asleep_from = now() + min(awake_s, timeout_s)
    while True:
        events = poll_once(0)
        left = asleep_from - now()
        if events or left <= 0:
            break
        yield_cpu()
    rest = timeout_s - awake_s
    return events if events or rest <= 0 else poll_once(rest * 1000)
