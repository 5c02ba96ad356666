"""What a replica reads for its status and for a page of a list does not grow with its store."""

import pytest

from qunfs.protocol.model.change_feed_pages import START
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.replica import change_feed_replies
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.support.versions import change

PAGE = 4


class CountedRows(MemoryRows):
    read = 0

    def get(self, key):
        self.read += 1
        return super().get(key)

    def scan(self, start, stop=None):
        for row in super().scan(start, stop):
            self.read += 1
            yield row


def rows_read(count):
    """Return the rows that each request reads, with ``count`` each of active, idle, removed and reaped objects."""
    rows = CountedRows()
    store = VersionStore(rows, {})
    objects = range(2000, 2000 + 4 * count)
    for obj in objects:
        change(store, obj, {FINAL_KEY: bytes(8)} if obj % 4 == 2 else {b"k": b"v"})
    store.rest(objects[1::4])
    for obj in objects[3::4]:
        store.reap(obj)
    store.checkpoint()
    found = []
    for request in (
        store.object_counts,
        lambda: change_feed_replies.changes_of(store, START, 1),
        *[lambda page=page: page(0, PAGE) for page in (store.list_objects, store.histories, store.ended, store.awake)],
    ):
        rows.read = 0
        request()
        found.append(rows.read)
    return found


@pytest.mark.pure
def test_no_request_reads_more_rows_in_a_larger_store(monkeypatch):
    monkeypatch.setattr(change_feed_replies, "ROWS_MAX", PAGE)
    small = rows_read(10)
    assert all(small[1:])
    assert rows_read(100) == small
