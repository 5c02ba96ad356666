"""The asynchronous (trio) client of a cluster's block servers (docs/internals/blocks.md).

Mounts use ``put`` and ``get``, which choose the servers and fail over between them.  Garbage collection, scrubs,
snapshots and resizes use the other methods, which each address one server.  All become jobs for the ``Dispatcher``.
"""

import contextlib
import errno
import os
import time
from collections.abc import Callable, Mapping, Sequence
from statistics import median_low
from typing import Any, Final

from qunfs.base.concurrency import gather
from qunfs.client.blocks.dispatcher import FEW, Dispatcher
from qunfs.client.blocks.pacing import Pacer
from qunfs.client.blocks.request_queue import SILENT_S, BlockJob
from qunfs.client.driver.base import ClientNetworkDriver
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Cluster
from qunfs.net.blocks import messages
from qunfs.net.blocks.messages import (
    GET,
    NAMES_MAX,
    PUT,
    QUESTION,
    BlockMetadata,
    CatalogRow,
    Listed,
    Overcommit,
    StoreHealth,
    Usage,
    Verb,
)
from qunfs.net.blocks.names import NAME_BYTES, SEALED_BYTES_MAX
from qunfs.net.blocks.placing import copies, lack_of_space, preference, usable_space
from qunfs.net.connection import Connection
from qunfs.net.tls import Peer
from qunfs.protocol.model.change_feed_pages import ChangeFeedPage
from qunfs.protocol.model.errors import LocalError, Moved, OperationGivenUp
from qunfs.protocol.model.evidence import Finding, SuspicionReason

_GATHERED_BYTES: Final = 64 * 1024
"""Size up to which requests share one send(2), and so one wake-up of their server."""


