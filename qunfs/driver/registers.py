"""Byzantine quorum registers on the servers of a cluster, for programs that run trio (docs/reference/api.md)."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from qunfs.cluster import Cluster
from qunfs.cluster.signatures import Signatures
from qunfs.driver.base import Driver, log
from qunfs.protocol.model.errors import LocalError, OperationRefused
from qunfs.registers.client import RegisterClient, Unsettled
from qunfs.registers.messages import READ_ONLY, REFUSALS
from qunfs.registers.variants import Variant, u_dissemination

__all__ = ["OperationRefused", "Registers", "Unsettled", "open_registers"]

FLUSH_S: Final = 5.0
"""How long writes are still delivered by default: time enough to call a server again that was restarted."""
_FLUSH_LOOK_S: Final = 0.001


class Registers(Driver[RegisterClient]):
    """The registers of one variant; made by :func:`open_registers`.  Any number of tasks may use it at once."""

    def __init__(self, cluster: Cluster, variant: Variant, name: str | None = None, buffers: int | None = None) -> None:
        if variant.n > cluster.n:
            raise LocalError(
                f"{variant.name} with f={variant.f} needs {variant.n} servers and the cluster has {cluster.n}: "
                "choose a smaller f"
            )
        principal = cluster.client(name)
        self.variant: Final = variant
        self.signatures: Final = Signatures(cluster, principal.name)
        super().__init__(
            cluster, principal, RegisterClient(variant, principal.index, self.signatures, buffers), variant.n
        )

    async def read(self, name: str | bytes) -> bytes | None:
        """A register's value; None when it was never written.  Waits while too few servers answer.

        Raises Unsettled when no value can be believed, OperationRefused, and LocalError for an impossible name.
        """
        value: bytes | None = await self._finish(self._open().submit_read(_bytes_of(name), time.monotonic()))
        return value

    async def write(self, name: str | bytes, value: bytes) -> None:
        """Set a register.  Waits while too few servers answer.

        With a U- variant a quorum has stored it when this returns.  With the others it is on its way: this client sees
        it at once, and all do after :meth:`flush`.  Raises OperationRefused, and LocalError for a name or value that is
        too long.  A write that was cancelled or refused may still take effect.
        """
        if not isinstance(value, bytes):
            raise TypeError(f"a register holds bytes, not {type(value).__name__}")
        if self._principal.rights != "rw":
            raise OperationRefused(REFUSALS[READ_ONLY])
        await self._finish(self._open().submit_write(_bytes_of(name), value, time.monotonic()))

    async def flush(self, timeout_s: float = FLUSH_S) -> list[int]:
        """Wait until all servers have the writes that are on their way; those that lack some when the time is over."""
        channels = self._client.channels
        last = channels.last
        with trio.move_on_after(timeout_s):
            while channels.lacking(last):  # noqa: ASYNC110 - spares each acknowledgement a look for waiters
                await trio.sleep(_FLUSH_LOOK_S)
        return channels.lacking(last)

    def statistics(self) -> dict[str, int]:
        """Counters since the start: operations, round trips, requests, bytes."""
        return {**self._client.counters, "wire_bytes": self._wire_bytes()}

    def take_over(self, new: Cluster) -> None:
        """Go on by another version of the cluster, and by its keys."""
        super().take_over(new)
        self.signatures.take_over(new)

    def _open(self) -> RegisterClient:
        if self._is_closed:
            raise LocalError("these registers are closed: use them inside the block of open_registers")
        return self._client

    def _why_waiting(self, _now: float, /) -> str:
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
    """The registers on a cluster's first ``variant.n`` servers; by default U-dissemination with the cluster's t as f.

    ``client`` is one of the cluster's client names (None: the first), and ``buffers`` the paper's β.  However the block
    ends, writes that are on their way get :data:`FLUSH_S` more.  Raises LocalError when the cluster is too small, or
    lacks that client or its keys.
    """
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
        raise group.exceptions[0] from group.exceptions[0].__cause__  # the caller has opened no nursery
