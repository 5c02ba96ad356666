"""Split items into batches of bounded size."""

import math
from collections.abc import Callable, Iterable, Iterator


def batched_by_size[T](
    items: Iterable[T], size_of: Callable[[T], int], size_max: int, count_max: float = math.inf
) -> Iterator[list[T]]:
    """Yield the items in order, in batches within both limits.  An item above ``size_max`` is a batch by itself."""
    batch: list[T] = []
    size = 0
    for item in items:
        item_size = size_of(item)
        if batch and (len(batch) == count_max or size + item_size > size_max):
            yield batch
            batch = []
            size = 0
        batch.append(item)
        size += item_size
    if batch:
        yield batch
