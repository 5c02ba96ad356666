"""Send requests to all block servers in parallel, and exclude the servers that fail or are too slow.

Scrubs, gc, rebuilds, snapshots and resizes work in *steps*, each of which is one call of :meth:`BlockServerGroup.each`.
A job may take hours, so it must outlast a server's restart:

* A server that loses its connection is waited for, and repeats the step.  Waiting and lag share one allowance, which
  grows with the job's age.  Steps that are done in time refill it, and waiting for the client's own link does not
  count.
* A server that stays away longer, or was down at the start, is excluded from later steps.  It is *taken back* once it
  has connected.  One that refuses, lags or has a wrong clock stays out.
* A server that has missed a step is named in the result.  It is not told that it is scrubbed, and keeps all its pins
  when the oldest snapshots are dropped.  gc sweeps it only if it read its clock before the scan.
* A block counts as lost, and pins or a catalog row as stored, only if n-t servers have completed that same step.

A server whose own link is thin looks like one that trickles on purpose, and is excluded too.  A scrub then makes that
server's copies elsewhere.  A resize stops before it seals the old servers, and continues when it is run again.
"""

import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

from qunfs.base.causes import FEW_BLOCK_SERVERS
from qunfs.base.formatting import quoted
from qunfs.client.blocks.client import BlockClient
from qunfs.net.blocks.placing import is_gone, preference
from qunfs.protocol.model.errors import LocalError

READ_TOGETHER: Final = 32
CONNECT_S: Final = 10.0
"""Timeout for the first connection.  It is generous, because block servers have a low priority.

A server that misses it is excluded until it connects.
"""
TIMEOUT_S: Final = 60.0
"""Total lag after which a server is excluded.  Delays accumulate, so a liar gains nothing by stalling each reply."""
_EARNED: Final = 0.1
"""Share of a job's age that is added to TIMEOUT_S, up to ten times that in all, so long jobs outlast a reboot."""
_RETURN_S: Final = 5.0
"""Minimum timeout for a server that is taken back."""
_POLL_S: Final = 0.1
_SLOWER_MAX: Final = 4
"""A server lags once it takes this many times as long as all but b servers did, plus a round trip."""
_ROUND_TRIP_S: Final = 0.25


@dataclass(slots=True)
class BlockCopies:
    """The servers that have a copy of a block, and the block's encrypted bytes if it was read."""

    name: bytes
    servers: set[int] = field(default_factory=set)
    sealed: bytes | memoryview | None = None


def copies_of(names: Iterable[bytes], has: Mapping[int, Sequence[bool]]) -> list[BlockCopies]:
    """Return which servers have each block, given each server's yes or no for the names."""
    return [BlockCopies(name, {server for server in has if has[server][place]}) for place, name in enumerate(names)]


def left_out_lines(reasons: Mapping[int, str]) -> list[str]:
    """Return one line of text for each excluded server, with the reason."""
    return [f"block server {server} was left out: {why}" for server, why in sorted(reasons.items())]