class BlockClient(ClientNetworkDriver[Dispatcher]):
    """A client of all block servers, which any number of tasks may use within :meth:`running`.

    An operation that is aborted raises OperationGivenUp.
    """

    _noun = "block server"
    _awake_s = 0.0  # Busy polling would take CPU time from the block servers, which run at a lower priority.
    _reconnects_for_resize = False

    def __init__(self, cluster: Cluster, name: str | None = None) -> None:
        if not cluster.replicates_contents:
            raise LocalError(f"{cluster.directory}: contents are local; replicate them with: qunfs contents enable")
        super().__init__(cluster, cluster.client(name), Dispatcher(cluster.quorums), cluster.n)
        self._reactor.network = messages.CLIENT_NETWORK
        self._reactor.frame_bytes_max = messages.LIMITS.frame_bytes_max
        self._pacers: dict[Connection, Pacer] = {}

    async def put(
        self, blocks: Mapping[bytes, bytes], /, overcommit: Overcommit = Overcommit.NOTHING, *, priority: bool = False
    ) -> None:
        """Store blocks, and return once t+b+1 servers have each on disk.  Raise OSError if the servers refuse."""
        await self._run_anywhere(
            lambda n: [
                BlockJob(PUT, name, block, preference(name, n), overcommit=overcommit, has_priority=priority)
                for name, block in blocks.items()
            ]
        )

    async def get(self, names: Sequence[bytes], /) -> list[memoryview]:
        """Fetch blocks and verify them against their names.  Raise OSError if one is certainly lost."""
        return await self._run_anywhere(lambda n: [BlockJob(GET, name, b"", preference(name, n)) for name in names])

    def fail_fast(self) -> None:
        """Make :meth:`get` fail as soon as n-t servers deny having a block, so that a liar cannot delay it."""
        self._client.may_wait = False

    def free_space(self) -> tuple[int, int] | None:
        """Return the total and free bytes for file contents, or None if too few servers have reported.

        The figures may be a few seconds old.  Servers on the same host are assumed to share a disk.  A confined
        client with a quota gets that quota, and what it can still use of it.
        """
        disks = len({server.host for server in self._cluster.servers})
        quorums = self._cluster.quorums
        usages = list(self._client.usages.values())
        own = self._principal
        free_space = usable_space(quorums, disks, usages)
        if free_space is None or not own.volume or own.quota_bytes is None:
            return free_space
        used = median_low(usage.clients.get(own.index, 0) for usage in usages) * quorums.n // copies(quorums)
        return own.quota_bytes, min(max(0, own.quota_bytes - used), free_space[1])

    def space(self) -> float:
        """Return how many bytes this client can still store, or infinity until enough servers have reported."""
        return self._client.space

    def lack_of_space(self) -> OSError:
        """Return the error, usually ENOSPC or EDQUOT, for a write that exceeds :meth:`space`."""
        return lack_of_space(self._cluster.quorums, list(self._client.left.values()))

    async def ask_for_space(self) -> None:
        """Request fresh free-space reports, and wait until n-t servers have replied or the rest are silent."""
        replies_needed = self._cluster.n - self._cluster.t

        async def ask(server: int) -> None:
            nonlocal replies_needed
            with contextlib.suppress(OSError, OperationGivenUp, Moved):
                await self._ask(server, Verb.USAGE, time_ns=messages.WATCH)
                replies_needed -= 1
            if not replies_needed:
                scope.cancel()

        with move_on_if_stalled(SILENT_S) as scope:
            if len(self._client.left) < replies_needed:
                await self.first_connections(SILENT_S)
            await gather(ask, range(self._cluster.n))

    def statistics(self) -> dict[str, int]:
        """Return the request and traffic counters since the client started."""
        return {**self._client.counters, "block_wire_bytes": self._wire_bytes()}

    def excused_s(self, server: int) -> float:
        """Return the total time for which a server's transfers have waited for this client's own link."""
        return self._client.excused_s[server] if server < self._cluster.n else 0.0  # A resize may have removed it.

    def findings(self) -> list[Finding]:
        """Return the evidence of misbehaviour against servers, ordered by server."""
        return self._client.evidence.findings()

    # ---- Requests to a single server, which may lie.
    #
    # All raise OSError, with EHOSTUNREACH if the server does not reply.  A request that was unanswered when the
    # connection broke is sent again, and the reply then reports only what the retry changed.

    async def put_to(self, server: int, blocks: Mapping[bytes, bytes | memoryview]) -> None:
        """Store blocks on one server, which also repairs its damaged copies of them."""
        await self._run([BlockJob(PUT, name, bytes(block), [server], direct=True) for name, block in blocks.items()])

    async def get_from(self, server: int, names: Sequence[bytes]) -> list[memoryview | None]:
        """Fetch and verify one server's copies of blocks.  Return None for each that is missing or wrong."""
        return await self._run([BlockJob(GET, name, b"", [server], direct=True) for name in names])

    async def usage(self, server: int) -> Usage:
        """Return a server's disk usage and the time on its clock."""
        usage: Usage = await self._ask(server, Verb.USAGE)
        return usage

    async def listing(self, server: int, after: bytes = b"") -> list[Listed]:
        """Return the page of a server's blocks that follows the name ``after``.  The page is empty at the end."""
        page: list[Listed] = await self._ask(server, Verb.LIST, [after] if after else [])
        return page

    async def has(self, server: int, names: Sequence[bytes]) -> list[bool]:
        """Return whether a server has each block.  It does not read them, so a copy may still be corrupt."""
        return await self._ask_of_each(server, Verb.HAS, names)

    async def condemn(self, server: int, names: Sequence[bytes], began_ns: int) -> list[bool]:
        """Mark blocks as garbage, and return whether each is newly marked.

        Blocks that were put since ``began_ns`` on the server's clock are not marked.
        """
        return await self._ask_of_each(server, Verb.CONDEMN, names, began_ns)

    async def pardon(self, server: int, names: Sequence[bytes]) -> list[bool]:
        """Remove the garbage mark from blocks, and return whether each had one."""
        return await self._ask_of_each(server, Verb.PARDON, names)

    async def charge(self, server: int, volumes: Mapping[bytes, int]) -> None:
        """Tell a server in which volume each block is used, or 0 for none, so that it charges the right quota."""
        names = [part for name, volume in volumes.items() for part in (name, volume.to_bytes(NAME_BYTES))]
        await self._ask_of_each(server, Verb.CHARGE, names)

    async def charged(self, server: int, names: Sequence[bytes]) -> list[bool]:
        """Return whether each block counts against some client's quota at a server."""
        return await self._ask_of_each(server, Verb.CHARGED, names)

    async def delete(self, server: int, names: Sequence[bytes], before_ns: int) -> list[bool]:
        """Delete the blocks marked before ``before_ns`` on the server's clock.  Return whether each was deleted."""
        return await self._ask_of_each(server, Verb.DELETE, names, before_ns)

    async def pin(self, server: int, names: Sequence[bytes], until_ns: int, retain: bool = False) -> list[bool]:
        """Make a server keep blocks until ``until_ns``, and return whether it has each.

        With ``retain``, the pins also survive the next time that the oldest snapshots are dropped.
        """
        return await self._ask_of_each(server, Verb.RETAIN if retain else Verb.PIN, names, until_ns)

    async def pinned(self, server: int, names: Sequence[bytes]) -> list[bool]:
        """Return whether each block has an unexpired pin on a server."""
        return await self._ask_of_each(server, Verb.PINNED, names)

    async def enter(self, server: int, head: bytes, until_ns: int, dropped: int = 0, is_copy: bool = False) -> bool:
        """Add a snapshot, named by its header block ``head``, to a server's catalog.  Return whether it was accepted.

        ``dropped`` identifies the last order to drop snapshots that the server has applied, as its :meth:`condition`
        reported.
        """
        verb = Verb.ENTER_COPY if is_copy else Verb.ENTER
        return (await self._ask_of_each(server, verb, [head, dropped.to_bytes(NAME_BYTES)], until_ns))[0]

    async def catalog(self, server: int) -> list[CatalogRow]:
        """Return the snapshots in a server's catalog."""
        rows: list[CatalogRow] = await self._ask(server, Verb.CATALOG)
        return rows

    async def condition(self, server: int) -> StoreHealth:
        """Make a server check for lost files, and return its health report."""
        condition: StoreHealth = await self._ask(server, Verb.CONDITION)
        return condition

    async def scrubbed(self, server: int, began_ns: int) -> None:
        """Notify a server that a scrub has repaired what it lost before ``began_ns`` on its clock."""
        await self._ask(server, Verb.SCRUBBED, time_ns=began_ns)

    async def changes(self, server: int, cursor: bytes) -> ChangeFeedPage:
        """Return the next page of a server's feed of changed blocks.  Only a resize may call this."""
        changes: ChangeFeedPage = await self._ask(server, Verb.CHANGES, [cursor])
        return changes

    async def carry(self, server: int, promises: Mapping[bytes, BlockMetadata]) -> list[bool]:
        """Give a new server the quota owners, snapshot pins and garbage marks that blocks had before a resize.

        Return whether the server has each block.
        """
        names = [part for name, promise in promises.items() for part in (name, messages.PROMISE.pack(*promise))]
        return (await self._ask_of_each(server, Verb.CARRY, names))[::2]

    async def carry_row(self, server: int, row: CatalogRow) -> bool:
        """Copy a snapshot catalog row to a new server during a resize, and return whether the server accepted it."""
        answers: list[bool] = await self._ask(server, Verb.CARRY_ROW, [messages.CARRIED_ROW.pack(*row)])
        return answers[0]

    async def _ask_of_each(self, server: int, verb: Verb, names: Sequence[bytes], time_ns: int = 0) -> list[bool]:
        """Send a per-block query to one server in batches, and return its yes or no for each name."""
        answers: list[bool] = []
        for at in range(0, len(names), NAMES_MAX):
            answers += await self._ask(server, verb, names[at : at + NAMES_MAX], time_ns)
        return answers

    async def _ask(self, server: int, verb: Verb, names: Sequence[bytes] = (), time_ns: int = 0) -> Any:
        question = messages.pack_question(names, max(0, time_ns))
        return (await self._run([BlockJob(QUESTION, b"", question, [server], verb, direct=True)]))[0]

    # ---- Running operations

    async def _run_anywhere(self, jobs_for: Callable[[int], list[BlockJob]]) -> list[Any]:
        """Run the jobs that ``jobs_for`` builds for the number of servers.  Retry if a resize ends meanwhile."""
        while True:
            with contextlib.suppress(Moved):
                return await self._run(jobs_for(self._cluster.n))

    async def _run(self, jobs: list[BlockJob]) -> list[Any]:
        if self._is_closed:
            raise OperationGivenUp
        if not jobs:
            return []
        for job in jobs:  # Servers would close the connection on such a request, and it would be retried for ever.
            if job.kind != QUESTION and (len(job.name) != NAME_BYTES or len(job.body) > SEALED_BYTES_MAX):
                raise LocalError(f"a block needs a name of {NAME_BYTES} bytes, and {SEALED_BYTES_MAX} bytes at most")
        ticket = self._client.submit(jobs, time.monotonic())
        result: list[Any] | OSError = await self._finish(ticket, is_short=len(jobs) <= FEW and not jobs[0].direct)
        if isinstance(result, OSError):
            raise result
        return result

    def _after_activity(self, may_delay: bool = False) -> None:  # noqa: ARG002 - batching would not help blocks
        """Send requests until each socket is full.

        The other requests stay in the dispatcher's queues, where they are not copied and can still be cancelled.
        """
        for server in list(self._client.sending):
            connection = self._connections[server]
            is_full = connection.backlog() > 0
            while not is_full:
                request = self._client.next_request(server)
                if request is None:
                    connection.flush()
                    break
                if connection.backlog() + len(request[1]) < _GATHERED_BYTES:
                    connection.send(*request)
                else:
                    connection.send_now(*request)
                    is_full = connection.backlog() > 0
        super()._after_activity()

    def _run_timers(self) -> None:
        """Before each tick, report the progress of the TCP connections and adjust their rates."""
        now = time.monotonic()
        if self._pacers and self._client.next_tick() <= now:
            for connection, pacer in self._pacers.items():
                server = connection.peer.index
                traffic = connection.traffic()
                self._client.carried(server, connection.bytes_in + traffic.acknowledged)
                connection.limit_rate(pacer.limit(traffic, self._client.idle_round_trip_s(server), now))
        super()._run_timers()

    def on_connected(self, connection: Connection) -> None:
        """Size the socket buffers of a new connection, and start using it."""
        connection.widen(messages.SOCKET_BYTES)
        connection.limit_unsent(SEALED_BYTES_MAX // 2)  # A small request cannot overtake what the kernel has queued.
        if not connection.local:
            self._pacers[connection] = Pacer()
            self._client.carried(connection.peer.index, 0)
        super().on_connected(connection)

    def on_closed(self, connection: Connection, reason: str) -> None:
        """Handle a closed connection.  Expect a remote server to return, since the outage may be brief."""
        if not connection.local:
            self._client.await_return(connection.peer.index, time.monotonic())
        self._pacers.pop(connection, None)
        super().on_closed(connection, reason)

    def on_dial_failed(self, peer: Peer, reason: str) -> None:
        """Handle a failed connection attempt.  A refusal means that the server is down, so stop waiting for it."""
        if os.strerror(errno.ECONNREFUSED) in reason:
            self._client.await_no_more(peer.index)
        super().on_dial_failed(peer, reason)

    def _dial(self, server: int) -> None:
        entry = self._cluster.servers[server]
        local = self._cluster.local_blocks_directory(server)
        self._reactor.dial(Peer("server", server), entry.host, entry.block_port, local)

    def why_waiting(self, _now: float, /) -> str:
        missing = "; ".join(self._down.get(s, f"server {s}: no answer") for s in self._client.missing())
        if missing:
            return f"block servers are missing: {missing}"
        return "the block servers answer, but slowly"

    def _moved(self, _now: float) -> None:
        self._client = self._client.successor(self._cluster.quorums)

    def _renewed(self, server: int, _now: float) -> None:
        self._client.evidence.forget(server)

    def _malformed(self, server: int, why: str) -> None:
        self._client.evidence.note(server, SuspicionReason.MALFORMED, self._client.wall_ns, why)
