"""Asking all replicas at once how they are."""

import os
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, TypeVar

from qunfs.base.exception_groups import main_error

if TYPE_CHECKING:
    from qunfs.cluster import Client, Cluster
    from qunfs.driver.client import QuClient
    from qunfs.protocol.model.operation import Credentials

ANSWER_SECONDS_MAX: Final = 3.0
_STATUS_SECONDS: Final = 2.0
"""On top of the time for connecting."""

T = TypeVar("T")


def ask(loaded: "Cluster", client: str | None, why: dict[int, str] | None = None) -> list[dict[str, Any] | None]:
    """What each replica says about itself, in order; None for one that does not answer in time.

    ``why`` is filled with the reasons, by replica, as far as they are known.
    """

    async def run(core: "QuClient") -> list[dict[str, Any] | None]:
        answers = await _answers(core, range(loaded.n), _STATUS_SECONDS)
        if why is not None:
            why.clear()
            why.update(core.why_unreached())
        return answers

    return with_client(loaded, client, run)


async def ask_all(core: "QuClient", seconds: float = ANSWER_SECONDS_MAX) -> list[dict[str, Any] | None]:
    """The same through a client that runs, without waiting for those that it has failed to reach."""
    return await _answers(core, set(range(core.cluster.n)).difference(core.why_unreached()), seconds)


async def _answers(core: "QuClient", servers: Iterable[int], seconds: float) -> list[dict[str, Any] | None]:
    import trio

    answers: list[dict[str, Any] | None] = [None] * core.cluster.n

    async def one(server: int) -> None:
        answers[server] = await core.server_status(server, seconds)

    async with trio.open_nursery() as nursery:
        for server in servers:
            nursery.start_soon(one, server)
    return answers


def with_client(loaded: "Cluster", client: str | None, work: "Callable[[QuClient], Awaitable[T]]") -> T:
    """Do something with a client of its own.  An error comes out as itself, and not in a group."""
    import trio

    from qunfs.driver.client import open_client
    from qunfs.objects import REGISTRY

    async def run() -> T:
        async with open_client(loaded, client, REGISTRY) as core:
            return await work(core)

    try:
        return trio.run(run)
    except BaseExceptionGroup as group:
        raise main_error(group) from None


def credentials_of(client: "Client") -> "Credentials":
    """Root if a client may act for root, or else this user, or else somebody for whom it may."""
    from qunfs.protocol.model.operation import Credentials

    def allowed(own: int, lowest: int, highest: int) -> int:
        lowest = max(lowest, int(client.squash != "none"))
        return next((number for number in (0, own) if lowest <= number <= highest), lowest)

    return Credentials(allowed(os.getuid(), *client.uids), allowed(os.getgid(), *client.gids))
