"""No request costs a block server more because its store is large."""

import os

import pytest

from qunfs.net.blocks.messages import BlockMetadata
from qunfs.net.blocks.names import name_of
from qunfs.protocol.model.change_feed_pages import START
from qunfs.server.blocks import store as store_module
from qunfs.server.blocks.log import SEGMENT_BYTES, Log
from qunfs.server.blocks.store import BlockStore
from tests.server.blocks.stores import now
from tests.support.block_samples import IDENTITY

CHECKED = 4
FOREVER = 1 << 62


@pytest.fixture(autouse=True)
def short_pages(monkeypatch):
    monkeypatch.setattr(store_module, "_SEGMENTS_PER_CHECK", CHECKED)
    monkeypatch.setattr("qunfs.server.blocks.index.NAMES_MAX", CHECKED)


def with_segments(directory, count):
    """Return a store with one block in each segment, and the blocks' names."""
    directory.mkdir()
    store = BlockStore(directory, IDENTITY, durable=False, date=now, uptime=now)
    blocks = [b"%d" % n for n in range(count)]
    for segment, block in enumerate(blocks):
        store._log.end = segment * SEGMENT_BYTES
        store.put(name_of(block), block, 1)
    store.commit()
    return store, list(map(name_of, blocks))


def costs(directory, count, monkeypatch):
    """Return the SQLite instructions and stat calls of each kind of request."""
    store, names = with_segments(directory, count)
    some = names[:2]
    pinned = names[2]
    steps = []
    store.pin(names[2:], FOREVER, 1, retain=True)
    requests = {
        "condition": store.condition,
        "usage": store.usage,
        "list": lambda: store.page(b""),
        "changes": lambda: store.changes(START),
        "get": lambda: (store.get(pinned), store.has(pinned), store.is_pinned(pinned)),
        "put": lambda: (store.put(name_of(b"new"), b"new", 1, FOREVER), store.commit(), store.pardon([])),
        "pin": lambda: store.pin([pinned], FOREVER + 1, 1, retain=True),
        "catalog": lambda: (store.enter(pinned, FOREVER, 1, 0), store.catalog()),
        "carry": lambda: store.carry({pinned: BlockMetadata(2, 1, FOREVER, False)}),
        "charge": lambda: store.charge(some, lambda _: 3),
        "condemn": lambda: store.condemn(some, now()),
        "pardon": lambda: store.pardon(some[:1]),
        "delete": lambda: store.delete(some, now()),
        "scrubbed": lambda: (store.losses.note("a test"), store.losses.scrubbed(now())),
    }
    length = Log.length
    found = {}
    with monkeypatch.context() as patch:
        patch.setattr(Log, "length", lambda *arguments: steps.append(1) or length(*arguments))
        for db in (store._index._db, store._pins._db):
            db.set_progress_handler(lambda: steps.append(1), 1)
        for verb, request in requests.items():
            steps.clear()
            request()
            found[verb] = len(steps)
    assert not store.has(some[1])
    store.close()
    return found


def test_no_request_costs_more_in_a_larger_store(tmp_path, monkeypatch):
    small, large = (costs(tmp_path / str(count), count, monkeypatch) for count in (10, 100))
    assert {verb: (cost, large[verb]) for verb, cost in small.items() if large[verb] > cost + 20} == {}


@pytest.mark.parametrize(("lost", "queries"), [([0], 1), ([9], 3), ([19], 1), ([5, 15], 2)])
def test_segments_are_checked_in_rotation_and_the_newest_always(tmp_path, lost, queries):
    store, names = with_segments(tmp_path / "store", 20)
    assert [store.condition().losses or bool(store.next_checked) for _ in range(6)] == [True] * 5 + [False]
    for segment in lost:
        os.unlink(tmp_path / "store" / f"{segment:08x}.segment")
    assert [store.condition().losses for _ in range(queries)] == [0] * (queries - 1) + [1]
    assert [segment for segment, name in enumerate(names) if not store.has(name)] == lost
    store.close()
