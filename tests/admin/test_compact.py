"""How ``qunfs compact`` waits for replicas that are slow, silent or lying."""

from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from qunfs.admin.compact import MaintenanceRunner
from qunfs.protocol.model.messages import MaintenanceTask
from qunfs.protocol.model.quorum import threshold

WAIT_S = 30.0


class Replica:
    """How long each maintenance task takes."""

    def __init__(self, task_s=1.0, dead=0):
        self.task_s = task_s
        self.dead = dead
        self.begun = []

    def status(self, task):
        now = trio.current_time()
        self.begun += [(task, now)] if task else []
        done = [one for one, at in self.begun if now >= at + self.task_s]
        doing = {one: (now - at) / self.task_s for one, at in self.begun if now < at + self.task_s}
        return {
            "chore": task,
            "uptime_s": now,
            "dead_objects": self.dead,
            "burial_passes": done.count(MaintenanceTask.REAP),
            "sweep_hurried": MaintenanceTask.REST in doing,
            "rewrites": done.count(MaintenanceTask.REWRITE),
            **({"rewriting": int(100 * doing[MaintenanceTask.REWRITE])} if MaintenanceTask.REWRITE in doing else {}),
        }


class Odd(Replica):
    """A replica whose status is falsified once it has been asked for a certain task."""

    def __init__(self, task, change):
        super().__init__()
        self._task = task
        self._change = change

    def status(self, task):
        status = super().status(task)
        return self._change(status) if self._task in dict(self.begun) else status


def compacted(replicas, why_unreached=dict):
    async def server_status(server, timeout_s, task=MaintenanceTask.NONE):
        with trio.move_on_after(timeout_s):
            while (status := replicas[server].status(task)) is None:
                task = MaintenanceTask.NONE
                await trio.sleep(1)
        await trio.sleep(0.001)
        return status

    async def run():
        cluster = SimpleNamespace(n=len(replicas), quorums=threshold(1, 1) if len(replicas) > 1 else threshold(0, 0))
        core = SimpleNamespace(cluster=cluster, server_status=server_status, why_unreached=why_unreached)
        maintenance = MaintenanceRunner(core, WAIT_S, lambda _: None)
        with trio.fail_after(200 * WAIT_S):
            for step in (maintenance.look, maintenance.reap, maintenance.rest, maintenance.rewrite, maintenance.look):
                await step()
        return maintenance.left

    return trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize(("dead", "passes"), [(0, 1), (5, 3)])
def test_all_reap_and_rest_and_then_rewrite_one_at_a_time(dead, passes):
    replicas = [Replica(dead=dead) for _ in range(6)]
    assert compacted(replicas) == {}
    for replica in replicas:
        assert [task for task, _ in replica.begun] == [
            *[MaintenanceTask.REAP] * passes,
            MaintenanceTask.REST,
            MaintenanceTask.REWRITE,
        ]
    for one, other in pairwise(replicas):
        assert other.begun[-1][1] >= one.begun[-1][1] + one.task_s


@pytest.mark.parametrize("task", [MaintenanceTask.REAP, MaintenanceTask.REST])
def test_only_one_more_than_may_lie_runs_a_task_at_a_time(task):
    replicas = [Replica() for _ in range(6)]
    assert compacted(replicas) == {}
    began = sorted(dict(replica.begun)[task] for replica in replicas)
    assert began[1] < began[0] + replicas[0].task_s
    assert all(later >= earlier + replicas[0].task_s for earlier, later in zip(began, began[2:], strict=False))


@pytest.mark.parametrize("task_s", [0.02, 0.2])
def test_short_tasks_follow_each_other_closely(task_s):
    replicas = [Replica(task_s) for _ in range(6)]
    assert compacted(replicas) == {}
    turns = 3 + 3 + 5
    assert replicas[-1].begun[-1][1] < turns * (1.1 * task_s + 0.02)


@pytest.mark.full
def test_an_only_replica_is_waited_for_much_longer_than_the_wait():
    assert compacted([Replica(4 * WAIT_S)]) == {}


@pytest.mark.full
@pytest.mark.parametrize(
    ("task", "change", "why"),
    [
        (MaintenanceTask.REAP, lambda status: status | {"burial_passes": "many"}, "takes longer"),
        (MaintenanceTask.REAP, lambda status: status | {"stage": "learning"}, "is rebuilding"),
        (MaintenanceTask.REAP, lambda status: status | {"chore": None}, "ignores this client"),
        (MaintenanceTask.REAP, lambda status: status | {"uptime_s": 1 / (1 + status["uptime_s"])}, "was restarted"),
        (MaintenanceTask.REST, lambda status: status | {"sweep_hurried": True}, "takes longer"),
        (MaintenanceTask.REST, lambda status: status | {"room": "none"}, "too little free space"),
        (MaintenanceTask.REST, lambda _: None, "does not answer"),
        (MaintenanceTask.REWRITE, lambda status: status | {"rewriting": 10 * status["uptime_s"]}, "takes longer"),
        (
            MaintenanceTask.REWRITE,
            lambda status: status | {"rewrites": 0, "rewrite_failure": "disk on fire"},
            "disk on fire",
        ),
    ],
)
def test_one_that_fails_or_lies_is_named_and_holds_nobody_up(task, change, why):
    replicas = [Replica(), Odd(task, change), *(Replica() for _ in range(4))]
    left = compacted(replicas)
    assert list(left) == [1]
    assert why in left[1]
    assert replicas[-1].begun[-1][0] is MaintenanceTask.REWRITE


@pytest.mark.parametrize(
    ("busy_s", "why", "left"),
    [(12, {}, []), (12, {0: "timed out"}, []), (12, {0: "Connection refused"}, [0]), (WAIT_S, {}, [0])],
)
def test_a_replica_that_is_busy_at_the_start_is_waited_for(busy_s, why, left):
    class Busy(Replica):
        def status(self, task):
            return super().status(task) if trio.current_time() > busy_s else None

    assert list(compacted([Busy(), *(Replica() for _ in range(5))], lambda: why)) == left
