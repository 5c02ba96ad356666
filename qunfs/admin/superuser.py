"""The commands that work on a whole namespace share this module.  They act for root, and may take long."""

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
from qunfs.protocol.client.passes import View
from qunfs.scan.census import PATIENCE_S
from qunfs.scan.walk import SUPERUSER

OBJECTS_KEPT: Final = 16_384
"""The client remembers so many objects, at some 3 KiB each.

That is more than are under way at a time, and a scan does not soon come back to one.
"""


T = TypeVar("T")


def run_as(
    loaded: Cluster,
    name: str,
    wait: float,
    on_progress: Callable[[str], None],
    work: Callable[[QuClient, MetadataService], Awaitable[T]],
    view: View = View.REPLICAS,
) -> T | None:
    """Run work as a client and return its result, or None if somebody has interrupted it.

    Raises QunfsError, possibly in a group.  It does so too if there is no quorum for longer than ``wait`` seconds.
    """
    patience_s = max(wait, 2 * PATIENCE_S)

    async def give_up_later(core: QuClient) -> None:
        while core.waiting(patience_s) is None or core.is_waiting_for_holder():  # noqa: ASYNC110 - there is no event
            await trio.sleep(0.5)
        raise no_quorum(core, patience_s)

    async def run() -> T | None:
        result: T | None = None
        opened = open_client(loaded, name, REGISTRY, OBJECTS_KEPT, view, follows=False)  # A census counts servers.
        async with opened as core, trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_signal, nursery.cancel_scope, signal.SIGINT, signal.SIGTERM)
            service = MetadataService(core, loaded.n, secrets.randbits)
            await read_root(core, service, SUPERUSER, wait, on_progress)
            nursery.start_soon(give_up_later, core)
            result = await work(core, service)
            nursery.cancel_scope.cancel()
        return result

    taken.checked(loaded)
    return trio.run(run)
