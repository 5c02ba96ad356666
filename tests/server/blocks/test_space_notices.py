"""What block servers tell of their space, and how far they let it be overdrawn."""

import contextlib
import errno
import math
import random
import sqlite3
from dataclasses import replace
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.client.blocks.request_queue import BlockJob
from qunfs.net.blocks import messages
from qunfs.net.blocks.messages import (
    MORE,
    NOTICES_MAX,
    PUT,
    QUESTION,
    WATCH,
    BlockStatus,
    Overcommit,
    SpaceNotice,
    Verb,
)
from qunfs.net.blocks.placing import copies, lack_of_space, preference, space_left
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.quorum import threshold
from qunfs.server.blocks import space
from qunfs.server.blocks.log import PAGE_BYTES
from qunfs.server.blocks.request_handler import RequestHandler
from qunfs.server.blocks.service import BlockService
from qunfs.server.blocks.store import BlockStore
from tests.server.blocks.stores import fill, now, opened
from tests.support.block_dispatch import SimulatedDispatch
from tests.support.block_samples import blocks_of


def told(*spaces):
    return [None if space is None else SpaceNotice(BlockStatus.OVER_QUOTA, space) for space in spaces]


def fitting(spaces, count):
    """By putting each byte on those servers that have most."""
    spaces = sorted(spaces, reverse=True)
    stored = 0
    while len(spaces) >= count and spaces[count - 1]:
        spaces = sorted([space - (at < count) for at, space in enumerate(spaces)], reverse=True)
        stored = stored + 1
    return stored


@pytest.mark.parametrize(("b", "t"), [(0, 0), (0, 1), (1, 1), (1, 2), (2, 2)])
def test_liars_neither_take_space_away_nor_make_any(b, t):
    quorums = threshold(b, t)
    dice = random.Random(b + t)
    for _ in range(100):
        spaces = [dice.choice([0, 0, dice.randrange(50)]) for _ in range(quorums.n)]
        assert int(space_left(quorums, told(*spaces))) == fitting(spaces, copies(quorums))
        lies = [dice.choice([0, None, 1 << 63]) for _ in range(b)]
        assert space_left(quorums, told(*lies, *spaces[b:])) >= fitting(spaces[b:], copies(quorums))
        assert space_left(quorums, told(*lies, *[0] * (quorums.n - b))) == 0


def test_servers_that_tell_nothing_or_are_away_fail_no_write():
    assert space_left(threshold(1), told(*[None] * 6)) == space_left(threshold(1), told(0, 0, 0, 0)) == math.inf


def test_a_liar_does_not_choose_the_error():
    assert lack_of_space(threshold(1), [SpaceNotice(BlockStatus.FULL, 0), *told(1, 1, 1, 1, 1)]).errno == errno.EDQUOT


class Tight(SimulatedDispatch):
    """Full servers take what may be drawn."""

    def __init__(self, full):
        super().__init__()
        self.faults = dict.fromkeys(full, "full")
        self.drawn = 0
        for server in self.servers:
            self.client.receive(server, messages.pack_notice(SpaceNotice(BlockStatus.FULL, 0)), self.now)

    def answer(self, store, fault, request):
        draws = request.kind == PUT and bool(request.detail & ~MORE)
        self.drawn += draws
        return super().answer(store, None if draws else fault, request)

    def put_drawing(self):
        ((name, block),) = blocks_of(0, 1).items()
        return self.run([BlockJob(PUT, name, block, preference(name, 6), overcommit=Overcommit.ACCEPTED)])


@pytest.mark.parametrize("full", range(7))
def test_only_the_copies_that_fit_nowhere_overdraw(full):
    world = Tight(range(full))
    assert (world.put_drawing(), world.drawn) == ([None], max(0, full - 3))


def test_a_server_cannot_flood_a_client_with_notices():
    client = SimulatedDispatch().client
    notice = messages.pack_notice(SpaceNotice(BlockStatus.FULL, 0))
    for _ in range(NOTICES_MAX):
        client.receive(0, notice, 1000.0)
    with pytest.raises(MalformedMessage, match="too many"):
        client.receive(0, notice, 1000.0)


