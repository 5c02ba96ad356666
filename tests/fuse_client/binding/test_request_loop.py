"""The wait for the kernel's next request, with a pipe for the kernel's device."""

import ctypes
import errno
import os
import signal
import sys
import time
from collections.abc import Iterator

import pytest
import trio
import trio.testing

from qunfs.fuse_client.binding import request_loop
from qunfs.fuse_client.binding.request_loop import TICK_S, ReadLock, ReadWatchdog, RequestWait

pytestmark = [pytest.mark.full, pytest.mark.sigalrm]


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    ends = os.pipe()
    yield ends
    for end in ends:
        os.close(end)


@pytest.mark.quick
async def test_the_lock_keeps_others_out_and_lets_all_of_them_in() -> None:
    lock = ReadLock()
    inside = 0
    most = 0
    entered = 0

    async def enter() -> None:
        nonlocal inside, most, entered
        async with lock:
            inside += 1
            most = max(most, inside)
            await trio.lowlevel.checkpoint()
            inside -= 1
            entered += 1

    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(enter)
    assert (most, entered) == (1, 10)


@pytest.mark.quick
async def test_whoever_gives_the_lock_up_may_take_it_again() -> None:
    lock = ReadLock()
    order = []

    async def other() -> None:
        async with lock:
            order.append("other")

    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            async with lock:
                nursery.start_soon(other)
                await trio.testing.wait_all_tasks_blocked()
            async with lock:
                order.append("again")
    assert order == ["again", "other"]


@pytest.mark.quick
async def test_a_cancelled_wait_for_the_lock_leaves_it_usable() -> None:
    lock = ReadLock()
    async with lock:
        with trio.move_on_after(0.01):
            async with lock:
                raise AssertionError("two inside")
    with trio.fail_after(30):
        async with lock:
            pass


async def test_it_returns_once_for_each_request(pipe: tuple[int, int]) -> None:
    kernel = RequestWait({})
    with trio.fail_after(30):
        for _ in range(100):
            os.write(pipe[1], b"x")
            await kernel.readable(pipe[0])
            assert os.read(pipe[0], 10) == b"x"


async def test_requests_in_a_row_do_not_keep_other_tasks_waiting(pipe: tuple[int, int]) -> None:
    kernel = RequestWait({})
    turns = 0

    async def clock() -> None:
        nonlocal turns
        while True:
            await trio.sleep(0.001)
            turns += 1

    os.write(pipe[1], b"x")
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(clock)
            while turns < 5:
                await kernel.readable(pipe[0])
            nursery.cancel_scope.cancel()


async def test_the_other_descriptor_goes_first(pipe: tuple[int, int]) -> None:
    replies_read, replies_write = os.pipe()
    kernel = RequestWait({replies_read: lambda: False})
    taken = trio.Event()

    async def take_replies() -> None:
        await trio.lowlevel.wait_readable(replies_read)
        os.read(replies_read, 10)
        taken.set()

    os.write(pipe[1], b"x")
    with trio.fail_after(30):
        await kernel.readable(pipe[0])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(take_replies)
            await trio.testing.wait_all_tasks_blocked()
            os.write(replies_write, b"r")
            while not taken.is_set():
                await kernel.readable(pipe[0])
    os.close(replies_read)
    os.close(replies_write)


async def test_replies_that_need_trio_end_the_wait_outside_it(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_loop, "TURN_S", 60.0)
    os.write(pipe[1], b"x")
    with open("/dev/zero", "rb") as replicas, open("/dev/zero", "rb") as blocks:  # noqa: ASYNC230 - they do not block
        kernel = RequestWait({replicas.fileno(): lambda: True, blocks.fileno(): lambda: False})
        for _ in range(3):  # the first begins the turn
            with trio.testing.assert_checkpoints():
                await kernel.readable(pipe[0])


async def test_a_server_that_never_stops_sending_holds_up_no_request(
    pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request_loop, "TURN_S", 60.0)
    served = 0

    def serve() -> bool:
        nonlocal served
        served += 1
        return served < 100

    os.write(pipe[1], b"x")
    with open("/dev/zero", "rb") as flood:  # noqa: ASYNC230 - it does not block
        kernel = RequestWait({flood.fileno(): serve})
        for _ in range(4):  # the first begins the turn
            await kernel.readable(pipe[0])
    assert served == 3


