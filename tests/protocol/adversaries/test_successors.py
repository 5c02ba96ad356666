"""A server that takes another's place (docs/internals/lost-data.md, "Successors")."""

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import Type
from qunfs.protocol.replica.startup_state import HAS_PAST
from qunfs.protocol.store.interface import MemoryRows
from tests.protocol.adversaries.forgetting import Forgetting, Mail
from tests.simulation.scripted import A


class Unannounced(Forgetting):
    """Some servers never have a start noted, until the test starts them anew."""

    def __init__(self, *hidden: int, b: int = 1, t: int = 1) -> None:
        self.hidden = set(hidden)
        super().__init__([A], b, t)

    def go(self, seconds: float, mail: Mail | None = None) -> None:
        def keeps_asking(_sender: int, receiver: int, payload: bytes) -> bytes | None:
            return None if receiver in self.hidden and payload[0] == Type.STARTUP_REPLY else payload

        super().go(seconds, keeps_asking)

    def start_empty(self, server: int, has_past: bool) -> None:
        self.hidden.discard(server)
        self.put_back(server, MemoryRows())
        if has_past:
            self.stores[server].set_note(HAS_PAST, b"1")

    def incarnations(self) -> list[int]:
        """The servers that have begun another life."""
        return [server for server, (number, _) in enumerate(self.replicas[0].status()["lives"]) if number]


def test_the_successor_of_a_server_that_nobody_knows_of_learns() -> None:
    stage = Unannounced(5)
    record = stage.do(Kind.METHOD, [A], range(5), range(5))
    stage.start_empty(5, has_past=True)
    stage.go(2.0)
    assert stage.is_whole(5)
    assert stage.stores[5].history(A).latest == record


def test_servers_that_were_replaced_before_the_first_start_do_not_wait_for_each_other() -> None:
    """Nor can a liar make them."""
    stage = Unannounced(4, 5)
    stage.stores[3].histories = lambda _after, _most: ([(A, b"")], False)
    for server in (4, 5):
        stage.start_empty(server, has_past=True)
    stage.go(2.0)
    assert all(stage.is_whole(server) for server in range(6))
    assert stage.incarnations() == []


def test_servers_that_are_late_for_a_new_cluster_do_not_wait_for_each_other() -> None:
    stage = Unannounced(4, 5)
    stage.do(Kind.METHOD, [A], range(5), range(4))
    for server in (4, 5):
        stage.start_empty(server, has_past=False)
    stage.go(2.0)
    assert all(stage.is_whole(server) for server in range(6))