@pytest.mark.parametrize("limit", ["quota", "disk"])
def test_overdrafts_are_bounded_and_writes_leave_some_for_shortening(tmp_path, monkeypatch, limit):
    monkeypatch.setitem(space.OVERCOMMIT_BYTES, Overcommit.ACCEPTED, 2 * PAGE_BYTES)
    monkeypatch.setitem(space.OVERCOMMIT_BYTES, Overcommit.SHORTENING, 5 * PAGE_BYTES)
    store = opened(tmp_path)
    quota = 0 if limit == "quota" else None
    store.space.reserve_bytes = 1 << 62 if limit == "disk" else 0
    taken = [
        sum(
            store.put(name, block, 1, quota, overcommit) is BlockStatus.OK
            for name, block in blocks_of(overcommit, 9, 20).items()
        )
        for overcommit in Overcommit
    ]
    assert taken == [0, 2, 3]


def test_condemned_blocks_do_not_count_up_to_a_second_quota(tmp_path):
    def pages_left():
        store.quotas = {1: 4 * PAGE_BYTES}
        return store.left(1, 1 << 30).bytes // PAGE_BYTES

    store, blocks = opened(tmp_path), blocks_of(0, 4, 20)
    first = fill(store, blocks)
    assert pages_left() == 0
    store.condemn(first, now())
    assert (pages_left(), all(map(store.get, first))) == (4, True)
    store.pardon(first[:1])
    fill(store, {first[1]: blocks[first[1]]})
    assert pages_left() == 2
    store = opened(tmp_path, store)
    assert pages_left() == 2
    store.condemn(first + fill(store, blocks_of(1, 3, 20)), now())
    assert (pages_left(), store.usage().clients) == (1, {1: 3 * PAGE_BYTES})
    store.delete(first, now())
    assert pages_left() == 4


def test_an_index_that_has_not_counted_its_marks_does_so_once(tmp_path):
    store = opened(tmp_path)
    store.condemn(fill(store, blocks_of(0, 4, 20))[1:], now())
    store.close()
    with contextlib.closing(sqlite3.connect(tmp_path / "index.db")) as db:
        db.executescript("DROP TRIGGER marked; DROP TRIGGER unmarked; DROP TRIGGER collected; DROP TABLE marks")
    store = opened(tmp_path, opened(tmp_path))
    store.quotas = {1: 4 * PAGE_BYTES}
    assert store.usage().clients == {1: PAGE_BYTES}


@pytest.mark.full
def test_others_hear_that_the_space_is_gone_before_the_put_returns(tmp_path, monkeypatch):
    # With a stopped clock, no request is put off to the client's next turn.
    monkeypatch.setattr("qunfs.server.blocks.service.time", Mock(monotonic=lambda: 0.0))
    made = cluster.create(tmp_path / "c", b=0, clients=1, contents="replicated")
    made = replace(made, clients=(replace(made.client(), quota_bytes=PAGE_BYTES),))
    service = BlockService(made, 0, RequestHandler(BlockStore(tmp_path, made.identity), made.quorums))
    sent = []
    watching, writing = (
        Mock(peer=Peer("client", made.client().index), closed=False, backlog=lambda: 0, send=sent.append)
        for _ in range(2)
    )
    ((name, block),) = blocks_of(0, 1, 20).items()
    service.on_frames([(watching, bytes((QUESTION, Verb.USAGE)) + messages.pack_question(time_ns=WATCH))])
    service.on_frames([(writing, bytes((QUESTION, Verb.USAGE)) + messages.pack_question())])
    service.step()
    service.on_frames([(writing, bytes((PUT, 0)) + name + block)])
    service.step()
    service.reactor.close()
    assert sent == [*map(messages.pack_notice, told(PAGE_BYTES, 0)), bytes((PUT, BlockStatus.OK))]
