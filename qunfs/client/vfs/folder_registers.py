"""The registers in which the replicas know where contents folders are, and their format.

::

    contents/folders/STORE       the record of the folder with that store id (32 hexadecimal digits)
    mounts/NAME/folders/STORE    the same for a confined client, which may write only below ``mounts/NAME/``
    mounts/NAME/folders          the index: that client's folders that may hold data

Each value is a JSON object.  A change of the writer's keys invalidates it.  So a missing or invalid value only
means "not known", and the next mount writes it again.

The functions wait while too few servers answer, and may raise QunfsError.
"""

import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Final, NamedTuple

import trio
from msgspec import Meta

from qunfs.base import records
from qunfs.base.records import BadRecord, Natural
from qunfs.client.driver.registers import Registers
from qunfs.cluster import Client, Cluster
from qunfs.registers.client import Unsettled
from qunfs.registers.variants import u_dissemination

INDEX_MAX: Final = 512
"""Maximum number of folders in a client's index, so that it fits into a register.  The oldest ones are dropped."""
_Text = Annotated[str, Meta(max_length=4096, pattern=r"\A[^\x00\ud800-\udc7f\udd00-\udfff]*\z")]
"""A string that can be a path: not too long, and with neither NUL nor a surrogate that stands for no byte."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FolderRecord:
    """The location and state of a contents folder, as written by its last mount or NFS server."""

    client: _Text
    host: _Text
    machine: _Text
    """A digest of the machine's id, because machines may share a host name."""
    directory: _Text
    """The real path of the cluster's directory on that host."""
    path: _Text
    """The folder's path.  It is relative if the folder is in the cluster's directory, which may be moved."""
    may_hold_data: bool
    sample: Natural
    """The id of one object that had a content file in the folder, or 0."""
    mark: Natural
    """The number up to which the folder's versions were synced before its unmount: see power_cuts.py."""
    is_unmounted: bool


class Loss(StrEnum):
    """The way in which a contents folder was lost."""

    GONE = "gone"
    REPLACED = "replaced"
    EMPTIED = "emptied"
    HANDED_OVER = "handed over"


class IndexEntry(NamedTuple):
    """A folder's entry in the index, which has only default values unless a mount has found the folder to be lost.

    The entry lets other hosts report that loss.  ``sample`` and ``mark`` are the record's fields at the time of the
    loss.
    """

    loss: Loss | None = None
    sample: int = 0
    mark: int = 0


Index = dict[bytes, IndexEntry]
"""Map from store id to entry, oldest first."""


@asynccontextmanager
async def connected(cluster: Cluster, client: str | None) -> AsyncIterator[Registers]:
    """Yield a client for the registers at once, without waiting for servers that are down."""
    registers = Registers(cluster, u_dissemination(cluster.t), client)
    async with registers.running(connect_s=0):
        yield registers


async def read_record(registers: Registers, store: bytes, client: Client | None = None) -> FolderRecord | None:
    """Return a store's record, or None if it is not known.  ``client`` is its user, by default the one that asks."""
    client = client or registers.principal
    record = await _read(registers, _record_name(store, client), FolderRecord)
    return None if record and client.volume and record.client != client.name else record


async def find_record(registers: Registers, store: bytes) -> FolderRecord | None:
    """Return a store's record whichever client uses it, or None.

    The records that confined clients have written are read only if the common register has none.
    """
    clients = registers.cluster.clients
    unconfined = next((client for client in clients if not client.volume), None)
    record = await read_record(registers, store, unconfined) if unconfined else None
    if record:
        return record
    records: dict[int, FolderRecord] = {}

    async def read(client: Client) -> None:
        if record := await read_record(registers, store, client):
            records[client.index] = record

    async with trio.open_nursery() as nursery:
        for client in clients:
            if client.volume:
                nursery.start_soon(read, client)
    return records[min(records)] if records else None


async def write_record(registers: Registers, store: bytes, record: FolderRecord) -> None:
    """Replace the record of a store that this client uses."""
    await registers.write(_record_name(store, registers.principal), records.save(record))


async def read_index(registers: Registers, client: str) -> Index:
    """Return the well-formed entries of a client's index."""
    index: Index = {}
    entries = await _read(registers, _index_name(client), dict[str, object]) or {}
    for store, entry in list(entries.items())[-INDEX_MAX:]:
        if re.fullmatch("[0-9a-f]{32}", store):
            with suppress(BadRecord):
                index[bytes.fromhex(store)] = IndexEntry(*records.convert(tuple[Loss | None, Natural, Natural], entry))
    return index


async def change_index(registers: Registers, client: str, changes: Mapping[bytes, IndexEntry | None]) -> None:
    """Set entries of a client's index, and remove those that ``changes`` maps to None.

    Of two concurrent changes one may be lost, so a mount checks its own entry whenever it writes its record.
    """
    old = await read_index(registers, client)
    new = {store: entry for store, entry in {**old, **changes}.items() if entry is not None}
    if new != old:
        newest = {store.hex(): entry for store, entry in list(new.items())[-INDEX_MAX:]}
        await registers.write(_index_name(client), records.save(newest))


async def _read[T](registers: Registers, name: str, kind: type[T]) -> T | None:
    try:
        return records.load(kind, await registers.read(name) or b"")
    except Unsettled, BadRecord:
        return None


def _record_name(store: bytes, client: Client) -> str:
    if client.volume:
        return f"{_index_name(client.name)}/{store.hex()}"
    return f"contents/folders/{store.hex()}"


def _index_name(client: str) -> str:
    return f"mounts/{client}/folders"
