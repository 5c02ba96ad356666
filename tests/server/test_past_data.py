"""Which stores get the mark of a lost namespace."""

import pytest

from qunfs import cluster
from qunfs.cluster import Cluster, config_updates, resizing
from qunfs.protocol.model.history import ZERO
from qunfs.protocol.replica import namespace_loss
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from qunfs.server import past_data
from tests.support.records import barrier_at, history_of


@pytest.fixture
def made(tmp_path) -> Cluster:
    return cluster.create(tmp_path / "c", b=0)


def empty() -> VersionStore:
    return VersionStore(MemoryRows(), {})


def used() -> VersionStore:
    store = empty()
    store.set_history(5, history_of(ZERO, barrier_at(1, 5)))
    store.commit()
    return store


def mark_at_start(made: Cluster, store: VersionStore) -> int:
    past_data.mark_if_emptied(made, 0, store)
    return namespace_loss.stored_mark(store)


def test_only_an_empty_store_of_a_server_that_has_had_objects_is_marked(made) -> None:
    assert not past_data.leave_trace(made, 0, empty())
    assert mark_at_start(made, empty()) == 0
    assert past_data.leave_trace(made, 0, used())
    assert mark_at_start(made, used()) == 0
    assert mark_at_start(made, empty()) == made.version


@pytest.mark.parametrize("segment", ["00000000.segment", "00000003.log"])
def test_the_blocks_of_any_release_are_a_trace(made, segment) -> None:
    made.blocks_directory(0).mkdir()
    (made.blocks_directory(0) / "format").touch()
    assert mark_at_start(made, empty()) == 0
    (made.blocks_directory(0) / segment).touch()
    assert mark_at_start(made, empty()) == made.version


def test_an_order_that_was_written_by_hand_accepts_no_later_loss(made) -> None:
    file = made.directory / cluster.FILE_NAME
    file.write_text(f"loss_accepted_in = {made.version + 1}\n{file.read_text()}")
    edited = cluster.load(made.directory)
    assert past_data.leave_trace(edited, 0, used())
    mark = mark_at_start(edited, empty())
    assert namespace_loss.is_pending(mark, edited.loss_accepted_in)
    assert not namespace_loss.is_pending(mark, config_updates.accept_loss(made.directory).loss_accepted_in)


def test_a_new_server_of_a_resize_is_not_marked(made) -> None:
    new = resizing.begin(made.directory, made.quorums).sets()[-1]
    assert past_data.leave_trace(new, 0, used())
    assert mark_at_start(new, empty()) == 0
