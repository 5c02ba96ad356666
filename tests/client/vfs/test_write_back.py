"""When an update that must not stay queued is repeated."""

from types import SimpleNamespace

import pytest

from qunfs.client.vfs.write_back import WriteBack

FILE = 7
OTHER = 8


@pytest.mark.parametrize(("dropped", "attempts"), [(FILE, 2), (OTHER, 1)])
async def test_an_update_is_repeated_only_after_a_refusal_on_its_own_file(dropped, attempts):
    """Repeating a chmod that has taken effect could undo another mount's."""
    queue = SimpleNamespace(refused=0, spared=set(), is_unsent=lambda _: True, attempts=0)

    async def flush():
        if queue.attempts == 1:
            queue.refused += 1
            queue.spared.add(dropped)

    async def update():
        queue.attempts += 1
        return queue.attempts

    queue.flush = flush
    assert await WriteBack.until_applied(queue, FILE, update) == attempts
