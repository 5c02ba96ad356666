"""Running one function for many items, and periodic tasks."""

import pytest
import trio

from qunfs.base.concurrency import gather, tick


async def _after(seconds: int) -> int:
    await trio.sleep(seconds)
    return 6 // seconds


async def test_the_tasks_overlap_and_their_results_keep_the_order_of_the_items(autojump_clock) -> None:
    assert await gather(_after, [3, 1, 2, 1]) == [2, 6, 3, 6]
    assert trio.current_time() == 3


async def test_an_error_cancels_the_other_tasks(autojump_clock) -> None:
    with pytest.RaisesGroup(ZeroDivisionError):
        await gather(_after, [3, 0])
    assert trio.current_time() == 0


@pytest.mark.parametrize("period_s", [0.1, 0.5])
async def test_tasks_that_begin_apart_tick_together_and_once_in_each_period(autojump_clock, period_s):
    async def ticks(delay_s):
        await trio.sleep(delay_s)
        times = []
        for _ in range(50):
            await tick(period_s)
            times.append(trio.current_time())
        return times

    early, late = await gather(ticks, [0, period_s / 3])
    assert early == late == pytest.approx([period_s * count for count in range(1, 51)])
