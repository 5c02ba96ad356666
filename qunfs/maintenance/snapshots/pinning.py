"""Pin blocks and add snapshots to the block servers' catalogs, for both taking and scrubbing snapshots.

A *drop* is an operator's order in cluster.toml to delete snapshots before they expire.

A *pin* is a block server's promise to keep a block until a date.  A drop also cancels pins, except those that were
renewed beforehand with the request RETAIN in place of PIN (see :func:`.retention.prepare_drop`).

Snapshots and scrubs first ask a block's t+b+1 preferred servers.  They ask the others only if one of those does not pin
it, or was caught lying or failing.  So the pins on surplus copies expire, and a block still gets t+b+1 pins if it has
that many copies.  ``prolong`` asks all servers, because ``drop --since`` may end the younger pins that a scrub has made
on the preferred ones.  Blocks are pinned in name order, so that a request changes few pages of the server's database.
"""

from collections.abc import Collection, Container, Sequence
from typing import Final

from qunfs.cluster import FILE_NAME, Cluster
from qunfs.cluster.times import time_text
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.maintenance.upkeep.server_group import BlockCopies, BlockServerGroup
from qunfs.net.blocks import placing
from qunfs.net.blocks.messages import StoreHealth
from qunfs.protocol.model.errors import LocalError


