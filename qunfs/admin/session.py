"""Run a command's work through a temporary client of the cluster.

By itself, a client waits for a quorum for ever, which suits a mount.  A command must instead say why it waits, give up
after a time, and stop on a signal.  :func:`run_as` adds that.  Mounts share the wait at the start (:func:`read_root`).
"""

import secrets
import signal
import time
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from qunfs.admin.health import proofs
from qunfs.base.causes import WAITING
from qunfs.base.formatting import quoted
from qunfs.client.driver.client import QuClient, open_client
from qunfs.cluster import Cluster, fork_check
from qunfs.cluster.credentials import credentials_of
from qunfs.host.processes import replica_pid
from qunfs.maintenance.scan.histories import TIMEOUT_S
from qunfs.net import name_lookups
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.objects import REGISTRY
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.quorum import mask_of

OBJECTS_KEPT: Final = 8_192
"""Number of objects in the client's cache, at about 3 KiB each.  It only has to hold what a scan has in flight."""


def run_as[T](
    cluster: Cluster,
    name: str,
    wait: float,
    on_progress: Callable[[str], None],
    work: Callable[[QuClient, MetadataService], Awaitable[T]],
    view: View = View.REPLICAS,
) -> T | None:
    """Run work through a new client, and return its result, or None after SIGINT or SIGTERM.

    Raises QunfsError, possibly in a group, if the work fails or there is no quorum for ``wait`` seconds.
    """
    timeout_s = max(wait, 2 * TIMEOUT_S)

    async def run() -> T | None:
        result: T | None = None
        # Do not switch to new servers after a resize, because scans rely on one fixed set of servers.
        opened = open_client(cluster, name, REGISTRY, OBJECTS_KEPT, view, follows=False)
        async with opened as core, trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_signal, nursery.cancel_scope, signal.SIGINT, signal.SIGTERM)
            service = MetadataService(core, cluster.n, secrets.randbits)
            await read_root(core, service, credentials_of(core.principal), wait, on_progress)
            nursery.start_soon(_fail_when, lambda: core.stalled(timeout_s) is not None, core, timeout_s)
            try:
                result = await work(core, service)
            finally:
                await proofs.keep(core, f"a command of {name}", core.findings())
            nursery.cancel_scope.cancel()
        return result

    fork_check.checked(cluster)
    return trio.run(run)


async def read_root(
    core: QuClient, service: MetadataService, who: Credentials, seconds: float, show: Callable[[str], None]
) -> nfsstat3:
    """Read the root directory's attributes, showing the reason for any delay.  Raises LocalError after ``seconds``."""

    async def give_up() -> None:
        with trio.move_on_after(seconds):
            while True:
                await trio.sleep(2.0)
                show(WAITING + _diagnosis(core, briefly=True))
        await _fail_when(lambda: True, core, seconds)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(give_up)
        try:
            return (await service.getattr(who, service.root)).status
        finally:
            nursery.cancel_scope.cancel()


async def _fail_when(is_overdue: Callable[[], bool], core: QuClient, seconds: float) -> None:
    """Raise LocalError once ``is_overdue`` returns True, but not while the client waits for another's lease."""
    while not is_overdue() or core.is_waiting_for_holder():  # noqa: ASYNC110 - there is no event
        await trio.sleep(0.5)
    raise LocalError(f"gave up after {seconds:.0f} s: {_diagnosis(core)}")


def _diagnosis(core: QuClient, briefly: bool = False) -> str:
    """Return why operations wait, in words that do not change as time passes, and the remedy.

    ``briefly`` leaves out why each server is missing.
    """
    cluster = core.cluster
    where = quoted(core.cluster.directory)
    here = [server for server in core.unreached() if cluster.is_here(server) and cluster.has_keys(server)]
    stopped = [server for server in here if replica_pid(cluster, server) is None]
    if len(stopped) == cluster.n:
        return f"no server runs; start them: qunfs up {where}"
    unresolved = [entry for entry in cluster.servers if name_lookups.is_awaited((entry.host, entry.port))]
    if unresolved and {entry.index for entry in unresolved} == set(core.unreached()):
        return f"no name server has given this machine the address of {unresolved[0].host}; see: qunfs status {where}"
    reason = "no answer from the replicas"
    if core.waiting(0.0):
        reason = core.why_waiting(time.monotonic())
    if briefly:
        answering = [server for server in range(cluster.n) if server not in core.silent_servers()]
        if lacking := cluster.quorums.lacking(mask_of(answering)):
            reason = f"{len(answering)} of {cluster.n} servers answer and {len(answering) + lacking} are needed"
    if stopped:
        return f"{reason}; start the others: qunfs up {where}"
    return f"{reason}; see: qunfs status {where}"


async def cancel_on_signal(scope: trio.CancelScope, *numbers: signal.Signals) -> signal.Signals:
    """Cancel a scope when one of the signals arrives, and return that signal."""
    with trio.open_signal_receiver(*numbers) as signals:
        number = await anext(signals)
    scope.cancel()
    return signal.Signals(number)
