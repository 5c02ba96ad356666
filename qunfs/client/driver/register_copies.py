"""List all registers of a cluster, and store records for their writers (``registers/listing.py``)."""

import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final, NamedTuple

from qunfs.client.driver.base import ClientNetworkDriver
from qunfs.cluster import Cluster
from qunfs.cluster.register_rights import RegisterRights
from qunfs.cluster.signatures import ClientSignatures
from qunfs.protocol.model.quorum import servers_of
from qunfs.registers.copy_client import CopyClient
from qunfs.registers.listing import Entry
from qunfs.registers.records import VARIANT_BYTES, head_bytes, writer_of
from qunfs.registers.value_selection import record_to_copy
from qunfs.registers.variants import Variant, u_dissemination


class StoredRegister(NamedTuple):
    """A register with its value.  ``writer`` is the number of a client, which may have been removed."""

    name: bytes
    variant: Variant
    writer: int
    value: bytes
    is_valid: bool
    """False if a read would raise Unsettled, because the writer's key or rights are gone.

    The value is then listed because f+1 servers have it.
    """
    record: bytes
    """The whole record as servers store it, with the header that precedes the value."""


class RegisterCopies(ClientNetworkDriver[CopyClient]):
    """A client that lists a cluster's registers once, or stores copies.  Create one with :func:`open_copies`.

    ``writers`` has the clients whose signatures count, if ``cluster`` lacks them.
    """

    def __init__(self, cluster: Cluster, name: str | None = None, writers: Cluster | None = None) -> None:
        self._signatures: Final = ClientSignatures(writers or cluster)
        self._rights: Final = RegisterRights(writers or cluster)
        self._was_useful = True
        """True unless the last page yielded no register."""
        super().__init__(cluster, cluster.client(name), CopyClient(cluster.n, u_dissemination(cluster.t)), cluster.n)

    async def next_page(self) -> list[StoredRegister] | None:
        """Return the next registers, perhaps none, or None after the last.  Waits while too few servers answer."""
        if self._client.listing.is_done():
            return None
        ticket = self._client.submit_take(time.monotonic(), self._was_useful)
        entries: list[Entry] = await self._finish(ticket, is_short=False)
        page = [register for register in map(self._read, entries) if register is not None]
        self._was_useful = bool(page)
        return page

    def left_out(self) -> list[int]:
        """Return the servers that the listing has done without, because they were down or slow."""
        coverage = self._client.listing.coverage()
        return servers_of(coverage.asked & ~coverage.heard)

    async def store(self, rows: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
        """Store (key, record) pairs at their variants' servers, and return the keys that were refused.

        Servers accept this only from the resize command.
        """
        refused: list[bytes] = await self._finish(self._client.submit_store(rows, time.monotonic()), is_short=False)
        return refused

    def _lost(self, server: int, reason: str) -> None:
        super()._lost(server, reason)
        self._client.disconnected(server, time.monotonic())

    def _read(self, entry: Entry) -> StoredRegister | None:
        key = entry.key
        record, is_valid = record_to_copy(
            entry.variant, key, entry.records, self._signatures, self._rights, time.time_ns()
        )
        if not record:
            return None
        value = record[head_bytes(key) :]
        return StoredRegister(key[VARIANT_BYTES:], entry.variant, writer_of(record), value, is_valid, record)

    def why_waiting(self, _now: float, /) -> str:
        missing = [f"{server}: {self._down.get(server, 'no answer')}" for server in self._client.awaited()]
        return f"too few servers answer about registers; missing {'; '.join(missing)}"


@asynccontextmanager
async def open_copies(cluster: Cluster, client: str | None = None) -> AsyncIterator[RegisterCopies]:
    """Connect to all servers of a cluster, and yield a ``RegisterCopies``."""
    copies = RegisterCopies(cluster, client)
    async with copies.running():
        yield copies
