"""Make the replicas release unused disk space now.  Every wait is bounded, because a replica may lie."""

import math
from collections.abc import Callable
from typing import Any, Final

import trio

from qunfs.base.words import named
from qunfs.driver.client import QuClient
from qunfs.fsck.ending import end_removed
from qunfs.fsck.tidying import tidy
from qunfs.health.replicas import cause_of
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.messages import Chore
from qunfs.protocol.model.quorum import mask_of
from qunfs.scan.census import list_namespace
from qunfs.scan.replica_status import HELD, ReplicaStatus

BURIAL_PASSES: Final = 3
"""Replicas close an object in one pass, and hear in the next that a quorum has.  In the third, late ones follow."""
_ASK_EVERY_S: Final = 0.1
_ANSWER_S: Final = 2.0
_PATIENCE_S_MIN: Final = 5.0
"""This is longer than a replica's pause between two rewrites."""
_STILL_AT_IT: Final = "takes longer than --wait allows, and goes on by itself"


async def compact_all(core: QuClient, wait_s: float, show: Callable[[str], None]) -> dict[str, Any]:
    """Compact all replicas, and return the outcome as ``qunfs compact --json`` has it."""
    chores = Chores(core, wait_s, show)
    await chores.look()
    before = list(map(_held, chores.told))
    listing = await list_namespace(core, core.cluster.quorums, show)
    ended = await end_removed(core, core.index, listing, show)
    await tidy(core, listing, show)
    for step in (chores.bury, chores.rest, chores.rewrite, chores.look):
        await step()
    rows: list[dict[str, Any]] = [
        {
            "server": server,
            **after,
            "objects_buried": _more("tombstones", after, before[server]),
            "bytes_freed": _more("bytes_on_disk", before[server], after),
            "left": chores.left.get(server),
        }
        for server, after in enumerate(map(_held, chores.told))
    ]
    return {
        "replicas": rows,
        "bytes_freed": sum(row["bytes_freed"] for row in rows),
        "objects_waiting": max(row.get("dead_objects", 0) for row in rows),
        "objects_of_earlier_releases": ended,
        "bury_after_s": core.cluster.times.bury_after_s,
    }


def _held(told: dict[str, Any] | None) -> dict[str, int]:
    values = ReplicaStatus(told or {}).values
    return {key: int(values[key]) for key in HELD if key in values}


def _more(key: str, one: dict[str, int], other: dict[str, int]) -> int:
    return max(0, one[key] - other[key]) if key in one and key in other else 0


class _Left(Exception):
    """This says why a replica is not waited for any more."""


