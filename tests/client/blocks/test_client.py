"""How the block client hands its requests to a connection."""

from types import SimpleNamespace

import pytest

from qunfs.client.blocks.client import BlockClient

SMALL = 10_000
LARGE = 100_000


class Socket:
    """A connection whose kernel takes ``room`` bytes."""

    def __init__(self, room: int) -> None:
        self.room = room
        self.queued = self.unsent = 0
        self.sends: list[int] = []

    def backlog(self) -> int:
        return self.queued + self.unsent

    def send(self, _head: bytes, body: bytes) -> None:
        self.queued += len(body)

    def send_now(self, head: bytes, body: bytes) -> None:
        self.send(head, body)
        self.flush()

    def flush(self) -> None:
        if self.queued:
            self.sends.append(self.queued)
            self.unsent = max(0, sum(self.sends) - self.room)
            self.queued = 0


@pytest.mark.parametrize(
    ("sizes", "room", "sends"),
    [
        ([SMALL] * 3, 1 << 20, [3 * SMALL]),
        ([SMALL] * 9, 1 << 20, [7 * SMALL, 2 * SMALL]),
        ([LARGE] * 2, 1 << 20, [LARGE, LARGE]),
        ([SMALL] * 9, SMALL, [7 * SMALL]),
    ],
    ids=["few small ones", "many small ones", "large ones", "the socket is full"],
)
def test_small_requests_share_a_send(sizes: list[int], room: int, sends: list[int]) -> None:
    requests = iter([(b"", bytes(size)) for size in sizes])
    socket = Socket(room)
    client = BlockClient.__new__(BlockClient)
    client._connections = {0: socket}
    client._client = SimpleNamespace(
        sending={0}, next_request=lambda _: next(requests, None), take_output=lambda: ([], [])
    )
    for _ in range(2):
        client._after_activity()
        assert socket.sends == sends
