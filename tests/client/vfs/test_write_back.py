"""When an update that must not stay queued is repeated."""

from types import SimpleNamespace

import pytest

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.vfs.write_back import WriteBack

FILE = 7
OTHER = 8


@pytest.mark.parametrize("lost_earlier", [{}, {FILE: 1}])
@pytest.mark.parametrize(("dropped", "attempts"), [(FILE, 2), (OTHER, 1)])
async def test_an_update_is_repeated_only_after_a_new_loss_of_its_own_file(dropped, attempts, lost_earlier):
    """Repeating a chmod that has taken effect could undo another mount's."""
    sender = SimpleNamespace(refused=1, lost_objects=dict(lost_earlier))
    holder = SimpleNamespace(sender=sender, backlog=Backlog())
    sent = []

    async def update():
        if not sent:
            sender.refused += 1
            sender.lost_objects[dropped] = sender.refused
        sent.append(FILE)
        return len(sent)

    write_back = WriteBack(SimpleNamespace(holder=holder), Mode.ASYNC)
    assert await write_back.until_applied(FILE, update) == attempts
