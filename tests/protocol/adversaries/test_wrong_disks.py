"""Servers start with missing and old disks, and give up nothing (lost-data.md, "Wrong disks").  Six servers, b = 1."""

from copy import deepcopy

import pytest

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import StatusReply, Type
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.replica.startup import Outdated, Stage
from qunfs.protocol.store.interface import MemoryRows
from tests.protocol.adversaries.forgetting import Forgetting, without
from tests.simulation.scripted import A

ALL = range(6)


class Disks(Forgetting):
    """A cluster in which each server has an old copy of its disk, and the right one."""

    def __init__(self) -> None:
        super().__init__([A], b=1, t=1)
        self.old = deepcopy(self.rows)
        self.do(Kind.METHOD, [A], range(5), ALL)
        for _ in range(2):  # The second call makes the peers' starts durable.
            for server in ALL:
                self.announce_start(server)
            self.go(0.3)
        self.right = list(self.rows)

    def boot(self, empty=(), old=()) -> None:
        """Start all servers at once.  The others get their right disks."""
        for server in ALL:
            wrong = MemoryRows() if server in empty else deepcopy(self.old[server])
            self.put_back(server, wrong if server in (*empty, *old) else self.right[server])

    def waiting(self) -> dict[int, str]:
        """Return the servers that have taken no step yet, with what they say of their data."""
        asking = [server for server in ALL if self.replicas[server]._startup.stage is Stage.ASKING]
        return {server: self.replicas[server].status().get("lacks_data", "") for server in asking}

    def assert_recovers(self) -> None:
        self.boot()
        self.go(1.0)
        assert all(map(self.is_whole, ALL))
        assert {replica._incarnations.numbers() for replica in self.replicas.values()} == {(0,) * 6}
        assert self.entries(range(1, 6), A) == [(b"x1",)]


@pytest.mark.parametrize(("empty", "old"), [((2, 3), ()), ((), (2, 3)), ((2,), (3,)), ((2, 3), (4, 5))])
def test_servers_wait_until_the_others_can_rebuild_them(empty, old) -> None:
    stage = Disks()
    stage.boot(empty, old)
    stage.go(5.0)
    assert stage.waiting().items() >= (dict.fromkeys(empty, "empty") | dict.fromkeys(old, "older")).items()
    stage.assert_recovers()


def test_the_last_server_without_its_disk_is_rebuilt() -> None:
    stage = Disks()
    stage.oracles.lost(2)
    stage.boot(empty=(2, 3))
    stage.go(2.0)
    stage.put_back(3, stage.right[3])
    stage.go(2.0)
    assert all(map(stage.is_whole, ALL))
    assert stage.stores[2].history(A).latest == stage.stores[3].history(A).latest


def test_an_old_copy_is_set_aside_only_when_the_others_are_whole() -> None:
    stage = Disks()
    stage.boot(old=(2,))
    stage.go(2.0, without(3))
    assert stage.waiting()[2] == "older"
    with pytest.raises(Outdated):
        stage.go(2.0)


def test_a_server_that_was_whole_a_while_ago_does_not_count() -> None:
    """Server 4 dies while 2 waits for 3.  With a new incarnation of 2, only four servers would have usable data."""
    stage = Disks()
    stage.put_back(2, MemoryRows())
    stage.go(1.0, without(3))
    stage.go(4.0, without(3, 4))
    stage.go(2.0, without(4))
    assert stage.waiting() == {2: "empty"}
    stage.assert_recovers()


def test_a_server_with_damaged_objects_is_not_whole() -> None:
    def damaged(sender: int, _receiver: int, payload: bytes) -> bytes:
        is_its_status = (sender, payload[0]) == (3, Type.STATUS_REPLY)
        return StatusReply({"damaged_objects": 1}).pack(number_untrusted(payload)) if is_its_status else payload

    stage = Disks()
    stage.put_back(2, MemoryRows())
    stage.go(2.0, damaged)
    assert stage.waiting() == {2: "empty"}


@pytest.mark.parametrize("kind", ["empty", "old"])
def test_one_objection_keeps_wrong_disks_waiting_for_a_slow_server(kind) -> None:
    """Otherwise servers 0 and 1 would note starts of the wrong disks, and then refuse the right ones."""
    stage = Disks()
    stage.boot(**{kind: (2, 3, 4, 5)})
    stage.go(2.0, without(1))
    assert stage.waiting().keys() >= {2, 3, 4, 5}
    stage.go(1.0)
    stage.assert_recovers()


def test_empty_servers_are_no_witnesses_for_old_copies() -> None:
    """Otherwise the copies would pass, the empty server would be rebuilt from them, and the update would be undone."""
    stage = Disks()
    stage.boot(empty=(1,), old=(2, 3, 4, 5))
    stage.go(3.0)
    assert stage.waiting().keys() >= {1, 2, 3, 4, 5}
    stage.assert_recovers()


def test_servers_whose_disks_are_all_unmounted_begin_no_new_cluster() -> None:
    stage = Disks()
    stage.boot(empty=ALL)
    for replica in stage.replicas.values():
        replica.has_run = True
        replica.begin()
    stage.go(2.0)
    assert stage.waiting() == dict.fromkeys(ALL, "empty")
    stage.assert_recovers()