class Chores:
    """This is one run through all chores.  A replica that fails at one is left out of the rest."""

    def __init__(self, core: QuClient, wait_s: float, show: Callable[[str], None]) -> None:
        self._core, self._wait_s, self._show = core, max(wait_s, _PATIENCE_S_MIN), show
        self.left: dict[int, str] = {}
        """This maps each replica that has not done everything to the reason."""
        self.told: list[dict[str, Any] | None] = [None] * core.cluster.n
        """This has each replica's last status."""

    async def look(self) -> None:
        """Ask all replicas for their status."""

        async def one(server: int) -> None:
            self.told[server] = await self._core.server_status(server, _ANSWER_S) or self.told[server]
            if self.told[server] is None:
                self.left.setdefault(server, self._silence(server))

        async with trio.open_nursery() as nursery:
            for server in range(len(self.told)):
                if self.told[server] is not None or server not in self.left:
                    nursery.start_soon(one, server)

    async def bury(self) -> None:
        """Have all replicas bury what may be buried."""
        for number in range(1, BURIAL_PASSES + 1):
            await self._together(Chore.BURY, f"burying, pass {number} of at most {BURIAL_PASSES}")
            if not any(ReplicaStatus(self.told[server] or {}).count("dead_objects") for server in self._taking_part()):
                return

    async def rest(self) -> None:
        """Have all replicas put to rest what is not being changed."""
        await self._together(Chore.REST, "putting objects to rest")

    async def rewrite(self) -> None:
        """Have one replica after the other rewrite its database."""
        for server in self._taking_part():
            with trio.move_on_after(self._wait_s) as patience:
                await self._rewrite(server, patience)
            if patience.cancelled_caught:
                self.left[server] = _STILL_AT_IT

    async def _rewrite(self, server: int, patience: trio.CancelScope) -> None:
        reached = -1

        def on_told(told: ReplicaStatus) -> None:
            nonlocal reached
            percent = told.rewrite_percent or 0
            if percent > reached:
                reached, patience.deadline = percent, trio.current_time() + self._wait_s
            self._show(f"replica {server} rewrites its database: {reached}%")

        await self._follow(server, Chore.REWRITE, on_told)

    async def _together(self, chore: Chore, doing: str) -> None:
        """Have all replicas do a chore.  Requests wait behind each, so only one more is at it than may lie.

        When only as many are busy as may lie, they get as long again as it has taken so far, plus the wait.
        """
        busy, at_it, began = set(self._taking_part()), list[int](), trio.current_time()

        def on_told(_: ReplicaStatus) -> None:
            self._show(f"{doing}: waiting for {named('replica', sorted(busy))}")
            if nursery.cancel_scope.deadline == math.inf and not quorums.exceeds_malevolent(mask_of(list(busy))):
                nursery.cancel_scope.deadline = 2 * trio.current_time() - began + self._wait_s

        async def one(server: int) -> None:
            await self._follow(server, chore, on_told)
            busy.remove(server)
            at_it.remove(server)

        quorums = self._core.cluster.quorums
        async with trio.open_nursery() as nursery:
            for server in sorted(busy):
                while quorums.exceeds_malevolent(mask_of(at_it)):  # noqa: ASYNC110 - their ends are polled too
                    await trio.sleep(_ASK_EVERY_S)
                at_it.append(server)
                nursery.start_soon(one, server)
        self.left.update(dict.fromkeys(busy, _STILL_AT_IT))

    async def _follow(self, server: int, chore: Chore, on_told: Callable[[ReplicaStatus], None]) -> None:
        """Ask a replica for a chore, and return when that is done or the replica is left out."""
        try:
            first = told = await self._begin(server, chore)
            while not _is_done(chore, first, told):
                _require_able(chore, told)
                on_told(told)
                await trio.sleep(_ASK_EVERY_S)
                before, told = told, await self._ask(server, Chore.NONE)
                if told.count("uptime_s") < before.count("uptime_s"):
                    raise _Left("has started again meanwhile")
            if chore is Chore.REWRITE and told.count("rewrites") <= first.count("rewrites"):
                raise _Left(f"has not rewritten its database: {told.rewrite_failure}")
        except _Left as why:
            self.left[server] = str(why)

    async def _begin(self, server: int, chore: Chore) -> ReplicaStatus:
        until = trio.current_time() + _PATIENCE_S_MIN / 2
        while (told := await self._ask(server, chore)).count("chore") != chore:
            if trio.current_time() > until:
                raise _Left("ignores this client; check that it has the newest cluster.toml")
            await trio.sleep(_ASK_EVERY_S)
        return told

    async def _ask(self, server: int, chore: Chore) -> ReplicaStatus:
        until = trio.current_time() + self._wait_s / 2
        while (told := await self._core.server_status(server, _ANSWER_S, chore)) is None:
            if server in self._core.why_unreached() or trio.current_time() > until:
                raise _Left(self._silence(server))
        self.told[server] = told
        return ReplicaStatus(told)

    def _taking_part(self) -> list[int]:
        return [server for server in range(len(self.told)) if server not in self.left]

    def _silence(self, server: int) -> str:
        return f"does not answer ({cause_of(self._core.why_unreached().get(server))})"


def _is_done(chore: Chore, first: ReplicaStatus, told: ReplicaStatus) -> bool:
    if chore is Chore.BURY:
        return told.count("burial_passes") > first.count("burial_passes")
    return not told.count("sweep_hurried") if chore is Chore.REST else told.rewrite_percent is None


def _require_able(chore: Chore, told: ReplicaStatus) -> None:
    """Raises _Left for a replica that puts its chores off."""
    if not told.is_ready:
        raise _Left("is rebuilding" if told.is_rebuilding else "is starting")
    if told.room is Room.NONE if chore is Chore.BURY else told.is_full:  # burial frees pages within the file
        raise _Left("has too little free space on its disk; free some there")
