"""Running one function for many items."""

import pytest
import trio

from qunfs.base.concurrency import gather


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
