"""Client sessions for commands and daemons: wait for a quorum at the start, and stop on a signal."""

import secrets
import signal
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import trio

from qunfs.base.formatting import ways_out
from qunfs.cluster import Cluster, fork_check
from qunfs.cluster.credentials import credentials_of
from qunfs.driver.client import QuClient, open_client
from qunfs.health import proofs
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.objects import REGISTRY
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials
from qunfs.scan.object_lists import PATIENCE_S

OBJECTS_KEPT: Final = 16_384
"""Number of objects in the client's cache, at about 3 KiB each.  It only has to hold what a scan has in flight."""

T = TypeVar("T")


def run_as(
    loaded: Cluster,
    name: str,
    wait: float,
    on_progress: Callable[[str], None],
    work: Callable[[QuClient, MetadataService], Awaitable[T]],
    view: View = View.REPLICAS,
) -> T | None:
    """Run work through a new client, and return its result, or None after SIGINT or SIGTERM.

    Raises QunfsError, possibly in a group, if the work fails or there is no quorum for ``wait`` seconds.
    """
    timeout_s = max(wait, 2 * PATIENCE_S)

    async def run() -> T | None:
        result: T | None = None
        # Do not switch to new servers after a resize, because scans rely on one fixed set of servers.
        opened = open_client(loaded, name, REGISTRY, OBJECTS_KEPT, view, follows=False)
        async with opened as core, trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_signal, nursery.cancel_scope, signal.SIGINT, signal.SIGTERM)
            service = MetadataService(core, loaded.n, secrets.randbits)
            await read_root(core, service, credentials_of(core.principal), wait, on_progress)
            nursery.start_soon(_fail_when, lambda: core.waiting(timeout_s) is not None, core, timeout_s)
            try:
                result = await work(core, service)
            finally:
                await proofs.keep(core, f"a command of {name}", core.findings())
            nursery.cancel_scope.cancel()
        return result

    fork_check.checked(loaded)
    return trio.run(run)


async def read_root(
    core: QuClient, service: MetadataService, who: Credentials, seconds: float, show: Callable[[str], None]
) -> nfsstat3:
    """Read the root directory's attributes, showing the reason for any delay.  Raises LocalError after ``seconds``."""

    async def give_up() -> None:
        with trio.move_on_after(seconds):
            while True:
                await trio.sleep(2.0)
                show(core.waiting() or "waiting for the replicas' answers")
        await _fail_when(lambda: True, core, seconds)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(give_up)
        try:
            return (await service.getattr(who, service.root)).status
        finally:
            nursery.cancel_scope.cancel()


async def _fail_when(is_overdue: Callable[[], bool], core: QuClient, seconds: float) -> None:
    """Raise LocalError once operations are overdue.  Waiting for a lease holder does not count."""
    while not is_overdue() or core.is_waiting_for_holder():  # noqa: ASYNC110 - there is no event
        await trio.sleep(0.5)
    reason = core.waiting(0.0) or "no answer from the replicas"
    raise LocalError(f"{reason}, after {seconds:.0f} s; {ways_out(core.cluster.directory)}")


async def cancel_on_signal(scope: trio.CancelScope, *numbers: signal.Signals) -> signal.Signals:
    """Cancel a scope when one of the signals arrives, and return that signal."""
    with trio.open_signal_receiver(*numbers) as signals:
        number = await anext(signals)
    scope.cancel()
    return signal.Signals(number)
