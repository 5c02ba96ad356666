"""The registers ``upkeep/gc`` and ``upkeep/scrub`` hold a record of each job.

The records save work and tell how it went.  No file's safety depends on them, since any number of runs may overlap.
"""

import os
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from qunfs.cluster.model import is_keeper
from qunfs.driver.registers import Registers
from qunfs.upkeep import notices
from qunfs.upkeep.schedule import Record, minute_or

_SHAPE: Final = {"since": int, "has_run": bool, "took_s": int, "failures": int, "trouble": str, "runner": str}
_RACE_S: Final = 2.0
"""Within this time, two machines that found a job due have both said that they will do it."""


async def read(registers: Registers, job: str) -> Record | None:
    """Return a job's record, or None if there has never been one.

    This waits while too few servers answer, and raises QunfsError.
    """
    notice = await notices.read(registers, f"upkeep/{job}", _SHAPE)
    if notice is None:
        return None
    if not notice or not is_keeper(registers.cluster.client(notice["client"])):
        return Record(int(time.time()), runner="?")  # due at once, or any client could put the job off for ever
    record = Record(at=notice["at"], **{name: notice[name] for name in _SHAPE})
    return record._replace(since=min(record.since, record.at + 1))


async def current(registers: Registers, job: str, client: str) -> Record:
    """Return a job's record.  If there is none, the first period begins now."""
    record = await read(registers, job) or Record(int(time.time()))
    if not record.at and is_keeper(registers.cluster.client(client)):
        await write(registers, job, client, record)
    return record


async def write(registers: Registers, job: str, client: str, record: Record) -> None:
    """Raises QunfsError."""
    await notices.post(registers, f"upkeep/{job}", client, notices.shaped(record._asdict(), _SHAPE))


async def note_end(registers: Registers, job: str, client: str, began: float, trouble: str = "") -> Record:
    """Tell all machines how a run has ended."""
    record = (await read(registers, job) or Record(int(began))).after(began, time.time(), trouble)
    await write(registers, job, client, record)
    return record


async def claim(registers: Registers, job: str, client: str, every_s: float) -> tuple[Record, bool]:
    """Return a job's record, and whether this process is to run the job now."""
    record = await current(registers, job, client)
    if record.due(every_s) > time.time():
        return record, False
    runner = f"process {os.getpid()} on {socket.gethostname()}"
    await write(registers, job, client, record._replace(runner=runner))
    await trio.sleep(min(_RACE_S, every_s / 4))
    record = await current(registers, job, client)
    return record, record.runner in (runner, "?")


@asynccontextmanager
async def renewing(registers: Registers, job: str, client: str, every_s: float) -> AsyncIterator[None]:
    """Within the block, other machines see that the job is being done."""

    async def renew() -> None:
        while True:
            await trio.sleep(minute_or(every_s))
            if (record := await read(registers, job)) and record.runner:
                await write(registers, job, client, record)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(renew)
        yield
        nursery.cancel_scope.cancel()
