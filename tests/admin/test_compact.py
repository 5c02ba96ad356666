"""How ``qunfs compact`` waits for replicas that are slow, silent or lying."""

from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from qunfs.admin.compact import MaintenanceRunner
from qunfs.protocol.model.messages import Chore
from qunfs.protocol.model.quorum import threshold

WAIT_S = 30.0


class Replica:
    """Each chore takes it so long."""

    def __init__(self, chore_s=1.0, dead=0):
        self.chore_s = chore_s
        self.dead = dead
        self.begun = []

    def status(self, chore):
        now = trio.current_time()
        self.begun += [(chore, now)] if chore else []
        done = [one for one, at in self.begun if now >= at + self.chore_s]
        doing = {one: (now - at) / self.chore_s for one, at in self.begun if now < at + self.chore_s}
        return {
            "chore": chore,
            "uptime_s": now,
            "dead_objects": self.dead,
            "burial_passes": done.count(Chore.BURY),
            "sweep_hurried": Chore.REST in doing,
            "rewrites": done.count(Chore.REWRITE),
            **({"rewriting": int(100 * doing[Chore.REWRITE])} if Chore.REWRITE in doing else {}),
        }


class Odd(Replica):
    """From the moment that it is asked for some chore, what it says is changed."""

    def __init__(self, chore, change):
        super().__init__()
        self._chore = chore
        self._change = change

    def status(self, chore):
        told = super().status(chore)
        return self._change(told) if self._chore in dict(self.begun) else told


def compacted(replicas, why_unreached=dict):
    async def server_status(server, timeout_s, chore=Chore.NONE):
        with trio.move_on_after(timeout_s):
            while (told := replicas[server].status(chore)) is None:
                chore = Chore.NONE
                await trio.sleep(1)
        await trio.sleep(0.001)
        return told

    async def run():
        cluster = SimpleNamespace(n=len(replicas), quorums=threshold(1, 1) if len(replicas) > 1 else threshold(0, 0))
        core = SimpleNamespace(cluster=cluster, server_status=server_status, why_unreached=why_unreached)
        chores = MaintenanceRunner(core, WAIT_S, lambda _: None)
        with trio.fail_after(200 * WAIT_S):
            for step in (chores.look, chores.bury, chores.rest, chores.rewrite, chores.look):
                await step()
        return chores.left

    return trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize(("dead", "passes"), [(0, 1), (5, 3)])
def test_all_bury_and_rest_and_then_rewrite_one_at_a_time(dead, passes):
    replicas = [Replica(dead=dead) for _ in range(6)]
    assert compacted(replicas) == {}
    for replica in replicas:
        assert [chore for chore, _ in replica.begun] == [*[Chore.BURY] * passes, Chore.REST, Chore.REWRITE]
    for one, other in pairwise(replicas):
        assert other.begun[-1][1] >= one.begun[-1][1] + one.chore_s


@pytest.mark.parametrize("chore", [Chore.BURY, Chore.REST])
def test_only_one_more_than_may_lie_is_at_a_chore_at_a_time(chore):
    replicas = [Replica() for _ in range(6)]
    assert compacted(replicas) == {}
    began = sorted(dict(replica.begun)[chore] for replica in replicas)
    assert began[1] < began[0] + replicas[0].chore_s
    assert all(later >= earlier + replicas[0].chore_s for earlier, later in zip(began, began[2:], strict=False))


@pytest.mark.full
def test_an_only_replica_is_waited_for_much_longer_than_the_wait():
    assert compacted([Replica(4 * WAIT_S)]) == {}


@pytest.mark.full
@pytest.mark.parametrize(
    ("chore", "change", "why"),
    [
        (Chore.BURY, lambda told: told | {"burial_passes": "many"}, "takes longer"),
        (Chore.BURY, lambda told: told | {"stage": "learning"}, "is rebuilding"),
        (Chore.BURY, lambda told: told | {"chore": None}, "ignores this client"),
        (Chore.BURY, lambda told: told | {"uptime_s": 1 / (1 + told["uptime_s"])}, "was restarted"),
        (Chore.REST, lambda told: told | {"sweep_hurried": True}, "takes longer"),
        (Chore.REST, lambda told: told | {"room": "none"}, "too little free space"),
        (Chore.REST, lambda _: None, "does not answer"),
        (Chore.REWRITE, lambda told: told | {"rewriting": 10 * told["uptime_s"]}, "takes longer"),
        (Chore.REWRITE, lambda told: told | {"rewrites": 0, "rewrite_failure": "disk on fire"}, "disk on fire"),
    ],
)
def test_one_that_fails_or_lies_is_named_and_holds_nobody_up(chore, change, why):
    replicas = [Replica(), Odd(chore, change), *(Replica() for _ in range(4))]
    left = compacted(replicas)
    assert list(left) == [1]
    assert why in left[1]
    assert replicas[-1].begun[-1][0] is Chore.REWRITE


@pytest.mark.parametrize(
    ("busy_s", "why", "left"),
    [(12, {}, []), (12, {0: "timed out"}, []), (12, {0: "Connection refused"}, [0]), (WAIT_S, {}, [0])],
)
def test_a_replica_that_is_busy_at_the_start_is_waited_for(busy_s, why, left):
    class Busy(Replica):
        def status(self, chore):
            return super().status(chore) if trio.current_time() > busy_s else None

    assert list(compacted([Busy(), *(Replica() for _ in range(5))], lambda: why)) == left
