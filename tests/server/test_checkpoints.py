"""When replicas make checkpoints, by a clock that only the test moves."""

import math
from random import Random

import pytest

from qunfs import native
from qunfs.server.checkpoints import CheckpointScheduler, roundest
from qunfs.server.disk_rows import ROWS_MAX
from qunfs.server.store import open_store
from tests.support.disks import fill as fill_disk
from tests.support.versions import change

START_MS = 1_800_000_000_123

with_double = pytest.mark.skipif(bool(native.active()), reason="compiled code takes nothing but a real store")


class Filling:
    """A store and its disk, as far as checkpoints go."""

    def __init__(self, clock, waiting):
        self.disk = self
        self.clock = clock
        self.waiting = waiting
        self.made_at = []

    @property
    def checkpoints(self):
        return len(self.made_at)

    def fill(self):
        return self.waiting / ROWS_MAX

    def checkpoint(self):
        self.waiting = 0
        self.made_at.append(self.clock.ms)

    def take(self, rows):
        self.waiting += rows
        if self.waiting >= ROWS_MAX:
            self.checkpoint()


class Clock:
    ms = START_MS

    def __call__(self):
        return self.ms * 1_000_000


def checkpoints_of_six(every_ms, rows, plans):
    """When each makes one.  They begin differently full, and every 50 updates another is left out."""
    clock = Clock()
    chance = Random(1)
    stores = [Filling(clock, chance.randrange(ROWS_MAX)) for _ in range(6)]
    planners = [CheckpointScheduler(store, clock) for store in stores] if plans else []
    for update in range(10_000):
        if update % 50 == 0:
            left_out = chance.choice(stores)
        clock.ms += every_ms
        for store in stores:
            store.take(0 if store is left_out else rows)
        for planner in planners:
            planner.step()
    return [moment for store in stores for moment in store.made_at]


@pytest.mark.full
@with_double
@pytest.mark.parametrize(("every_ms", "rows"), [(2, 4), (3, 4), (5, 4), (3, 25), (7, 60)])
def test_clients_wait_for_the_checkpoints_of_all_at_once(every_ms, rows):
    unplanned, planned = (checkpoints_of_six(every_ms, rows, plans) for plans in (False, True))
    assert len(set(planned)) < len(set(unplanned)) / 2
    assert len(planned) <= 2 * len(unplanned)


def test_the_roundest_number_is_found():
    for after in range(70):
        for until in range(after + 1, 70):
            assert roundest(after, until) == max(range(after + 1, until + 1), key=lambda number: number & -number)


@pytest.mark.full
@pytest.mark.parametrize("jump_ms", [0, -(10**9)], ids=["steady", "set back"])
def test_a_store_that_fills_makes_a_checkpoint_before_it_has_to(tmp_path, jump_ms):
    clock = Clock()
    store = open_store(tmp_path / "data", {}, "async")
    planner = CheckpointScheduler(store, clock)
    before = store.checkpoints
    obj = 1000
    while store.checkpoints == before:
        clock.ms += 1 + (jump_ms if obj == 1010 else 0)
        obj += 1
        change(store, obj, {b"a": b"x"})
        store.commit()
        fill = store.disk.fill()
        planner.step()
    assert 0.5 <= fill < 1
    assert (store.disk.fill(), planner.step()) == (0, math.inf)
    store.close()


@with_double
def test_little_is_left_in_the_log_however_long():
    clock = Clock()
    store = Filling(clock, ROWS_MAX // 8)
    planner = CheckpointScheduler(store, clock)
    for _ in range(100):
        assert planner.step() == math.inf
        clock.ms += 60_000
    assert store.made_at == []


@with_double
@pytest.mark.parametrize("step_ms", [0, -7, 10**9], ids=["stands", "runs back", "leaps"])
def test_a_wrong_clock_at_most_doubles_the_checkpoints(step_ms):
    clock = Clock()
    store = Filling(clock, 0)
    planner = CheckpointScheduler(store, clock)
    for _ in range(20 * 64):
        clock.ms += step_ms
        store.take(ROWS_MAX // 64)
        assert planner.step() > 0
    assert 20 <= store.checkpoints <= 40


@pytest.mark.full
def test_a_planned_checkpoint_needs_no_more_space_and_a_kill_after_it_loses_nothing(small_disk):
    clock = Clock()
    store = open_store(small_disk / "data", {}, "async")
    planner = CheckpointScheduler(store, clock)
    before = store.checkpoints
    made = {}

    def add_one():
        obj = 1000 + len(made)
        made[obj] = change(store, obj, {b"a": b"x"})
        store.commit()
        clock.ms += 1

    while store.disk.fill() < 0.6:
        add_one()
    fill_disk(small_disk / "ballast")
    clock.ms += math.ceil(1000 * planner.step())
    planner.step()
    assert store.checkpoints == before + 1
    add_one()
    store.close(clean=False)
    store = open_store(small_disk / "data", {}, "async")
    assert {obj: store.history(obj).head.lt for obj in made} == made
    store.close()