def pin_margin_s(keep_s: float) -> int:
    """Return how long a snapshot's pins outlast it, so that the next snapshots can rely on them.

    This is an eighth of ``keep_s`` in whole hours, and at most a day.
    """
    return 3600 * min(max(0, int(keep_s) // (8 * 3600)), 24)


def require_within_keep_max(cluster: Cluster, keep_s: float) -> None:
    """Raise LocalError if the block servers would not keep a snapshot for ``keep_s`` seconds."""
    keep_max_s = cluster.times.keep_max_s
    if keep_s > keep_max_s:
        remedy = f"to allow more: qunfs snapshot schedule DIR --keep-max {time_text(keep_s)}"
        raise LocalError(f"block servers keep a snapshot for {time_text(keep_max_s)} at most; {remedy}")


class SnapshotPinner:
    """A helper that pins blocks and registers snapshots at all block servers.

    Methods exclude servers that refuse, and raise LocalError when too few remain.
    """

    def __init__(self, holders: BlockServerGroup, retain: bool = False, everywhere: bool = False) -> None:
        self._holders = holders
        self._blocks = holders.blocks
        self._retain = retain
        self._everywhere = everywhere or retain  # RETAIN also protects each server's catalog rows.
        self.conditions: Final[dict[int, StoreHealth]] = {}
        """Map from server to the status that it reported when it first took part."""
        self._drop_version = holders.blocks.cluster.snapshots.drop_version
        self._short: set[bytes] = set()
        """The blocks of the last :meth:`pin` for which a preferred server lacked a copy or was a suspect."""
        self.clock = JobClock()
        """The clock of the dates that are passed to this object.  Servers with another date are excluded."""

    async def begin(self) -> None:
        """Fetch each server's status.  A server that drops snapshots after this call will refuse :meth:`enter`."""
        self.conditions.update(await self._holders.each(self._blocks.condition))

    async def begin_checked(self, keep_s: float = 0.0) -> None:
        """Fetch each server's status, and exclude servers with a wrong clock or a pending drop of snapshots.

        Raise LocalError if ``keep_s`` exceeds the cluster's ``keep_max``.
        """
        require_within_keep_max(self._blocks.cluster, keep_s)
        self.conditions.update(await self._holders.each(self._checked_condition))
        self.leave_out_those_yet_to_drop()

    async def require_no_drop(self) -> None:
        """Raise LocalError if more than b servers have dropped snapshots since :meth:`begin`."""
        since = SnapshotPinner(self._holders)
        await since.begin()
        dropping = [s for s, now in since.conditions.items() if now.dropped != self.conditions.get(s, now).dropped]
        if len(dropping) > self._holders.quorums.b:
            raise LocalError("snapshots were dropped meanwhile; run this again")

    def leave_out_those_yet_to_drop(self) -> None:
        """Exclude servers whose cluster.toml lacks the latest order to drop snapshots.

        Such servers still list the dropped snapshots, and will cancel new pins too when they get the order.
        """
        for server, condition in self.conditions.items():
            if condition.dropped < self._blocks.cluster.snapshots.drop_version:
                self._holders.exclude(server, f"it has yet to drop snapshots: accept the newest {FILE_NAME} there")
        self._holders.require_enough()

    async def _checked_condition(self, server: int) -> StoreHealth:
        """Return a server's status.  Raise OSError if its clock is wrong."""
        condition = await self._blocks.condition(server)
        self.clock.require_same(condition.now_ns)
        return condition

    async def _admit(self, server: int) -> None:
        """Fetch the status of a server that was away at the start.  Raise OSError if it cannot take part."""
        if server not in self.conditions:
            condition = await self._checked_condition(server)
            if condition.dropped != self._drop_version:
                raise OSError(f"its {FILE_NAME} and this machine's differ in which snapshots are dropped")
            self.conditions[server] = condition

    async def pin(self, names: Sequence[bytes], until_ns: int, suspects: Collection[int] = ()) -> list[BlockCopies]:
        """Pin up to NAMES_MAX blocks until ``until_ns``, and return which servers have pinned each one.

        If all preferred servers pin a block, and none is among the ``suspects``, the other servers are not asked, so
        that their pins can expire.  With ``everywhere`` or ``retain``, all servers are asked.
        """
        homes = {name: placing.preferred(self._holders.quorums, name) for name in names}
        found: dict[bytes, set[int]] = {name: set() for name in names}

        async def ask(server: int, share: list[bytes]) -> None:
            await self._admit(server)
            pinned = await self._pin_at(server, share, until_ns, self._retain)
            for name, has in zip(share, pinned, strict=True):
                if has:
                    found[name].add(server)

        # A server spares only the blocks that it lacked at the last PIN, so each PIN names all that are still short.
        everywhere = homes if self._everywhere else self._short
        await self._holders.each(lambda s: ask(s, [n for n in homes if s in homes[n] or n in everywhere]), 1.0)
        self._short = {name for name in homes if not homes[name] <= found[name].difference(suspects)}
        if self._short:
            await self._holders.each(lambda server: ask(server, sorted(self._short)))
        self._holders.require_enough()
        return [BlockCopies(name, found[name]) for name in names]

    async def _pin_at(self, server: int, names: Sequence[bytes], until_ns: int, retain: bool = False) -> list[bool]:
        """Pin blocks at one server.  Raise OSError if its date has changed, since the pins may then be too short."""
        try:
            pinned = await self._blocks.pin(server, names, until_ns, retain)
        except PermissionError:  # A server also forbids a date that is beyond keep_max by its own clock.
            await self._require_same_date(server)
            raise
        await self._require_same_date(server)
        return pinned

    async def _require_same_date(self, server: int) -> None:
        self.clock.require_same((await self._blocks.usage(server)).now_ns)

    async def follow_servers(self, date_ns: int) -> None:
        """Go by the servers' present date, ``date_ns``, and not by this machine's.  Exclude those that have another."""
        self.clock = JobClock(date_ns)
        await self._holders.each(self._require_same_date)
        self._holders.require_enough()

    def is_safe(self, copies: BlockCopies) -> bool:
        """Return whether more than t servers have pinned a block, so that at least one of them is not faulty."""
        return len(copies.servers) > self._holders.quorums.t

    async def enter(self, name: bytes, sealed: bytes, until_ns: int, at: Container[int], is_copy: bool) -> set[int]:
        """Store and pin a snapshot's header block at the servers in ``at``, and add the snapshot to their catalogs.

        Return the servers that refuse to list it.

        ``sealed`` is the encrypted header block, and ``name`` is its hash.  ``is_copy`` is false only if this client
        has taken the snapshot.
        """
        refusing = set()

        async def ask(server: int) -> None:
            if server not in at:
                return
            await self._admit(server)
            if await self._pin_at(server, [name], until_ns) != [True]:
                await self._blocks.put_to(server, {name: sealed})
                await self._pin_at(server, [name], until_ns)
            if not await self._blocks.enter(server, name, until_ns, self.conditions[server].dropped, is_copy):
                refusing.add(server)
            await self._require_same_date(server)

        await self._holders.each(ask, allowed_s=1.0)
        return refusing
