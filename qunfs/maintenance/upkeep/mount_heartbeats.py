"""Heartbeat records that make running mounts and NFS servers visible to every machine.

They are kept in registers, the small named values that the replicas store.  Each client has ``mounts/NAME/0``,
``mounts/NAME/1`` and so on.  A mount takes the first one that no other mount is using, so readers can stop at the first
that was never written.  If two mounts take the same register, the loser notices and takes another.  A mount writes
nothing when it exits, because a record expires unless it is renewed.
"""

import logging
import random
import socket
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import trio

import qunfs
from qunfs.base.exception_groups import main_error
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.registers import Registers
from qunfs.cluster import Cluster
from qunfs.host.mounts import MountRecord
from qunfs.maintenance.upkeep import notices
from qunfs.maintenance.upkeep.notices import Notice
from qunfs.protocol.model.errors import LocalError, QunfsError

RENEW_S: Final = 30.0
"""Interval at which a mount rewrites its record."""
LOOK_S: Final = 2.0
"""Polling interval. Within it, a mount publishes urgent status changes, and rechecks a newly taken record slot."""
AGE_MAX_S: Final = 120.0
"""Age at which a record expires."""
PLACES: Final = 512
"""Maximum number of registers for one client's mounts.  The code calls a register's number its *place* or *slot*."""
OPEN_FILES: Final = "open files"
"""Name of the mount's statistics counter for open files."""

_SUSPECTS_MAX: Final = 16
_IDENTITY: Final = {"host": str, "directory": str, "pid": int, "mountpoint": str, "since": int}
_RECORD: Final = {**_IDENTITY, "version": str, "file_version": int, "open_files": int, "waiting": str, "suspects": list}
_SUSPECT: Final = {"server": int, "evidence": str, "count": int, "first": int, "last": int, "text": str}

log = logging.getLogger("qunfs.mount")


async def publish(core: QuClient, record: Callable[[], MountRecord]) -> None:
    """Keep a mount's status record published on the replicas until cancelled.  Log failures and retry."""
    while True:
        cluster = core.cluster
        try:
            await _publish(core, record)
        except* (QunfsError, OSError) as errors:
            if core.cluster.server_set == cluster.server_set:
                log.warning("status on other machines will not show this mount: %s", errors.exceptions[0])
        with trio.move_on_after(RENEW_S):
            while core.cluster is cluster:  # noqa: ASYNC110 - a reload has no event
                await trio.sleep(LOOK_S)


async def _publish(core: QuClient, record: Callable[[], MountRecord]) -> None:
    """Publish the record for as long as the client may write."""
    client = core.principal.name
    place = None
    while core.principal.rights == "rw":
        cluster = core.cluster
        reported = record()
        fields = fields_of(cluster, reported)
        before = place
        place = await _find_place(core.registers(), client, fields, place or 0)
        await notices.post(core.registers(), _register(client, place), client, fields)
        with trio.move_on_after(RENEW_S):
            await trio.sleep(LOOK_S * random.uniform(0.5, 1))  # noqa: S311 - parts mounts that chose the same slot
            while place == before and core.cluster is cluster and _urgent_fields(record()) == _urgent_fields(reported):  # noqa: ASYNC110
                await trio.sleep(LOOK_S)


def _urgent_fields(record: MountRecord) -> object:
    """Return the parts of a record whose change must be published promptly."""
    return bool(record.waiting), {(suspect["server"], suspect["evidence"]) for suspect in record.suspects}


def fields_of(cluster: Cluster, record: MountRecord) -> Notice:
    """Return the fields of a mount's record that are published."""
    fields = {
        **_here(cluster),
        "pid": record.pid,
        "mountpoint": record.mountpoint,
        "since": int(record.since),
        "version": qunfs.__version__,
        "file_version": record.file_version,
        "open_files": int(record.statistics.get(OPEN_FILES, 0)),
        "waiting": record.waiting or "",
        "suspects": suspects_to_report(record.suspects),
    }
    return notices.shaped(fields, _RECORD)


def _here(cluster: Cluster) -> Notice:
    fields = {"host": socket.gethostname(), "directory": str(cluster.directory.resolve())}
    return notices.shaped(fields, dict.fromkeys(fields, str))


def is_here(cluster: Cluster, notice: Notice) -> bool:
    """Return whether a published record is from a mount on this host that uses this cluster directory."""
    return _here(cluster).items() <= notice.items()


def suspects_to_report(suspects: Iterable[Mapping[str, Any]]) -> list[Notice]:
    """Return a limited number of servers suspected of faults, as fields of a status record, proven liars first."""
    gravest = sorted(suspects, key=lambda one: not one["proof"])[:_SUSPECTS_MAX]
    return [notices.shaped({**one, "first": int(one["first"]), "last": int(one["last"])}, _SUSPECT) for one in gravest]


def suspects_in(notice: Notice, n: int) -> list[Notice]:
    """Return the well-formed, plausible entries in a status record's list of servers suspected of faults."""
    reported = [notices.shaped(one, _SUSPECT) for one in notice["suspects"][:_SUSPECTS_MAX]]
    return [one for one in reported if one and one["server"] < n and notices.is_past(max(one["first"], one["last"]))]


async def _find_place(registers: Registers, client: str, own: Notice, last: int) -> int:
    """Return the number of a status record slot that is free or already this mount's, searching from ``last`` on."""
    for step in range(PLACES):
        place = (last + step) % PLACES
        there = await _record_at(registers, client, place)
        if not there or all(there[name] == own[name] for name in _IDENTITY):
            return place
    raise LocalError(f"client {client} has {PLACES} other mounts: give some of them a client of their own")


async def mounts_of(registers: Registers, client: str) -> list[Notice]:
    """Return the unexpired records of a client's mounts.  Wait while too few servers reply."""
    records: dict[int, Notice | None] = {}

    async def read(place: int) -> None:
        records[place] = await _record_at(registers, client, place)

    try:
        while len(records) < PLACES and None not in records.values():
            async with trio.open_nursery() as nursery:  # Read twice as many each time, to need few round trips.
                for place in range(len(records), min(PLACES, 2 * len(records) + 1)):
                    nursery.start_soon(read, place)
    except BaseExceptionGroup as group:
        raise main_error(group) from None
    found = filter(None, map(records.get, sorted(records)))
    return [{**notice, "suspects": suspects_in(notice, registers.cluster.n)} for notice in found]


async def _record_at(registers: Registers, client: str, place: int) -> Notice | None:
    """Return the record in a slot, None if it was never written, or an empty dictionary if it is expired or invalid."""
    notice = await notices.read(registers, _register(client, place), _RECORD)
    if notice and (notice["client"] != client or time.time() - notice["at"] > AGE_MAX_S):
        return {}
    return notice


def _register(client: str, place: int) -> str:
    return f"mounts/{client}/{place}"
