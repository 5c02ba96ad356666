"""Opens against a model of the kernel, in which any thread can fall asleep before and after any request."""

import random
from types import SimpleNamespace

import pyfuse3
import pytest
import trio

from qunfs.fuse_client import kernel_sizes, reopening
from qunfs.fuse_client.kernel_sizes import KernelSizes
from qunfs.fuse_client.reopening import TURN_S, WAIT_S, Reopenings

OBJ = 7


@pytest.fixture(autouse=True)
def nobody_is_retrying():
    yield
    reopening._retrying.clear()


class World:
    """One file.  The kernel takes an answer only if it has heard nothing of the file since it asked."""

    def __init__(self, nursery, seed=0):
        self.dice = random.Random(seed)
        self.closed = self.size = self.version = self.refusals = 0
        self.is_valid = True
        self.file = SimpleNamespace(object=OBJ, size=0, draft=object(), changes=0, dirty=False)
        self.sizes = KernelSizes()
        self.sizes.answered(OBJ, 0)
        self.reopenings = Reopenings(self.sizes, self.void, nursery)

    def void(self, _obj):
        self.version += 1
        self.is_valid = False

    async def doze(self):
        await trio.sleep(self.dice.random() ** 4 / 100)

    async def ask(self):
        version = self.version
        await self.doze()
        size = self.file.size
        self.sizes.answered(OBJ, size)
        await self.doze()
        if self.version == version:
            self.size, self.is_valid, self.version = size, True, version + 1

    async def follow(self):
        """As an open does, and a read."""
        await self.doze()
        if self.file.size != self.closed:
            self.file.size = self.closed
            self.reopenings.void(OBJ)

    async def attempt(self, thread):
        if not self.is_valid:
            await self.ask()
        await self.doze()
        self.reopenings.arrived(OBJ, thread)
        await self.follow()
        await self.reopenings.require_size(self.file, thread)

    async def open(self, thread):
        try:
            await self.attempt(thread)
        except pyfuse3.FUSEError:
            self.refusals += 1
            reopening._retrying[thread] = True
            await self.ask()
            await self.attempt(thread)


async def short_opens(nursery, seed):
    world, short = World(nursery, seed), []

    async def read(thread):
        for _ in range(40):
            least = world.closed
            await world.open(thread)
            short.append(world.size < least)
            for _ in range(world.dice.choice([0, 0, 1, 4])):
                world.closed += 1
                await world.follow()

    async with trio.open_nursery() as readers:
        for thread in range(1, 5):
            readers.start_soon(read, thread)
    return sum(short)


async def test_an_open_leaves_the_kernel_with_no_older_size(nursery, autojump_clock):
    assert [await short_opens(nursery, seed) for seed in range(20)] == [0] * 20


async def test_the_last_answer_alone_does_not_tell_what_the_kernel_has(nursery, autojump_clock, monkeypatch):
    monkeypatch.setattr(KernelSizes, "may_differ", lambda self, obj, size: self.likely(obj) != size)
    assert sum([await short_opens(nursery, seed) for seed in range(20)])


async def test_voiding_waits_until_the_kernel_has_the_size(nursery, autojump_clock):
    world = World(nursery)

    async def doze_beside_a_read():
        world.reopenings.void(OBJ)

    world.closed, world.doze = 1, doze_beside_a_read
    await world.open(1)
    assert (world.size, world.is_valid) == (1, False)


async def test_one_change_costs_one_second_open(nursery, autojump_clock):
    world = World(nursery)
    world.closed = 1
    for thread in (1, 1, 2):
        await world.open(thread)
    assert (world.refusals, world.size) == (1, 1)


async def test_a_thread_that_never_comes_again_holds_others_up_for_one_turn(nursery, autojump_clock):
    world = World(nursery)
    world.closed = 1
    with pytest.raises(pyfuse3.FUSEError):
        await world.attempt(1)
    world.closed = 2
    with trio.fail_after(1.1 * TURN_S):
        await world.open(2)
    assert world.size == 2


async def test_a_size_stays_in_doubt_beside_a_write(nursery, autojump_clock):
    world = World(nursery)
    world.closed, world.file.dirty = 1, True
    await world.open(1)
    assert world.sizes.may_differ(OBJ, 1)


async def refused_once(world, thread):
    with pytest.raises(pyfuse3.FUSEError):
        await world.attempt(thread)
    reopening._retrying[thread] = True


async def test_many_threads_that_never_come_again_hold_up_nobody_for_long(nursery, autojump_clock):
    world = World(nursery)
    world.closed = 1
    with trio.fail_after(1.1 * WAIT_S):
        async with trio.open_nursery() as killed:
            for thread in range(1, 9):
                killed.start_soon(refused_once, world, thread)


@pytest.mark.parametrize("is_back", [False, True])
async def test_a_turn_ends_at_a_name_that_is_gone(nursery, autojump_clock, is_back):
    world = World(nursery)
    world.closed = 1
    await refused_once(world, 1)
    world.reopenings.not_found((1, b"log"), 1)
    with trio.fail_after(TURN_S / 2):
        await world.open(2)
    world.reopenings.looks_up((1, b"log" if is_back else b"other"), 1)
    assert reopening.is_first_attempt(1) != is_back


async def test_a_size_that_was_forgotten_is_made_sure_of(nursery, autojump_clock):
    world = World(nursery)
    for other in range(kernel_sizes.SIZES_MAX):
        world.sizes.answered(OBJ + 1 + other, 0)
    world.closed = world.file.size = 1
    await world.open(1)
    assert (world.size, world.sizes.may_differ(OBJ, 1)) == (1, False)


async def test_what_is_voided_during_a_turn_is_void_after_it(nursery, autojump_clock):
    world = World(nursery)
    world.closed = 1
    await refused_once(world, 1)
    await world.ask()
    world.reopenings.void(OBJ)
    assert world.is_valid
    world.reopenings.arrived(OBJ, 1)
    assert not world.is_valid


async def test_a_size_that_changes_again_during_a_turn_stays_in_doubt(nursery, autojump_clock):
    world = World(nursery)
    world.closed = 1
    await refused_once(world, 1)
    world.file.size = 2
    await world.ask()
    world.reopenings.arrived(OBJ, 1)
    assert world.sizes.may_differ(OBJ, 1)
    assert world.sizes.may_differ(OBJ, 2)


def test_a_write_raises_each_size_that_the_kernel_may_have():
    sizes = KernelSizes()
    for size in (1, 9):
        sizes.answered(OBJ, size)
    sizes.written(OBJ, 4)
    assert [offset for offset in range(9) if sizes.may_end_at(OBJ, offset)] == [4]
