"""The rules of server/blocks/pins.py, on one store with a clock of the test's."""

import contextlib
import os
import shutil
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.net.blocks import messages
from qunfs.net.blocks.messages import QUESTION, ROWS_MAX, BlockRequest, BlockStatus, Verb
from qunfs.protocol.model.errors import StorageError
from qunfs.server.blocks.request_handler import RequestHandler
from qunfs.server.blocks.store import BlockStore
from tests.server.blocks.stores import fill
from tests.support.block_samples import IDENTITY, blocks_of
from tests.support.small_disk import run_on_a_small_disk

DAY = 86400 * 10**9
NEVER = 1 << 62


class Server:
    """This is a store with four blocks, whose clock moves only when it is told to."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.now = DAY
        self.store = self._opened()
        self.names = fill(self.store, blocks_of(0, 4))

    def _opened(self) -> BlockStore:
        return BlockStore(self.directory, IDENTITY, False, lambda: self.now, lambda: self.now)

    def restart(self, *lost: str) -> None:
        self.store.close()
        for name in lost:
            (self.directory / name).unlink()
        self.store = self._opened()

    def sweep(self, grace: int = 0) -> set[bytes]:
        """Do all that a client can do to have the blocks deleted, and return those that were."""
        self.now += 1
        self.store.condemn(self.names, self.now)
        return self.store.delete(self.names, self.now - grace if grace else NEVER)

    def snapshot(self, name: bytes, until: int, client: int = 1) -> bool:
        self.store.pin([name], until, client)
        return self.store.enter(name, until, client, self.store.condition().dropped)

    def heads(self) -> list[bytes]:
        return [row.head for row in self.store.catalog()]


@pytest.fixture
def server(tmp_path: Path) -> Server:
    return Server(tmp_path)


@pytest.fixture
def made(tmp_path: Path) -> cluster.Cluster:
    return cluster.create(tmp_path / "c", b=0, clients=1, contents="replicated")


def test_a_pin_keeps_a_block_and_no_request_shortens_it(server: Server) -> None:
    kept, *others = server.names
    assert server.store.pin([kept, bytes(32)], 10 * DAY, 1) == {kept}
    server.store.pin([kept], 1, 2)
    assert server.sweep() == set(others)
    server.now = 10 * DAY - 2
    assert not server.sweep()
    assert server.store.get(kept)


def test_the_grace_begins_when_the_pin_ends(server: Server) -> None:
    server.store.pin(server.names, 10 * DAY, 1)
    assert not server.sweep()
    server.now = 10 * DAY + DAY // 2
    assert not server.sweep(DAY)
    server.now = 11 * DAY
    assert server.sweep(DAY) == set(server.names)


def test_nobody_deletes_a_block_between_its_put_and_its_pin(server: Server) -> None:
    new = blocks_of(1, 1)
    assert not server.store.pin(list(new), 10 * DAY, 1)
    server.names = fill(server.store, new)
    server.store.pin([], 10 * DAY, 2)
    assert not server.sweep()
    assert server.store.pin(list(new), 10 * DAY, 1) == set(new)


def test_pins_and_rows_outlast_a_lost_index(server: Server) -> None:
    assert server.snapshot(server.names[0], 10 * DAY)
    server.restart("index.db")
    assert server.sweep() == set(server.names[1:])
    assert server.heads() == server.names[:1]


def test_a_pin_is_on_the_disk_when_it_is_acknowledged(server: Server, tmp_path_factory) -> None:
    assert server.snapshot(server.names[0], 10 * DAY)
    assert server.store._pins._db.execute("PRAGMA synchronous").fetchone() == (2,)
    server.directory = shutil.copytree(server.directory, tmp_path_factory.mktemp("cut") / "blocks")
    server.restart()
    assert server.sweep() == set(server.names[1:])
    assert server.heads() == server.names[:1]


def test_a_row_needs_a_pinned_head_and_keeps_its_first_time(server: Server) -> None:
    head = server.names[0]
    assert not server.store.enter(head, 5 * DAY, 1, 0)
    assert not server.snapshot(bytes(32), 5 * DAY)
    assert server.snapshot(head, 5 * DAY)
    assert not server.store.enter(head, 6 * DAY, 1, 0)
    server.now = 2 * DAY
    assert server.store.enter(head, 3 * DAY, 1, 0)
    assert [(row.at_ns, row.until_ns) for row in server.store.catalog()] == [(DAY, 5 * DAY)]
    server.now = 5 * DAY + 1
    assert not server.heads()


@pytest.mark.full
def test_a_flood_of_rows_evicts_none_and_leaves_room_for_others(server: Server) -> None:
    server.store._pins._db.execute("PRAGMA synchronous = OFF")
    assert server.snapshot(server.names[0], 9 * DAY)
    flood = fill(server.store, blocks_of(2, ROWS_MAX // 2 + 9, 8))
    server.store.pin(flood, 9 * DAY, 2)
    assert sum(server.store.enter(name, 9 * DAY, 2, 0) for name in flood) == ROWS_MAX // 2
    assert server.snapshot(server.names[1], 9 * DAY)
    assert set(server.names[:2]) <= set(server.heads())
    assert len(messages.pack_catalog(server.store.catalog()[:1] * ROWS_MAX)) < messages.LIMITS.frame_bytes_max - 2


def test_a_drop_ends_what_is_young_once(server: Server) -> None:
    old, young, later, _ = server.names
    assert server.snapshot(old, 9 * DAY)
    server.now = 3 * DAY
    server.store.pin([old], 10 * DAY, 1)
    assert server.snapshot(young, 10 * DAY)
    server.store.drop(2 * DAY, 7)
    assert server.snapshot(later, 10 * DAY)
    server.restart()
    for version in (7, 6):
        server.store.drop(2 * DAY, version)
    assert set(server.heads()) == {old, later}
    assert server.sweep() == set(server.names) - {old, later}


def test_a_drop_of_the_oldest_ends_only_what_was_not_retained(server: Server) -> None:
    old, young, shared, copied = server.names
    server.store.pin([old, shared], 30 * DAY, 1, retain=True)  # An earlier preparation does not count.
    assert server.snapshot(old, 30 * DAY)
    assert server.snapshot(young, 5 * DAY)
    server.now = 3 * DAY
    server.store.pin([young, shared], 5 * DAY, 1, retain=True)
    server.store.pin([old, copied], 30 * DAY, 1)
    server.restart()
    server.store.drop_oldest(2 * DAY, 7, 3 * DAY)
    assert (set(server.heads()), server.sweep(), server.store.condition().dropped) == ({young}, {old}, 7)


def test_a_snapshot_from_after_the_preparation_keeps_all_pins_until_its_date(server: Server) -> None:
    old, young, *data = server.names
    server.store.pin(data, 30 * DAY, 1)
    assert server.snapshot(old, 30 * DAY)
    server.now = 3 * DAY
    server.store.pin([young], 0, 1, retain=True)
    assert server.snapshot(young, 5 * DAY)
    server.store.drop_oldest(2 * DAY, 7, 3 * DAY)
    assert (set(server.heads()), server.sweep()) == ({young}, set())
    server.now = 5 * DAY
    assert server.sweep() == set(server.names)


@pytest.mark.parametrize("began", [0, 3 * DAY], ids=["absent", "restored from a backup"])
def test_a_server_that_missed_the_preparation_keeps_its_pins(server: Server, began: int) -> None:
    old, young, *data = server.names
    server.store.pin(data, 30 * DAY, 1, retain=True)
    assert server.snapshot(old, 30 * DAY)
    server.now = 2 * DAY
    assert server.snapshot(young, 5 * DAY)
    server.now = 4 * DAY
    server.store.drop_oldest(2 * DAY, 7, began)
    assert (set(server.heads()), server.sweep(), server.store.condition().dropped) == ({young}, set(), 7)


def test_the_row_of_another_client_inherits_the_time(server: Server) -> None:
    assert server.snapshot(server.names[0], 3 * DAY)
    server.now = 2 * DAY
    assert server.snapshot(server.names[0], 9 * DAY, client=2)
    server.now = 4 * DAY
    assert [(row.client, row.at_ns) for row in server.store.catalog()] == [(2, DAY)]


def test_a_snapshot_that_a_drop_has_cut_into_is_not_entered(server: Server) -> None:
    data, head, *_ = server.names
    dropped = server.store.condition().dropped
    server.store.pin([data], 9 * DAY, 1)
    server.store.drop(0, 2)
    server.store.pin([head], 9 * DAY, 1)
    assert not server.store.enter(head, 9 * DAY, 1, dropped)


@pytest.mark.full
@pytest.mark.parametrize("verb", [Verb.PIN, Verb.RETAIN, Verb.ENTER, Verb.ENTER_COPY])
def test_dates_beyond_keep_max_are_refused(server: Server, made: cluster.Cluster, verb: Verb) -> None:
    answerer = RequestHandler(server.store, made.quorums)
    answerer.follow(made)
    names = [server.names[0], bytes(32)]
    asked = [
        answerer.answer(made.client(), BlockRequest(QUESTION, verb, names, time_ns=days * DAY)) for days in (31, 32)
    ]
    assert [status for status, _ in asked] == [BlockStatus.OK, BlockStatus.FORBIDDEN]


@pytest.mark.full
@pytest.mark.parametrize("limit", [{"squash": "root"}, {"uids": (1, 99)}, {"gids": (1, 99)}])
def test_a_restricted_client_learns_no_head(server: Server, made: cluster.Cluster, limit: dict) -> None:
    assert server.snapshot(server.names[0], 9 * DAY)
    answerer = RequestHandler(server.store, made.quorums)
    question = BlockRequest(QUESTION, Verb.CATALOG, [])
    assert server.names[0] in answerer.answer(replace(made.client(), rights="ro"), question)[1]
    status, body = answerer.answer(replace(made.client(), **limit), question)
    (row,) = messages.parse_answer_untrusted(Verb.CATALOG, bytes(8), memoryview(body))
    assert (status, row.at_ns) == (BlockStatus.OK, DAY)
    assert not server.store.has(row.head)


def test_damaged_pins_are_a_loss(server: Server) -> None:
    server.store.close()
    (server.directory / "pins.db").write_bytes(b"rotten" * 1000)
    with pytest.raises(StorageError, match=r"pins\.db is damaged"):
        server.restart()
    server.restart()
    assert server.store.condition().losses == 1


@pytest.mark.full
def test_pins_hold_and_can_be_dropped_on_a_disk_that_is_full_to_the_last_byte(tmp_path: Path) -> None:
    run_on_a_small_disk(__name__, tmp_path, 32)


def on_a_small_disk(directory: Path) -> None:
    server = Server(directory)
    assert server.snapshot(server.names[0], 9 * DAY)
    with contextlib.suppress(OSError):
        (directory / "others").write_bytes(bytes(32 << 20))
    assert not os.statvfs(directory).f_bavail
    server.restart()
    assert server.snapshot(server.names[1], 9 * DAY)
    assert server.sweep() == set(server.names[2:])
    server.store.drop(0, 2)
    assert server.sweep() == set(server.names[:2])


if __name__ == "__main__":
    on_a_small_disk(Path(sys.argv[1]))
