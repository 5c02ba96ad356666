"""Run one function for many items at the same time, under trio."""

from collections.abc import Awaitable, Callable, Iterable

import trio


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
