"""The rules of server/blocks/losses.py."""

import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

import pytest

from qunfs.server.blocks import losses
from qunfs.server.blocks.index import Index
from qunfs.server.blocks.log import PAGE_BYTES, Log
from tests.server.blocks.stores import fill, now, opened, spoil, verify
from tests.support.block_samples import blocks_of

BLOCKS = dict(sorted(blocks_of(0, 10).items()))
NAMES = list(BLOCKS)
SOUND = NAMES[1::2]


def damage(directory, *numbers):
    for number in numbers:
        spoil(directory, number * PAGE_BYTES + 100)


@pytest.fixture
def store(tmp_path):
    """A store in which every other block is damaged, which it does not know."""
    store = opened(tmp_path)
    fill(store, BLOCKS)
    store.condition()
    damage(tmp_path, 0, 2, 4, 6, 8)
    return store


@pytest.mark.parametrize("finder", ["get", "put"])
def test_one_damaged_block_reveals_all(store, finder):
    assert verify(store) == 0
    if finder == "get":
        store.get(NAMES[4])
    fill(store, {NAMES[4]: BLOCKS[NAMES[4]]})
    assert store.condition().losses == 1
    verify(store)
    assert (set(filter(store.has, NAMES)), store.condition().losses) == ({*SOUND, NAMES[4]}, 4)
    fill(store, BLOCKS)
    assert store.condition().losses == 0


@pytest.mark.parametrize("steps", [0, 3, 20])
def test_one_quick_scrub_is_enough_at_any_time(store, steps):
    store.get(NAMES[0])
    began_ns = store.condition().now_ns
    for _ in range(steps):
        store.verify_next()
    needed = NAMES[:8]
    fill(store, {name: BLOCKS[name] for name in needed if not store.has(name)})
    store.losses.scrubbed(began_ns)
    assert store.condition().losses == 0
    verify(store)
    assert store.condition().losses == 0
    assert list(map(store.get, needed)) == list(map(BLOCKS.get, needed))
    assert not store.has(NAMES[8])


def test_a_scrub_that_began_earlier_is_not_enough(store):
    began_ns = store.condition().now_ns
    fill(store, {NAMES[0]: BLOCKS[NAMES[0]]})
    store.losses.scrubbed(began_ns)
    assert store.condition().losses == 1


def test_it_resumes_after_a_restart(store, tmp_path, monkeypatch):
    monkeypatch.setattr(losses, "_SAVE_NS", 0)
    store.get(NAMES[0])
    for _ in range(6):
        store.verify_next()
    store = opened(tmp_path, store)
    assert verify(store) == 5
    store = opened(tmp_path, store)
    assert (verify(store), list(filter(store.has, NAMES))) == (0, SOUND)


def test_what_it_found_on_a_full_disk_is_saved_with_its_progress(store, tmp_path, monkeypatch):
    def refuse(*_):
        raise sqlite3.OperationalError

    monkeypatch.setattr(losses, "_SAVE_NS", 0)
    with monkeypatch.context() as patch:
        patch.setattr(Index, "save_losses", refuse)
        store.get(NAMES[0])
        for _ in range(6):
            store.verify_next()
    verify(store)
    assert list(filter(opened(tmp_path, store).has, NAMES)) == SOUND


def test_no_client_prolongs_it(store, monkeypatch):
    read = []
    is_sound = Log.is_sound
    monkeypatch.setattr(Log, "is_sound", lambda log, record: read.append(record.name) or is_sound(log, record))
    store.get(NAMES[0])
    for seed in range(1, 100):
        store.verify_next()
        for name in NAMES:
            store.get(name)
        if seed < 9:
            fill(store, blocks_of(seed, 3))
            store.condition()
    assert (verify(store), read) == (0, NAMES)


def test_new_damage_behind_it_starts_it_again(store, tmp_path):
    store.get(NAMES[0])
    for _ in range(6):
        store.verify_next()
    damage(tmp_path, 1, 3)
    store.get(NAMES[3])
    verify(store)
    assert list(filter(store.has, NAMES)) == SOUND[2:]


@pytest.mark.parametrize("damaged", [[10], [10, 11]])
def test_damage_to_blocks_that_were_not_indexed_yet_starts_it_once(store, tmp_path, damaged):
    fill(store, blocks_of(1, 2))
    damage(tmp_path, *damaged)
    store = opened(tmp_path, store)
    verify(store)
    assert (list(filter(store.has, NAMES)), store.condition().losses) == (SOUND, 6)
    store.losses.scrubbed(now())
    assert opened(tmp_path, store).condition().losses == 0


def test_a_torn_end_does_not_start_it(store, tmp_path):
    fill(store, blocks_of(1, 2))
    damage(tmp_path, 11)
    assert opened(tmp_path, store).condition().losses == 0


def test_a_damaged_block_that_an_earlier_release_has_noted_starts_it(store, tmp_path):
    store.close()
    with closing(sqlite3.connect(tmp_path / "index.db")) as db, db:
        db.execute("DROP TABLE verification")
        db.execute("INSERT INTO losses VALUES (?, ?)", (NAMES[0], now()))
    store = opened(tmp_path)
    verify(store)
    assert (list(filter(store.has, NAMES)), store.condition().losses) == (SOUND, 5)


def test_blocks_that_an_earlier_release_has_dated_ahead_are_verified(store, tmp_path):
    store.close()
    with closing(sqlite3.connect(tmp_path / "index.db")) as db, db:
        db.execute("UPDATE blocks SET put_ns = put_ns + 1000000")
    store = opened(tmp_path)
    store.get(NAMES[0])
    assert not any(map(store.has, NAMES))
    verify(store)
    assert (list(filter(store.has, NAMES)), store.condition().losses) == (SOUND, 5)


def test_a_stored_verification_goes_on(tmp_path):
    """The archive is of ``store``, after six steps."""
    with tarfile.open(Path(__file__).with_name("verification.tar.xz")) as archive:
        for member in archive:
            (tmp_path / member.name).write_bytes(archive.extractfile(member).read())
    store = opened(tmp_path)
    assert (verify(store), list(filter(store.has, NAMES))) == (5, SOUND)
