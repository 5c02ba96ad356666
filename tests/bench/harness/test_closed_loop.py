import contextlib
import resource

import pytest
import trio

from qunfs.bench.harness import closed_loop
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.quick


def test_connections_beyond_the_descriptor_limit_are_refused(monkeypatch):
    monkeypatch.setattr(closed_loop, "raise_descriptor_limit", lambda: None)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 1024))

    async def connect(count):
        async with closed_loop.connected(contextlib.nullcontext, ["name"] * count, 26) as clients:
            return len(clients)

    assert trio.run(connect, 32) == 32
    with pytest.raises(LocalError):
        trio.run(connect, 64)
