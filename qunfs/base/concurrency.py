"""Helpers for trio's tasks."""

from collections.abc import Awaitable, Callable, Iterable

import trio


def next_tick(period_s: float) -> float:
    """Return the next multiple of a period on trio's clock.

    Periodic tasks wait for it, so that they wake their process up together.  Waking up costs more than they do.
    """
    now = trio.current_time()
    count = now // period_s + 1
    if count * period_s <= now:  # Rounding has given the tick that has just passed.
        count += 1
    return count * period_s


async def tick(period_s: float) -> None:
    """Sleep until :func:`next_tick`."""
    await trio.sleep_until(next_tick(period_s))


async def gather[T, R](work: Callable[[T], Awaitable[R]], items: Iterable[T]) -> list[R]:
    """Run ``work`` in a task for each item, and return the results in the order of the items.

    An error cancels the other tasks, and is raised in an exception group, as from a nursery.
    """
    results: dict[int, R] = {}

    async def run(place: int, item: T) -> None:
        results[place] = await work(item)

    async with trio.open_nursery() as nursery:
        for place, item in enumerate(items):
            nursery.start_soon(run, place, item)
    return [results[place] for place in range(len(results))]
