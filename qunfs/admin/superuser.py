"""What the commands have in common that work on a whole namespace: they act for root, and may take long."""

import signal
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, TypeVar

from qunfs.base.words import ways_out

if TYPE_CHECKING:
    from qunfs.cluster import Client, Cluster
    from qunfs.driver.client import QuClient
    from qunfs.nfs.service import MetadataService


OBJECTS_KEPT: Final = 16_384
"""Objects that the client remembers, some 3 KiB each: more than are on their way at a time.  Whoever goes through all
of them comes back to none soon."""


T = TypeVar("T")


def superuser_of(loaded: "Cluster", name: str | None, changes: bool) -> "Client":
    """The client to appear as, if it may read everything, and change it if that is wanted.  Raises LocalError."""
    from qunfs.protocol.model.errors import LocalError

    principal = loaded.client(name)
    if not principal.may_act_for_root:
        raise LocalError(
            f"client {principal.name} may not act for root (squash, uids and gids in cluster.toml): "
            "choose one that may with --client"
        )
    if changes and principal.rights != "rw":
        raise LocalError(f"client {principal.name} may only read: choose one that may write with --client")
    return principal


def run_as(
    loaded: "Cluster",
    name: str,
    wait: float,
    on_progress: Callable[[str], None],
    work: "Callable[[QuClient, MetadataService], Awaitable[T]]",
) -> T | None:
    """What comes of some work; None when somebody has interrupted it.

    Raises QunfsError, in groups too: also when there is no quorum for longer than ``wait`` seconds.
    """
    import secrets

    import trio

    from qunfs.cluster import taken
    from qunfs.driver.client import open_client
    from qunfs.nfs.service import MetadataService
    from qunfs.objects import REGISTRY
    from qunfs.objects.ids import ROOT
    from qunfs.protocol.model.errors import LocalError
    from qunfs.scan.census import PATIENCE_S
    from qunfs.scan.walk import SUPERUSER

    def no_answer(core: "QuClient") -> LocalError:
        waiting = core.waiting(0.0) or "no answer from the replicas"
        return LocalError(f"{waiting}; {ways_out(loaded.directory)}")

    async def expect_quorum(core: "QuClient", service: MetadataService) -> None:
        """One operation that needs one: what it waits for is known only while it waits."""

        async def give_up() -> None:
            until = trio.current_time() + wait
            while trio.current_time() < until:
                await trio.sleep(1.0)
                on_progress(core.waiting() or "waiting for the replicas' answers")
            raise no_answer(core)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(give_up)
            await service.getattr(SUPERUSER, ROOT)
            nursery.cancel_scope.cancel()

    async def give_up_later(core: "QuClient") -> None:
        while True:
            await trio.sleep(0.5)
            if core.waiting(max(wait, 2 * PATIENCE_S)) is not None:
                raise no_answer(core)

    async def stop_on_signals(scope: trio.CancelScope) -> None:
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            async for _ in signals:
                scope.cancel()

    async def run() -> T | None:
        result: T | None = None
        async with open_client(loaded, name, REGISTRY, OBJECTS_KEPT) as core, trio.open_nursery() as nursery:
            nursery.start_soon(stop_on_signals, nursery.cancel_scope)
            service = MetadataService(core, loaded.n, secrets.randbits)
            await expect_quorum(core, service)
            nursery.start_soon(give_up_later, core)
            result = await work(core, service)
            nursery.cancel_scope.cancel()
        return result

    taken.checked(loaded)
    return trio.run(run)
