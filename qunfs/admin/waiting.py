"""Commands and daemons that work through a client await a quorum when they begin, and stop on a signal."""

import signal
from collections.abc import Callable

import trio

from qunfs.base.words import ways_out
from qunfs.driver.client import QuClient
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials


async def read_root(
    core: QuClient, service: MetadataService, who: Credentials, seconds: float, show: Callable[[str], None]
) -> nfsstat3:
    """Read the root's attributes, and show meanwhile what that waits for.  Raises LocalError after so many seconds."""

    async def give_up() -> None:
        with trio.move_on_after(seconds):
            while True:
                await trio.sleep(2.0)
                show(core.waiting() or "waiting for the replicas' answers")
        while core.is_waiting_for_holder():  # noqa: ASYNC110 - there is no event
            await trio.sleep(0.5)
        raise no_quorum(core, seconds)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(give_up)
        try:
            return (await service.getattr(who, ROOT)).status
        finally:
            nursery.cancel_scope.cancel()


def no_quorum(core: QuClient, seconds: float) -> LocalError:
    """Return an error that says what operations wait for, and what to do."""
    reason = core.waiting(0.0) or "no answer from the replicas"
    return LocalError(f"{reason}, after {seconds:.0f} s; {ways_out(core.cluster.directory)}")


async def cancel_on_signal(scope: trio.CancelScope, *numbers: signal.Signals) -> signal.Signals:
    """Cancel a scope when one of the signals comes, and return that signal."""
    with trio.open_signal_receiver(*numbers) as signals:
        number = await anext(signals)
    scope.cancel()
    return signal.Signals(number)