async def test_it_can_be_cancelled(pipe: tuple[int, int]) -> None:
    kernel = RequestWait({})
    os.write(pipe[1], b"x")
    await kernel.readable(pipe[0])
    os.read(pipe[0], 10)
    with trio.move_on_after(0.05) as scope:
        await kernel.readable(pipe[0])
    assert scope.cancelled_caught


@pytest.fixture
def timeouts(monkeypatch):
    """The timeouts of the polls outside trio, in a turn that does not end."""
    seen = []
    poll = request_loop.busy_polling.poll
    monkeypatch.setattr(request_loop, "TURN_S", 60.0)
    monkeypatch.setattr(request_loop.busy_polling, "poll", lambda *given: seen.append(given[1]) or poll(*given))
    return seen


async def test_it_does_not_sleep_while_a_task_that_a_request_woke_is_runnable(pipe, timeouts) -> None:
    kernel = RequestWait({})
    woken = trio.Event()
    os.write(pipe[1], b"x")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(woken.wait)
        await trio.testing.wait_all_tasks_blocked()
        for _ in range(2):  # The first begins the turn.
            await kernel.readable(pipe[0])
        woken.set()
        await kernel.readable(pipe[0])
    assert timeouts == [request_loop.IDLE_S, request_loop.AWAKE_S]


@pytest.mark.parametrize("is_reader", [False, True])
async def test_a_new_reader_yields_to_any_task_but_another_reader(pipe, timeouts, is_reader) -> None:
    kernel = RequestWait({})
    woken = trio.Event()

    async def read() -> None:
        async with kernel.lock:
            pass

    os.write(pipe[1], b"x")
    async with trio.open_nursery() as nursery:
        async with kernel.lock:
            nursery.start_soon(read if is_reader else woken.wait)
            await trio.testing.wait_all_tasks_blocked()
            await kernel.readable(pipe[0])
        woken.set()
        await kernel.readable(pipe[0])
    assert timeouts == ([request_loop.IDLE_S] if is_reader else [])
    assert kernel.lock.woken == 0


@pytest.fixture
def ticks() -> Iterator[ReadWatchdog]:
    before = signal.getsignal(signal.SIGALRM)
    yield ReadWatchdog()
    signal.setitimer(signal.ITIMER_REAL, 0)
    signal.signal(signal.SIGALRM, before)


async def test_a_read_that_finds_nothing_ends(pipe: tuple[int, int], ticks: ReadWatchdog) -> None:
    """The kernel takes a request back when its program is killed.  Like pyfuse3's, this read holds the interpreter."""
    kernel = RequestWait({}, ticks)
    buffer = ctypes.create_string_buffer(10)
    read = ctypes.PyDLL(None, use_errno=True).read
    errors = []
    # This turns a hang into a failure.  It starts first, because the ticks stop if the read is long in coming.
    rescue = await trio.lowlevel.open_process(
        [sys.executable, "-c", "import time; time.sleep(60); print('x' * 99)"], stdout=pipe[1]
    )
    try:
        for _ in range(3):
            os.write(pipe[1], b"x")
            await kernel.readable(pipe[0])
            read(pipe[0], buffer, 10)
            errors.append(read(pipe[0], buffer, 10) < 0 and ctypes.get_errno())
    finally:
        rescue.kill()
        await rescue.wait()
    assert errors == [errno.EINTR] * 3


def test_nothing_ticks_where_nobody_reads(ticks: ReadWatchdog) -> None:
    ticks.read_follows()
    assert signal.getitimer(signal.ITIMER_REAL)[1] == TICK_S
    end = time.monotonic() + 30
    while signal.getitimer(signal.ITIMER_REAL)[0]:
        assert time.monotonic() < end
        time.sleep(TICK_S)


async def test_only_waits_in_trio_are_reported_as_checkpoints(pipe, monkeypatch) -> None:
    """The driver skips its own checkpoint after each report, so a false one would starve its timers."""
    monkeypatch.setattr(request_loop, "TURN_S", 60.0)
    reports = []
    kernel = RequestWait({}, on_checkpoint=lambda: reports.append(None))
    os.write(pipe[1], b"x")
    with trio.fail_after(30):
        for _ in range(5):
            await kernel.readable(pipe[0])
    assert len(reports) == 1
