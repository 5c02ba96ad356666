"""The status on which resize and accept-loss decide whether they may begin, and by which a mount sets its time."""

import time
from pathlib import Path

import pytest
import trio

from qunfs import cluster
from qunfs.admin.health import status_queries
from qunfs.admin.health.replicas import ClusterStatus, what_is_missing
from qunfs.client.driver.wall_clock import WallClock

READY = {"uptime_s": 0.3}
STARTING = {"uptime_s": 0.1, "stage": "asking"}


@pytest.mark.parametrize(
    ("first", "has_quorum"),
    [(STARTING, True), (STARTING | {"uptime_s": 60}, False), (STARTING | {"lacks_data": "empty"}, False)],
    ids=["just started", "stuck", "without data"],
)
def test_only_replicas_that_have_just_started_are_asked_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first: dict, has_quorum: bool
) -> None:
    made = cluster.create(tmp_path / "c", b=0, t=1)
    replies = iter([[first, first, READY, READY], [READY] * 4])
    monkeypatch.setattr(status_queries, "with_client", lambda *_: ClusterStatus(made, next(replies)))
    assert (what_is_missing(status_queries.cluster_status(made)) is None) == has_quorum


class Clocks:
    """A client of six replicas.  All clocks run with trio's, and are ahead of it by the given seconds."""

    def __init__(self, made: cluster.Cluster) -> None:
        self.cluster = made
        self.wall = WallClock()
        self.machine = 0
        self.replicas = [0] * made.n
        self.down: list[int] = []
        self.stall_s = 0

    def read(self, which: int) -> int:
        ahead = 0 if which == time.CLOCK_BOOTTIME else 10**6 + self.machine
        return round((trio.current_time() + ahead) * 1e9)

    def ahead(self) -> int:
        """Return by how many seconds the client's timestamps are ahead."""
        return round(self.wall.now() / 1e9 - 10**6 - trio.current_time())

    def unreached(self) -> list[int]:
        return self.down

    async def server_status(self, server: int, _: float) -> dict:
        ahead = self.replicas[server] - self.ahead()
        await trio.sleep(self.stall_s)
        return {"clock_ahead_s": ahead - self.stall_s / 2}


@pytest.fixture
def clocks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: object) -> Clocks:
    clocks = Clocks(cluster.create(tmp_path / "c"))
    monkeypatch.setattr(status_queries, "WALL", clocks.wall)
    monkeypatch.setattr(time, "clock_gettime_ns", clocks.read)
    return clocks


@pytest.mark.parametrize(("machine", "used"), [(-300, 0), (6, 0), (-4, -4)])
async def test_a_clock_that_is_over_five_seconds_off_is_not_used(clocks, nursery, machine, used):
    clocks.machine = machine
    await nursery.start(status_queries.follow_clocks, clocks)
    assert clocks.ahead() == used


async def test_the_replicas_are_followed_while_clocks_are_set_or_drift(clocks, nursery):
    await nursery.start(status_queries.follow_clocks, clocks)
    clocks.machine = -300
    assert clocks.ahead() == 0
    await trio.sleep(2)
    clocks.machine, clocks.replicas = 100, [100] * 6
    await trio.sleep(2)
    assert (clocks.ahead(), clocks.wall.offset) == (100, 0)
    clocks.replicas = [107] * 6
    await trio.sleep(61)
    assert clocks.ahead() == 107
    clocks.replicas, clocks.down = [200] * 6, [0]
    await trio.sleep(2)
    assert clocks.ahead() == 200


@pytest.mark.parametrize("down", [[], [1], [1, 2, 3, 4, 5]])
async def test_a_liar_does_not_move_the_clock(clocks, nursery, down):
    clocks.replicas[0] = 300
    clocks.down = down
    await nursery.start(status_queries.follow_clocks, clocks)
    assert clocks.ahead() == 0


async def test_a_stall_does_not_move_the_clock(clocks, nursery):
    clocks.stall_s = 30
    await nursery.start(status_queries.follow_clocks, clocks)
    assert clocks.ahead() == 0
