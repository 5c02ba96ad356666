"""What the commands have in common that work on a whole namespace: they act for root, and may take long."""

import secrets
import signal
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio

from qunfs.admin.waiting import cancel_on_signal, no_quorum, read_root
from qunfs.cluster import Cluster, taken
from qunfs.driver.client import QuClient, open_client
from qunfs.nfs.service import MetadataService
from qunfs.objects import REGISTRY
from qunfs.scan.census import PATIENCE_S
from qunfs.scan.walk import SUPERUSER

OBJECTS_KEPT: Final = 16_384
"""Objects that the client remembers, some 3 KiB each: more than are on their way at a time.  Whoever goes through all
of them comes back to none soon."""


T = TypeVar("T")


def run_as(
    loaded: Cluster,
    name: str,
    wait: float,
    on_progress: Callable[[str], None],
    work: Callable[[QuClient, MetadataService], Awaitable[T]],
) -> T | None:
    """What comes of some work; None when somebody has interrupted it.

    Raises QunfsError, in groups too: also when there is no quorum for longer than ``wait`` seconds.
    """
    patience_s = max(wait, 2 * PATIENCE_S)

    async def give_up_later(core: QuClient) -> None:
        while core.waiting(patience_s) is None:  # noqa: ASYNC110 - no event tells of it
            await trio.sleep(0.5)
        raise no_quorum(core, patience_s)

    async def run() -> T | None:
        result: T | None = None
        async with open_client(loaded, name, REGISTRY, OBJECTS_KEPT) as core, trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_signal, nursery.cancel_scope, signal.SIGINT, signal.SIGTERM)
            service = MetadataService(core, loaded.n, secrets.randbits)
            await read_root(core, service, SUPERUSER, wait, on_progress)
            nursery.start_soon(give_up_later, core)
            result = await work(core, service)
            nursery.cancel_scope.cancel()
        return result

    taken.checked(loaded)
    return trio.run(run)
