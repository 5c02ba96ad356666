"""Byzantine quorum registers on the servers of a cluster, for programs that run trio (docs/reference/api.md)."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from qunfs.client.driver.base import ClientNetworkDriver, log
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Cluster
from qunfs.cluster.signatures import ClientSignatures
from qunfs.net.connection import Connection
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.registers.client import RegisterClient
from qunfs.registers.messages import READ, READ_ONLY, REFUSALS, pack_question
from qunfs.registers.records import key_of
from qunfs.registers.variants import Variant, u_dissemination

FLUSH_S: Final = 5.0
"""Default time to wait for pending writes to be delivered.  It is enough to reconnect to a restarted server."""
_FLUSH_POLL_S: Final = 0.001


class Registers(ClientNetworkDriver[RegisterClient]):
    """A client for registers: named, replicated values that can be read and written.  Tasks may share it.

    It uses one protocol variant.  Create one with :func:`open_registers`.
    """

    def __init__(self, cluster: Cluster, variant: Variant, name: str | None = None, buffers: int | None = None) -> None:
        if variant.n > cluster.n:
            raise LocalError(
                f"{variant.name} with f={variant.f} needs {variant.n} servers and the cluster has {cluster.n}: "
                "choose a smaller f"
            )
        principal = cluster.client(name)
        self.variant: Final = variant
        self.signatures: Final = ClientSignatures(cluster, principal.name)
        super().__init__(
            cluster, principal, RegisterClient(variant, principal.index, self.signatures, buffers), variant.n
        )

    def on_connected(self, connection: Connection) -> None:
        """Send a first request, so that ``qunfs status`` knows that this program may need only some servers."""
        connection.send(pack_question(READ, 0, key_of(self.variant, b"-")))  # No operation has the number 0.
        super().on_connected(connection)

    async def read(self, name: str | bytes) -> bytes | None:
        """Return a register's value, or None if it was never written.  Waits while too few servers answer.

        Raises Unsettled if the replies support no value, OperationRefused, and LocalError for an invalid name.
        """
        value: bytes | None = await self._finish(self._open().submit_read(_bytes_of(name), time.monotonic()))
        return value

    async def write(self, name: str | bytes, value: bytes) -> None:
        """Set a register's value.  Waits while too few servers answer.

        With a U- variant (``u_dissemination``, ``u_masking``), a quorum has stored the value when this returns.  With
        the other variants it may still be in transit: this client sees it at once, and all clients do after
        :meth:`flush`.

        Raises OperationRefused, and LocalError for a name or value that is too long.  A write that was cancelled or
        refused may still take effect.
        """
        if not isinstance(value, bytes):
            raise TypeError(f"a register holds bytes, not {type(value).__name__}")
        if self._principal.rights != "rw":
            raise OperationRefused(REFUSALS[READ_ONLY])
        await self._finish(self._open().submit_write(_bytes_of(name), value, time.monotonic()))

    async def flush(self, timeout_s: float = FLUSH_S) -> list[int]:
        """Wait until all servers have the pending writes.  Return the servers that still lack some at the timeout."""
        channels = self._client.channels
        last = channels.last
        with move_on_if_stalled(timeout_s):
            self._links.watch()
            while channels.lacking(last):  # noqa: ASYNC110 - polling keeps acknowledgements cheap
                await trio.sleep(_FLUSH_POLL_S)
        return channels.lacking(last)

    def statistics(self) -> dict[str, int]:
        """Return the counters since the client started: operations, round trips, requests and bytes."""
        return {**self._client.counters, "wire_bytes": self._wire_bytes()}

    def take_over(self, new: Cluster) -> None:
        """Apply a new version of the cluster configuration, including its signing keys."""
        super().take_over(new)
        self.signatures.take_over(new)

    def _open(self) -> RegisterClient:
        if self._is_closed:
            raise LocalError("these registers are closed: use them inside the block of open_registers")
        return self._client

    def why_waiting(self, _now: float, /) -> str:
        rounds = self._client.rounds()
        if not rounds:
            return "writes are under way"
        oldest = rounds[0]
        missing = "; ".join(f"{server}: {self._down.get(server, 'no answer')}" for server in oldest.silent())
        if oldest.reasons():
            missing += f"; {oldest.reasons()}"
        return f"{len(oldest.answers)} servers answer and {oldest.needed()} are needed; missing {missing}"


def _bytes_of(name: str | bytes) -> bytes:
    if isinstance(name, str):
        return name.encode(errors="surrogateescape")
    if not isinstance(name, bytes):
        raise TypeError(f"a register's name is str or bytes, not {type(name).__name__}")
    return name


@asynccontextmanager
async def open_registers(
    cluster: Cluster, variant: Variant | None = None, client: str | None = None, buffers: int | None = None
) -> AsyncIterator[Registers]:
    """Implement :func:`qunfs.open_registers`.  At the end, pending writes get :data:`FLUSH_S` more seconds."""
    registers = Registers(cluster, variant or u_dissemination(cluster.t), client, buffers)
    try:
        async with registers.running(outlasts_cancellation=True):
            try:
                yield registers
            finally:
                with trio.CancelScope(shield=True):
                    lacking = await registers.flush()
                if lacking:
                    log.warning("the servers %s lack writes, and count as faulty for those registers", lacking)
    except BaseExceptionGroup as group:
        if len(group.exceptions) > 1:
            raise
        # Unwrap it, as the caller opened no nursery and expects no group.
        raise group.exceptions[0] from group.exceptions[0].__cause__
