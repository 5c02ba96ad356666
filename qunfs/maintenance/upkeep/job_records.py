"""Read and write the shared state of the gc and scrub jobs.

It is kept in two registers (small named values that the replicas store), ``upkeep/gc`` and ``upkeep/scrub``.  These
records avoid duplicate runs and report the outcome of the last one.  Data safety does not depend on them, because any
number of runs may overlap.
"""

import os
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from qunfs.base.causes import OF_JOBS
from qunfs.base.records import Natural
from qunfs.client.driver.registers import Registers
from qunfs.cluster.model import is_upkeep_client
from qunfs.maintenance.upkeep import notices
from qunfs.maintenance.upkeep.schedule import UNKNOWN_RUNNER, JobRecord, minute_or, period_s

_RACE_S: Final = 2.0
"""Time to wait after recording this process as a job's runner, within which a competitor will have done so too."""


class _Notice(notices.Notice, frozen=True):
    """A :class:`JobRecord` as it is published."""

    since: Natural
    has_run: bool
    took_s: Natural
    failures: Natural
    trouble: str
    runner: str


def _publishable(trouble: str) -> str:
    """Reduce the reason for a failure to fixed phrases.  Every client can read a record, and a job may name files."""
    return trouble and ("; ".join(cause for cause in OF_JOBS if cause in trouble) or "the log of upkeep says why")


async def read(registers: Registers, job: str) -> JobRecord | None:
    """Return a job's record, or None if none was ever written.

    An admin client replaces a record that holds free text.  Waits while too few servers reply, and may raise
    QunfsError.
    """
    notice = await notices.read(registers, f"upkeep/{job}", _Notice)
    if notice is None:
        return None
    if not notice or not is_upkeep_client(registers.cluster.client(notice.client)):
        # Treat an invalid record as if a run had stalled long ago, so that the job is due at once.  Otherwise any
        # client could defer it for ever.
        return JobRecord(int(time.time()), runner=UNKNOWN_RUNNER)
    since = min(notice.since, notice.at + 1)
    trouble = _publishable(notice.trouble)
    record = JobRecord(since, notice.at, notice.has_run, notice.took_s, notice.failures, trouble, notice.runner)
    if trouble != notice.trouble and is_upkeep_client(registers.principal):
        await write(registers, job, registers.principal.name, record)
    return record


async def current(registers: Registers, job: str, client: str) -> JobRecord:
    """Return a job's scheduling record.  If there is none, create one that counts the job's interval from now.

    A resize leaves the scrub's record behind, so the first scrub at the new servers is due at once.
    """
    is_due_at_once = job == "scrub" and registers.cluster.server_set > 1
    ago_s = period_s(registers.cluster, job) if is_due_at_once else 0
    record = await read(registers, job) or JobRecord(int(max(0, time.time() - ago_s)))
    if not record.at and is_upkeep_client(registers.cluster.client(client)):
        await write(registers, job, client, record)
    return record


async def write(registers: Registers, job: str, client: str, record: JobRecord) -> None:
    """Publish a job's record.  May raise QunfsError."""
    record = record._replace(trouble=_publishable(record.trouble))
    await notices.post(registers, f"upkeep/{job}", client, _Notice(**record._asdict()))


async def note_end(
    registers: Registers, job: str, client: str, began: float, trouble: str = "", early: JobRecord | None = None
) -> JobRecord:
    """Publish the outcome of a run, and return the job's new record.

    For a run that must not postpone the regular one, ``early`` is the record from before it.
    """
    record = (await read(registers, job) or JobRecord(int(began))).after(began, time.time(), trouble)
    if early:
        record = record._replace(since=early.since, has_run=early.has_run)
    await write(registers, job, client, record)
    return record


async def claim(registers: Registers, job: str, client: str, every_s: float) -> tuple[JobRecord, bool]:
    """Try to become the runner of a job that is due.  Return its record, and whether this process should run it now."""
    record = await current(registers, job, client)
    began = time.time()
    if record.due(every_s) > began:
        return record, False
    runner = f"process {os.getpid()} on {socket.gethostname()}"
    await write(registers, job, client, record._replace(runner=runner))
    await trio.sleep(min(_RACE_S, every_s / 4))
    record = await current(registers, job, client)
    # A record that is still due is no competitor's claim: any client can write an old signed record back.
    return record, record.runner == runner or record.due(every_s) <= began


@asynccontextmanager
async def renewing(registers: Registers, job: str, client: str, every_s: float) -> AsyncIterator[None]:
    """Keep renewing a job's record during the ``async with`` block, so that other machines see it running."""

    async def renew() -> None:
        while True:
            await trio.sleep(minute_or(every_s))
            record = await read(registers, job)
            if record and record.runner:
                await write(registers, job, client, record)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(renew)
        yield
        nursery.cancel_scope.cancel()
