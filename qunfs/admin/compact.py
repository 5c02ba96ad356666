"""Make the replicas release unused disk space now, for ``qunfs compact``.

Replicas do all of this by themselves in time.  The command only asks each to begin now, and polls its status until it
has finished: removed objects become tombstones, old versions are pruned, and the database is rewritten without its
free pages.  Every wait is bounded, because a replica may lie.

The replicas call these three tasks REAP, REST and REWRITE.  Only an admin client may ask for them.  That hastens only
what a replica may do anyway, and never shortens ``bury_after``.
"""

import math
from collections.abc import Callable
from typing import Any, Final

import trio

from qunfs.admin.health.replicas import cause_of
from qunfs.base.formatting import named
from qunfs.client.driver.client import QuClient
from qunfs.maintenance.fsck.expired_sessions import tidy
from qunfs.maintenance.fsck.removed_objects import end_removed
from qunfs.maintenance.scan.object_lists import list_namespace
from qunfs.maintenance.scan.replica_status import HELD, ReplicaStatus
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.messages import MaintenanceTask
from qunfs.protocol.model.quorum import mask_of

REAP_PASSES: Final = 3
"""Maximum passes that turn removed objects into tombstones.

One closes the object to updates, one confirms that a quorum has done so, and one is for late replicas.
"""
_POLL_S_MIN: Final = 0.01
_POLL_S: Final = 0.1
_REPLY_TIMEOUT_S: Final = 2.0
_TIMEOUT_S_MIN: Final = 5.0
"""The shortest timeout.  It must exceed a replica's pause between two rewrites of its database."""
_TIMED_OUT: Final = "takes longer than --wait allows, and continues in the background"


async def compact_all(core: QuClient, wait_s: float, show: Callable[[str], None]) -> dict[str, Any]:
    """Compact all replicas, and return the report for ``qunfs compact --json``."""
    maintenance = MaintenanceRunner(core, wait_s, show)
    await maintenance.look()
    before = maintenance.usage()
    listing = await list_namespace(core, core.cluster.quorums, show)
    ended = await end_removed(core, core.index, listing, show)
    await tidy(core, listing, show)
    for step in (maintenance.reap, maintenance.rest, maintenance.rewrite, maintenance.look):
        await step()
    rows: list[dict[str, Any]] = [
        {
            "server": server,
            **after,
            "objects_buried": _excess("tombstones", after, before[server]),
            "bytes_freed": _excess("bytes_on_disk", before[server], after),
            "left": maintenance.left.get(server),
        }
        for server, after in enumerate(maintenance.usage())
    ]
    return {
        "replicas": rows,
        "bytes_freed": sum(row["bytes_freed"] for row in rows),
        "objects_waiting": max(row.get("dead_objects", 0) for row in rows),
        "objects_of_earlier_releases": ended,
        "bury_after_s": core.cluster.times.bury_after_s,
    }


def _excess(key: str, one: dict[str, int], other: dict[str, int]) -> int:
    """Return by how much a counter in ``one`` exceeds that in ``other``, or 0 if it does not or is missing."""
    return max(0, one[key] - other[key]) if key in one and key in other else 0


class _Skipped(Exception):
    """Raised to skip a replica, with the reason as its message."""


