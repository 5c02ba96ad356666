"""Whose clock is off, how far, and what that means: beyond a bound a correct replica refuses what a client changes."""

from collections.abc import Mapping, Sequence
from statistics import median
from typing import TYPE_CHECKING, Any, Final

from qunfs.protocol.model.errors import LocalError, ahead_or_behind
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.quorum import mask_of

if TYPE_CHECKING:
    from qunfs.cluster import Cluster
    from qunfs.driver.client import QuClient

WORTH_TELLING_S: Final = 5.0
"""Clocks that are set over the network differ by milliseconds, and a busy machine replies some seconds late."""
REFUSED_S: Final = DEFAULT_LIMITS.client_time_window_ns / 1e9
ANSWER_SECONDS_MAX: Final = 1.0


def refusing(rows: Sequence[Mapping[str, Any]]) -> list[int]:
    """The replicas that refuse updates of clients whose clocks go by those of most replicas."""
    ahead = _ahead(rows)
    usual = median(ahead.values()) if ahead else 0.0
    return [server for server, seconds in ahead.items() if abs(seconds - usual) > REFUSED_S]


def complaints(loaded: "Cluster", rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """A line for every clock that is off, this machine's first, judged by what most replicas show."""
    ahead = _ahead(rows)
    usual = median(ahead.values()) if ahead else 0.0
    told = []
    if abs(usual) > WORTH_TELLING_S:
        refused = "; replicas refuse what is changed from here" if abs(usual) > REFUSED_S else ""
        told.append(f"this machine's clock is {ahead_or_behind(-usual)} those of the replicas{refused}: set it")
    for server, seconds in ahead.items():
        if abs(seconds - usual) > WORTH_TELLING_S:
            refuses = "; it refuses updates, and counts as faulty" if abs(seconds - usual) > REFUSED_S else ""
            told.append(f"replica {server}'s clock is {ahead_or_behind(seconds - usual)} the others'{refuses}: set it")
    return [*told, *_too_many(loaded, rows)]


def _too_many(loaded: "Cluster", rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """What is to be said when wrong clocks and replicas that do not answer are too many together."""
    wrong = refusing(rows)
    answering = [row["server"] for row in rows if row["state"] == "running"]
    if not wrong or not loaded.quorums.lacking(mask_of([server for server in answering if server not in wrong])):
        return []
    silent = loaded.n - len(answering)
    return [
        f"{len(wrong)} with a wrong clock and {silent} that do not answer are {len(wrong) + silent} faults, more than "
        f"this cluster tolerates (t={loaded.t}): updates wait"
    ]


def _ahead(rows: Sequence[Mapping[str, Any]]) -> dict[int, float]:
    """By replica how far its clock is ahead of this machine's, in seconds."""
    return {row["server"]: row["clock_ahead_s"] for row in rows if isinstance(row.get("clock_ahead_s"), int | float)}


async def ask_for_clocks(core: "QuClient") -> list[str]:
    """The same complaints, from those replicas that are reached and answer soon."""
    import trio

    loaded = core.cluster
    reached = set(range(loaded.n)).difference(core.unreached())
    rows: list[dict[str, Any]] = [{"server": server, "state": "silent"} for server in range(loaded.n)]

    async def ask(server: int) -> None:
        answer = await core.server_status(server, ANSWER_SECONDS_MAX)
        if answer is not None:
            rows[server] |= {"state": "running", "clock_ahead_s": answer.get("clock_ahead_s")}

    async with trio.open_nursery() as nursery:
        for server in reached:
            nursery.start_soon(ask, server)
    return complaints(loaded, rows)


def clocks_of(loaded: "Cluster") -> list[str]:
    """The same for a command that has no client; nothing where no client's keys are."""
    import trio

    from qunfs.driver.client import open_client
    from qunfs.objects import REGISTRY

    async def run() -> list[str]:
        async with open_client(loaded, None, REGISTRY) as core:
            return await ask_for_clocks(core)

    try:
        return trio.run(run)
    except LocalError:
        return []
