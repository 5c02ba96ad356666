"""A client and six replicas, its messages let through when a test says so."""

from collections.abc import Sequence
from random import Random

from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import BUFFERS
from qunfs.protocol.model.messages import Update
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.replica.state_machine import Origin
from tests.simulation.scripted import Scripted
from tests.support.harness import fetching


class Talk:
    """A client whose messages a test lets through."""

    def __init__(self, world: Scripted, buffers: int = BUFFERS, number: int = 1) -> None:
        self.world = world
        self.number = number
        self.client = world.new_client(Identity(number, bytes([number]) * 16), Random(7), buffers=buffers)
        self.operations: list[Operation] = []
        """Those of the METHODs sent."""
        self.names = 0
        world.connect(self.client)

    def append(self, objects: Sequence[int], fresh: Sequence[int] = (), time: int = 0) -> int:
        self.names += 1
        name = b"talk%d" % self.names if self.number == 1 else b"talk%d of %d" % (self.names, self.number)
        return self.client.submit_update(self.world.appending(objects, name, fresh, time), self.world.now)

    def fetch(self, objects: Sequence[int]) -> int:
        return self.client.submit_query([fetching(objects)], self.world.now)

    def waiting(self) -> set[tuple[int, ...]]:
        """The objects of what the client has sent and nobody has received."""
        messages = [parse_to_server_untrusted(payload, self.number)[1] for _, payload in self.client.rpc.outgoing]
        return {
            tuple(view.obj for view in m.request.views) if isinstance(m, Update) else m.items[0].objects  # type: ignore[union-attr]
            for m in messages
        }

    def exchange(self) -> None:
        """Let everything that is waiting through, and the replies."""
        self.world.exchange(self.client, self._ask)

    def _ask(self, server: int, payload: bytes) -> list[bytes]:
        message = parse_to_server_untrusted(payload, self.number)[1]
        operation = message.request.operation if isinstance(message, Update) else None
        if operation is not None and operation not in self.operations:
            self.operations.append(operation)
        return self.world.deliver(server, Origin(False, self.number, 1), payload)

    def finish(self, operations: int = 1) -> None:
        """Go on until so many operations are complete; in vain for 100 steps is never."""
        for _ in range(100):
            if len(self.client.completions) >= operations:
                return
            if not self.client.rpc.outgoing:
                self.pass_time()
            self.exchange()
        raise AssertionError("not done")

    def pass_time(self) -> None:
        """Until the client has something to do."""
        self.world.pass_time(self.client)