class MaintenanceRunner:
    """A runner of maintenance tasks on the replicas.  A replica that fails one task is skipped for the rest."""

    def __init__(self, core: QuClient, wait_s: float, show: Callable[[str], None]) -> None:
        self._core = core
        self._wait_s = max(wait_s, _TIMEOUT_S_MIN)
        self._show = show
        self.left: dict[int, str] = {}
        """The reason why each skipped replica did not finish."""
        self.statuses: dict[int, ReplicaStatus] = {}

    def usage(self) -> list[dict[str, int]]:
        """Return the object and byte counts that each replica reported last."""
        values = [self.statuses.get(server, ReplicaStatus({})).values for server in range(self._core.cluster.n)]
        return [{key: int(one[key]) for key in HELD if key in one} for one in values]

    async def look(self) -> None:
        """Refresh the replicas' statuses, except for those that were skipped without ever having replied."""

        async def refresh(server: int) -> None:
            try:
                await self._ask(server, MaintenanceTask.NONE)
            except _Skipped as reason:
                if server not in self.statuses:
                    self.left[server] = str(reason)

        async with trio.open_nursery() as nursery:
            for server in {*self.statuses, *self._remaining()}:
                nursery.start_soon(refresh, server)

    async def reap(self) -> None:
        """Replace removed objects with tombstones, where they are old enough."""
        for number in range(1, REAP_PASSES + 1):
            await self._run_on_all(
                MaintenanceTask.REAP, f"reaping removed objects, pass {number} of at most {REAP_PASSES}"
            )
            if not any(self.statuses[server].count("dead_objects") for server in self._remaining()):
                return

    async def rest(self) -> None:
        """Prune the old versions of idle objects."""
        await self._run_on_all(MaintenanceTask.REST, "pruning old versions")

    async def rewrite(self) -> None:
        """Rewrite the databases, one replica at a time.  Progress restarts the timeout."""
        for server in self._remaining():
            with trio.move_on_after(self._wait_s) as timeout:
                await self._rewrite(server, timeout)
            if timeout.cancelled_caught:
                self.left[server] = _TIMED_OUT

    async def _rewrite(self, server: int, timeout: trio.CancelScope) -> None:
        reached = -1

        def on_status(status: ReplicaStatus) -> None:
            nonlocal reached
            percent = status.rewrite_percent or 0
            if percent > reached:
                reached = percent
                timeout.deadline = trio.current_time() + self._wait_s
            self._show(f"replica {server} rewrites its database: {reached}%")

        await self._run_on(server, MaintenanceTask.REWRITE, on_status)

    async def _run_on_all(self, task: MaintenanceTask, doing: str) -> None:
        """Run a maintenance task on all replicas, b+1 at a time.

        A task delays requests, so few replicas should run it at once.  But b lying replicas may never finish, so one
        more is needed for progress.  Once all unfinished replicas could be Byzantine, they get a deadline: as long
        again as the task has taken so far, plus the timeout.
        """
        busy = set(self._remaining())
        running = list[int]()
        turn = trio.lowlevel.ParkingLot()
        began = trio.current_time()

        def on_status(_: ReplicaStatus) -> None:
            self._show(f"{doing}: waiting for {named('replica', sorted(busy))}")
            if nursery.cancel_scope.deadline == math.inf and not quorums.exceeds_malevolent(mask_of(list(busy))):
                nursery.cancel_scope.deadline = 2 * trio.current_time() - began + self._wait_s

        async def run_on(server: int) -> None:
            await self._run_on(server, task, on_status)
            busy.remove(server)
            running.remove(server)
            turn.unpark()

        quorums = self._core.cluster.quorums
        async with trio.open_nursery() as nursery:
            for server in sorted(busy):
                while quorums.exceeds_malevolent(mask_of(running)):
                    await turn.park()
                running.append(server)
                nursery.start_soon(run_on, server)
        self.left.update(dict.fromkeys(busy, _TIMED_OUT))

    async def _run_on(self, server: int, task: MaintenanceTask, on_status: Callable[[ReplicaStatus], None]) -> None:
        """Start a task on a replica, and poll until it is done or the replica has to be skipped."""
        began = trio.current_time()
        try:
            first = status = await self._begin(server, task)
            while not _is_done(task, first, status):
                _require_able(task, status)
                on_status(status)
                # Noticing the end late thus adds only a small fraction to a short task.
                await trio.sleep(min(_POLL_S, _POLL_S_MIN + (trio.current_time() - began) / 10))
                before = status
                status = await self._ask(server, MaintenanceTask.NONE)
                if status.count("uptime_s") < before.count("uptime_s"):
                    raise _Skipped("was restarted meanwhile")
            if task is MaintenanceTask.REWRITE and status.count("rewrites") <= first.count("rewrites"):
                raise _Skipped(f"has not rewritten its database: {status.rewrite_failure}")
        except _Skipped as why:
            self.left[server] = str(why)

    async def _begin(self, server: int, task: MaintenanceTask) -> ReplicaStatus:
        """Request a maintenance task until the replica acknowledges it, and return the replica's status."""
        until = trio.current_time() + _TIMEOUT_S_MIN / 2
        while True:
            status = await self._ask(server, task)
            if status.count("chore") == task:  # The status repeats the task that the replica has accepted.
                return status
            if trio.current_time() > until:
                raise _Skipped("ignores this client; check that it has the newest cluster.toml")
            await trio.sleep(_POLL_S)

    async def _ask(self, server: int, task: MaintenanceTask) -> ReplicaStatus:
        """Request a task, or with NONE only the status, and return the status.  Raises _Skipped if there is no reply.

        A replica that is merely slow gets the whole timeout, but one that refuses connections is given up early.
        """

        async def cancel_if_down() -> None:
            await trio.sleep(_REPLY_TIMEOUT_S)
            while cause_of(self._core.why_unreached().get(server)) == "time-out":
                self._show(f"waiting for replica {server}, which does not answer")
                await trio.sleep(_REPLY_TIMEOUT_S)
            nursery.cancel_scope.cancel()

        status = None
        timeout_s = _REPLY_TIMEOUT_S if server in self.left else self._wait_s / 2
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_if_down)
            status = await self._core.server_status(server, timeout_s, task)
            nursery.cancel_scope.cancel()
        if status is None:
            raise _Skipped(self._no_reply_reason(server))
        self.statuses[server] = ReplicaStatus(status)
        return self.statuses[server]

    def _remaining(self) -> list[int]:
        """Return the replicas that have not been skipped."""
        return [server for server in range(self._core.cluster.n) if server not in self.left]

    def _no_reply_reason(self, server: int) -> str:
        return f"does not answer ({cause_of(self._core.why_unreached().get(server))})"


def _is_done(task: MaintenanceTask, first: ReplicaStatus, status: ReplicaStatus) -> bool:
    """Return whether a task has ended.  ``first`` is the status with which the replica has accepted it."""
    if task is MaintenanceTask.REAP:
        return status.count("burial_passes") > first.count("burial_passes")
    if task is MaintenanceTask.REST:  # "sweep_hurried" is set while the requested pruning runs.
        return not status.count("sweep_hurried")
    return status.rewrite_percent is None


def _require_able(task: MaintenanceTask, status: ReplicaStatus) -> None:
    """Raise _Skipped if the replica would postpone the task."""
    if not status.is_ready:
        raise _Skipped("is rebuilding" if status.is_rebuilding else "is starting")
    lacks_space = status.is_full
    if task is MaintenanceTask.REAP:  # This needs less free space, as it frees pages within the database file.
        lacks_space = status.free_space is SpaceLevel.NONE
    if lacks_space:
        raise _Skipped("has too little free space on its disk; free some there")