class BlockServerGroup:
    """The group of a cluster's block servers, for sending the same request to all of them.

    ``source`` is the group of another cluster with the same key.  It is asked for blocks that no server here has.
    """

    def __init__(self, blocks: BlockClient, source: BlockServerGroup | None = None) -> None:
        self.blocks: Final = blocks
        self.quorums: Final = blocks.cluster.quorums
        self.left_out: Final[dict[int, str]] = {}
        """Map from each server that has missed a step to the reason.  It stays here even if it is taken back."""
        self._taken_back: set[int] = set()
        self.exclusions = 0
        """Number of exclusions so far, by which a caller can tell whether a server has failed during some work."""
        self._may_return_at: dict[int, float] = {}
        """Map from each server that is excluded only for a lost connection to the earliest time to take it back."""
        self._returned_at: dict[int, float] = {}
        self._has_worked: set[int] = set()
        self._began = math.inf
        self.source: Final = source
        self._behind_s = [0.0] * self.quorums.n
        """Each server's accumulated lag, which is deducted from its timeout."""
        self._short_timeout_s: float | None = None

    @property
    def excluded(self) -> set[int]:
        """The servers that did not complete the latest step, or were excluded since."""
        return self.left_out.keys() - self._taken_back

    def hurry(self, timeout_s: float) -> None:
        """From now on, exclude up to t servers that lag by ``timeout_s``, because others are waiting for this work."""
        self._behind_s = [0.0] * self.quorums.n
        self._short_timeout_s = timeout_s

    async def each[T](self, work: Callable[[int], Awaitable[T]], allowed_s: float = 0.0) -> dict[int, T]:
        """Run ``work`` for each server in parallel.  Exclude any server that raises OSError or lags too much.

        Return a map from each server that has completed the work to its result.

        ``work`` must be safe to repeat, because a server that restarts is waited for.  It may also be called for a
        server that has missed earlier steps, which is in :attr:`left_out`.  Steps must not overlap.

        For unevenly distributed work, ``allowed_s`` is extra time that a server may take however fast the others are.
        """
        began = trio.current_time()
        due = math.inf
        self._began = min(self._began, began)
        self._take_back(began)
        busy = {server: trio.CancelScope() for server in range(self.quorums.n) if server not in self.excluded}
        results: dict[int, T] = {}
        waited_s = dict.fromkeys(busy, 0.0)
        excused_s = {server: self._excused_s(server) for server in busy}

        def clock(server: int) -> float:
            """Return the time, without what the server has spent in this step on waiting for this client's link."""
            return trio.current_time() - (self._excused_s(server) - excused_s[server])

        async def time_out(server: int, scope: trio.CancelScope) -> None:
            deadline = due + self._timeout_s(server)
            while (left_s := deadline - clock(server)) > 0:  # noqa: ASYNC110 - there is no event
                await trio.sleep(max(left_s, _POLL_S / 100))
            scope.cancel()

        async def attempt(server: int) -> None:
            while server not in results:
                try:
                    results[server] = await work(server)
                except OSError:
                    if server not in self._has_worked or not self.is_disconnected(server):
                        raise
                    while self.is_disconnected(server):
                        if waited_s[server] >= self._timeout_s(server):
                            raise
                        # Waiting costs nothing while the step has to wait for others anyway.
                        if len(busy.keys() - self.blocks.unreached()) <= max(0, self._spare()):
                            waited_s[server] += _POLL_S
                        await trio.sleep(_POLL_S)

        async def one(server: int) -> None:
            nonlocal due
            await self._attempt(attempt, server, busy[server])
            del busy[server]
            now = trio.current_time()
            # This server's time sets the standard for the others.  Once only as many are busy as may be excluded,
            # ``due`` is fixed, and each of them is cancelled when it is later than that by its remaining timeout.
            in_time = min(due, began + _SLOWER_MAX * (now - began) + _ROUND_TRIP_S + allowed_s)
            lag_s = max(clock(server) - in_time, waited_s[server] or -math.inf)
            self._behind_s[server] = max(0.0, self._behind_s[server] + lag_s)
            if len(busy) <= self._spare():
                due = in_time
                for other, scope in busy.items():
                    nursery.start_soon(time_out, other, scope)
            if not busy:
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for server in busy:
                nursery.start_soon(one, server)
        return results

    async def _attempt(self, work: Callable[[int], Awaitable[None]], server: int, scope: trio.CancelScope) -> None:
        why = "it took far longer than the others"
        try:
            with scope:
                await work(server)
                self._has_worked.add(server)
                return
        except OSError as error:
            why = error.strerror or str(error)
        self.exclude(server, why)
        if self.is_disconnected(server):  # The pause keeps a liar from making its callers retry for ever.
            self._may_return_at[server] = self._returned_at.get(server, -math.inf) + TIMEOUT_S
            if scope.cancelled_caught:
                self.left_out[server] = f"block server {server} does not answer: see its log"

    def _take_back(self, now: float) -> None:
        for server, at in list(self._may_return_at.items()):
            if at <= now and not self.is_disconnected(server):
                del self._may_return_at[server]
                self._taken_back.add(server)
                self._returned_at[server] = now
                if self._short_timeout_s is None:
                    self._behind_s[server] -= max(0.0, _RETURN_S - self._timeout_s(server))

    def exclude(self, server: int, why: str) -> None:
        """Exclude a server for the rest of the job."""
        self.left_out[server] = why
        self._taken_back.discard(server)
        self.exclusions += 1
        self._may_return_at.pop(server, None)

    def is_disconnected(self, server: int) -> bool:
        """Return whether there is no connection to a server at present."""
        return server in self.blocks.unreached()

    def _excused_s(self, server: int) -> float:
        return self.blocks.excused_s(server) if self._short_timeout_s is None else 0.0

    def _timeout_s(self, server: int) -> float:
        usual_s = min(TIMEOUT_S + _EARNED * (trio.current_time() - self._began), 10 * TIMEOUT_S)
        return (usual_s if self._short_timeout_s is None else self._short_timeout_s) - self._behind_s[server]

    def _spare(self) -> int:
        """Return how many servers may be excluded for being slow."""
        if self._short_timeout_s is None:
            return self.quorums.b
        return self.quorums.t - len(self.excluded)

    def reasons(self) -> str:
        """Return one line that lists the servers that have missed a step, and the reasons."""
        return "; ".join(f"{server}: {why}" for server, why in sorted(self.left_out.items()))

    def require_enough(self) -> None:
        """Raise LocalError if so many servers missed the latest step that the others could miss a stored block."""
        # ``is_gone`` tells whether this many servers, if all lacked a block, would prove that it is not stored.
        if not is_gone(self.quorums, self.quorums.n - len(self.excluded)):
            raise LocalError(f"{FEW_BLOCK_SERVERS} ({self.reasons()}); see: qunfs status")

    async def claims(self, names: Sequence[bytes]) -> list[BlockCopies]:
        """Return, for each block, the servers that claim to have it.  The blocks are not read."""
        claimed = await self.each(lambda server: self.blocks.has(server, names))
        return copies_of(names, claimed)

    async def read(self, names: Sequence[bytes]) -> list[BlockCopies]:
        """Read each block from all servers, and return which servers have a valid copy.

        A result without bytes means that the block is certainly lost here, and that ``source`` has not sent it.
        Raises LocalError if too few servers reply to be sure.
        """
        found = await self._read_each(names)
        if missing := {copies.name: copies for copies in found if copies.sealed is None}:
            self.require_enough()
            if self.source:
                await self.source.read_any(missing)
        return found

    async def read_one(self, claimed: Sequence[BlockCopies]) -> list[BlockCopies]:
        """Like :meth:`read`, but read one copy of each block, and believe the other servers that claim to have it.

        The next server replaces one whose copy is wrong or missing.  If none is left, all servers are asked.
        """
        while unread := [copies for copies in claimed if copies.sealed is None and copies.servers]:
            shares: dict[int, list[BlockCopies]] = {server: [] for server in range(self.quorums.n)}
            for copies in unread:
                server = min(copies.servers, key=preference(copies.name, self.quorums.n).index)
                copies.servers.remove(server)
                shares[server].append(copies)
            await self.each(partial(self._fetch, shares), allowed_s=len(unread) * _ROUND_TRIP_S)
        missing = [copies.name for copies in claimed if copies.sealed is None]
        return [copies for copies in claimed if copies.sealed is not None] + (
            await self.read(missing) if missing else []
        )

    async def read_any(self, missing: Mapping[bytes, BlockCopies]) -> None:
        """Fill in the blocks that any server has.  A cluster that has lost disks may have few servers left."""
        for there in await self._read_each(list(missing)):
            missing[there.name].sealed = there.sealed
        self._require_any()

    def _require_any(self) -> None:
        if len(self.excluded) == self.quorums.n:
            raise LocalError(
                f"no block server of the old cluster answers ({self.reasons()}); "
                f"run on its machines: qunfs contents serve {quoted(self.blocks.cluster.directory)}"
            )

    async def _read_each(self, names: Sequence[bytes]) -> list[BlockCopies]:
        found = [BlockCopies(name) for name in names]
        await self.each(partial(self._fetch, dict.fromkeys(range(self.quorums.n), found)))
        return found

    async def _fetch(self, shares: Mapping[int, Sequence[BlockCopies]], server: int) -> None:
        """Read a server's share of the blocks, and record its valid copies in them."""
        served = await self.blocks.get_from(server, [copies.name for copies in shares[server]])
        for copies, sealed in zip(shares[server], served, strict=True):
            if sealed is not None:
                copies.servers.add(server)
                copies.sealed = sealed


class OldClusterGroup(BlockServerGroup):
    """The block servers of a cluster whose snapshots are copied.  Any one will do, since it may have lost the rest."""

    def require_enough(self) -> None:
        self._require_any()
