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
from functools import partial
from typing import Any, Final, Literal

import trio
from msgspec import structs

import qunfs
from qunfs.base import records
from qunfs.base.concurrency import gather, tick
from qunfs.base.exception_groups import ungrouped
from qunfs.base.records import Natural
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.registers import Registers
from qunfs.cluster import Cluster
from qunfs.host.mounts import MountRecord
from qunfs.maintenance.upkeep import notices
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

log = logging.getLogger("qunfs.mount")


class Heartbeat(notices.Notice, frozen=True, kw_only=True):
    """The published part of a mount's record."""

    host: str
    directory: str
    pid: Natural
    mountpoint: str
    since: Natural
    version: str
    file_version: Natural
    open_files: Natural
    waiting: str
    suspects: list[Any]
    """Unchecked until :func:`plausible` has filtered them, so that one bad entry does not hide the mount."""

    @property
    def identity(self) -> tuple[object, ...]:
        """The fields that tell this mount from all others."""
        return self.host, self.directory, self.pid, self.mountpoint, self.since


class _Suspect(notices.Printable, frozen=True):
    """A client's report of a server that it suspects of faults.  Times are seconds since the epoch."""

    server: Natural
    evidence: str
    count: Natural
    first: Natural
    last: Natural
    text: str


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
        heartbeat = heartbeat_of(cluster, reported)
        before = place
        place = await _find_place(core.registers(), client, heartbeat, place or 0)
        await notices.post(core.registers(), _register(client, place), client, heartbeat)
        with trio.move_on_after(RENEW_S):
            await trio.sleep(LOOK_S * random.uniform(0.5, 1))  # noqa: S311 - parts mounts that chose the same slot
            while place == before and core.cluster is cluster and _urgent_fields(record()) == _urgent_fields(reported):
                await tick(LOOK_S)


def _urgent_fields(record: MountRecord) -> object:
    """Return the parts of a record whose change must be published promptly."""
    return bool(record.waiting), {(suspect["server"], suspect["evidence"]) for suspect in record.suspects}


def heartbeat_of(cluster: Cluster, record: MountRecord) -> Heartbeat:
    """Return the part of a mount's record that is published."""
    host, directory = _here(cluster)
    return Heartbeat(
        host=host,
        directory=directory,
        pid=record.pid,
        mountpoint=record.mountpoint,
        since=int(record.since),
        version=qunfs.__version__,
        file_version=record.file_version,
        open_files=int(record.statistics.get(OPEN_FILES, 0)),
        waiting=record.waiting or "",
        suspects=suspects_to_report(record.suspects),
    )


def _here(cluster: Cluster) -> tuple[str, str]:
    return notices.printable(socket.gethostname()), notices.printable(str(cluster.directory.resolve()))


def is_here(cluster: Cluster, heartbeat: Heartbeat) -> bool:
    """Return whether a published record is from a mount on this host that uses this cluster directory."""
    return (heartbeat.host, heartbeat.directory) == _here(cluster)


def suspects_to_report(suspects: Iterable[Mapping[str, Any]]) -> list[_Suspect]:
    """Return a limited number of servers suspected of faults, for a status record, proven liars first."""
    gravest = sorted(suspects, key=lambda one: not one["proof"])[:_SUSPECTS_MAX]
    in_seconds = [{**one, "first": int(one["first"]), "last": int(one["last"])} for one in gravest]
    return records.valid_items(_Suspect, in_seconds)


def plausible(suspects: list[Any], n: int) -> list[dict[str, Any]]:
    """Return the well-formed, plausible entries in a status record's list of servers suspected of faults."""
    reported = records.valid_items(_Suspect, suspects[:_SUSPECTS_MAX])
    return [structs.asdict(one) for one in reported if one.server < n and notices.is_past(max(one.first, one.last))]


async def _find_place(registers: Registers, client: str, own: Heartbeat, last: int) -> int:
    """Return the number of a status record slot that is free or already this mount's, searching from ``last`` on."""
    for step in range(PLACES):
        place = (last + step) % PLACES
        there = await _record_at(registers, client, place)
        if not there or there.identity == own.identity:
            return place
    raise LocalError(f"client {client} has {PLACES} other mounts: give some of them a client of their own")


async def mounts_of(registers: Registers, client: str) -> list[Heartbeat]:
    """Return the unexpired records of a client's mounts.  Wait while too few servers reply."""
    slots: list[Heartbeat | Literal[False] | None] = []
    with ungrouped():
        while len(slots) < PLACES and None not in slots:
            places = range(len(slots), min(PLACES, 2 * len(slots) + 1))  # Double them, to need few round trips.
            slots += await gather(partial(_record_at, registers, client), places)
    return [structs.replace(one, suspects=plausible(one.suspects, registers.cluster.n)) for one in slots if one]


async def _record_at(registers: Registers, client: str, place: int) -> Heartbeat | Literal[False] | None:
    """Return the record in a slot, None if it was never written, or False if it is expired or invalid."""
    notice = await notices.read(registers, _register(client, place), Heartbeat)
    if notice and (notice.client != client or time.time() - notice.at > AGE_MAX_S):
        return False
    return notice


def _register(client: str, place: int) -> str:
    return f"mounts/{client}/{place}"
