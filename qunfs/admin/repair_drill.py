"""Leave an update unfinished, as a client does that crashes, so that the next update must repair its object.

The update is the protocol's no-op, so it does not matter whether the repair completes or cancels it.  It never hears
from a quorum.  So it cannot go on to recall a lease, which could cost an absent mount its queued changes.
"""

from contextlib import suppress
from typing import Final, override

import trio

from qunfs.base.exception_groups import ungrouped
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.cluster.credentials import credentials_of
from qunfs.net.connection import Connection
from qunfs.objects import REGISTRY
from qunfs.objects.ids import DIRECTORY_TYPE, ROOT
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError, MalformedMessage
from qunfs.protocol.model.messages import Status, UpdateReply
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import mask_of

_TIMEOUT_S: Final = 20.0
_REFUSED: Final = "no drill: the top directory is busy or read-only, or was ever delegated; try again, or a new cluster"


def leave_unfinished(cluster: Cluster, client: str | None) -> list[int]:
    """Send a no-op on the client's top directory to just enough servers that no quorum avoids them, and return those.

    Raises LocalError unless they all accept it.
    """
    with ungrouped():
        return trio.run(lambda: _CrashingClient(cluster, client).crash())


class _CrashingClient(QuClient):
    """A client that reads and repairs as usual, but whose update reaches only some servers."""

    follows = False

    def __init__(self, cluster: Cluster, name: str | None) -> None:
        super().__init__(cluster, name, REGISTRY)
        self._top = self.volume or ROOT
        self._chosen: list[int] = []
        self._number: int | None = None
        """The update's request number, once it is being sent."""
        self._statuses: dict[int, Status] = {}
        self._waiting = trio.move_on_after(_TIMEOUT_S)

    async def crash(self) -> list[int]:
        who = credentials_of(self.principal)
        objects = ((self._top, DIRECTORY_TYPE),)
        async with self.running():
            await self.first_connections(_TIMEOUT_S)
            for server in sorted(set(range(self.cluster.n)).difference(self.why_unreached())):
                if not self.cluster.quorums.exceeds_faulty(mask_of(self._chosen)):
                    self._chosen.append(server)
            with self._waiting:
                await self.update(Call(VOID, objects, NO_ARGUMENT, who, self._top, everyone=True, only_if=self._begin))
        if not self._chosen or list(self._statuses.values()) != [Status.ACCEPTED] * len(self._chosen):
            raise LocalError(_REFUSED)
        return self._chosen

    def _begin(self) -> bool:
        self._number = self._client.rpc.next_number
        return True

    @override
    def _after_activity(self, may_delay: bool = False) -> None:
        if self._number is not None:
            self._client.rpc.outgoing = [one for one in self._client.rpc.outgoing if one[0] in self._chosen]
        super()._after_activity(may_delay)

    @override
    def on_frames(self, batch: list[tuple[Connection, bytes]]) -> None:
        super().on_frames(batch)
        for connection, payload in batch:
            with suppress(MalformedMessage):
                number, reply = parse_reply_untrusted(payload, ((self._top,),), self.cluster.n)
                if number == self._number and isinstance(reply, UpdateReply):
                    self._statuses[connection.peer.index] = reply.status
        if len(self._statuses) == len(self._chosen):
            self._waiting.cancel()
