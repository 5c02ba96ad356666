"""The rules of server/blocks/losses.py."""

import os
import shutil

import pytest

from qunfs import cluster
from qunfs.protocol.model.errors import StorageError
from qunfs.server.blocks import process
from qunfs.server.blocks.index import Index
from qunfs.server.blocks.log import PAGE_BYTES
from tests.server.blocks.stores import fill, now, opened, spoil, verify
from tests.support.block_samples import blocks_of

SEGMENT = "00000000.segment"


@pytest.mark.full
@pytest.mark.parametrize("is_indexed", [False, True])
@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("lose", [os.unlink, lambda path: os.truncate(path, 0)], ids=["removed", "emptied"])
def test_a_lost_segment_is_told_and_its_blocks_are_denied(tmp_path, caplog, lose, is_running, is_indexed):
    store = opened(tmp_path)
    blocks = blocks_of(0, 3)
    names = fill(store, blocks)
    if is_indexed:
        assert store.condition().losses == 0
    lose(tmp_path / SEGMENT)
    store = store if is_running else opened(tmp_path, store)
    assert store.condition().losses == 1
    assert SEGMENT in caplog.text
    assert (any(map(store.has, names)), store.pin(names, now() + 99, 1), store.usage().bytes) == (False, set(), 0)
    fill(store, blocks)
    store = opened(tmp_path, store)
    assert list(map(store.get, names)) == list(blocks.values())
    assert store.condition().losses == 1


def test_a_segment_that_is_cut_short_loses_only_its_end(tmp_path):
    store = opened(tmp_path)
    names = fill(store, blocks_of(0, 3))
    store.condition()
    os.truncate(tmp_path / SEGMENT, PAGE_BYTES + 9)
    assert store.condition().losses == 1
    assert list(map(store.has, names)) == [True, False, False]


def test_deleting_and_writing_again_is_no_loss(tmp_path):
    store = opened(tmp_path)
    for seed in range(3):
        names = fill(store, blocks_of(seed, 2))
        store.condemn(names, now())
        assert store.delete(names, now()) == set(names)
        assert store.condition().losses == 0
        store = opened(tmp_path, store) if seed else store
    assert store.condition().losses == 0


def test_a_damaged_copy_is_denied_until_it_is_mended(tmp_path):
    store = opened(tmp_path)
    blocks = blocks_of(0, 1)
    (name,) = fill(store, blocks)
    store.condition()
    spoil(tmp_path, 100)
    assert store.get(name) is None
    store = opened(tmp_path, store)
    verify(store)
    assert (store.has(name), store.condition().losses) == (False, 1)
    fill(store, blocks)
    assert (store.has(name), store.condition().losses) == (True, 0)


def test_only_a_scrub_that_began_later_ends_the_report(tmp_path):
    store = opened(tmp_path)
    fill(store, blocks_of(0, 1))
    before = store.condition().now_ns
    (tmp_path / SEGMENT).unlink()
    after = store.condition().now_ns
    store.losses.scrubbed(before)
    assert store.condition().losses == 1
    store.losses.scrubbed(after)
    assert opened(tmp_path, store).condition().losses == 0


@pytest.mark.parametrize("name", ["index.db", "pins.db"])
def test_a_missing_database_is_a_loss(tmp_path, name):
    opened(tmp_path).close()
    (tmp_path / name).unlink()
    assert opened(tmp_path).condition().losses == 1


@pytest.mark.parametrize("pattern", ["index.db", "pins.db", "*"])
def test_a_running_server_promises_nothing_once_a_database_is_removed(tmp_path, pattern):
    store = opened(tmp_path)
    names = fill(store, blocks_of(0, 1))
    for path in tmp_path.glob(pattern):
        path.unlink()
    fill(store, blocks_of(1, 1))
    with pytest.raises(StorageError, match="was removed"):
        store.pin(names, 1 << 62, 1)
    assert opened(tmp_path, store).condition().losses == 1


@pytest.mark.full
def test_an_empty_folder_is_a_loss_unless_it_is_the_first(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1, contents="replicated")
    for losses in (0, 1):
        made.blocks_directory(0).mkdir()
        store = process._open(made, 0, False)
        assert store.condition().losses == losses
        store.close()
        shutil.rmtree(made.blocks_directory(0))


def test_a_block_that_was_erased_just_before_a_crash_is_denied(tmp_path, monkeypatch):
    def crash(*_):
        raise KeyboardInterrupt

    store = opened(tmp_path)
    blocks = blocks_of(0, 2)
    erased, marked = names = fill(store, blocks)
    store.condemn(names, now())
    with monkeypatch.context() as patch:
        patch.setattr(Index, "delete", crash)
        with pytest.raises(KeyboardInterrupt):
            store.delete([erased], now())
    store = opened(tmp_path, store)
    assert store.pin(names, 1 << 62, 1) == store.pardon(names) == set(filter(store.has, names)) == {marked}
    fill(store, blocks)
    assert store.get(erased) == blocks[erased]
