"""The rules of server/blocks/database.py."""

import os
import random
import shutil
import sqlite3
from contextlib import closing

import pytest

from qunfs import cluster
from qunfs.net.blocks import messages
from qunfs.server.blocks import database, priority, process
from qunfs.server.blocks.store import BlockStore
from tests.server.blocks.stores import verify
from tests.support.block_samples import blocks_of

pytestmark = pytest.mark.full

BLOCKS = blocks_of(0, 120, 100)
NAMES = list(BLOCKS)
DAMAGES = int(os.environ.get("QUNFS_DATABASE_DAMAGES", "15"))


class Server:
    """A block server's process, whose loop does what clients and upkeep would ask of it, and then ends."""

    def __init__(self, directory, monkeypatch):
        self.cluster = cluster.create(directory, b=0, clients=1, contents="replicated")
        self.directory = self.cluster.blocks_directory(0)
        self.losses = None
        self._stores = []

        def opening(*arguments):
            self._stores.append(store := object.__new__(BlockStore))
            store.__init__(*arguments)
            return store

        monkeypatch.setattr(process, "BlockStore", opening)
        monkeypatch.setattr(process, "_lock", lambda path: path.mkdir(exist_ok=True))
        monkeypatch.setattr(process.directory_tracking, "hold", lambda _: None)
        monkeypatch.setattr(process.BlockService, "__init__", lambda *_: None)
        monkeypatch.setattr(process.BlockService, "listen", lambda _: None)
        monkeypatch.setattr(process.BlockService, "step", lambda _: self._work(self._stores[-1]))
        monkeypatch.setattr(process.malloc_tuning, "keep_freed", lambda: None)
        monkeypatch.setattr(priority, "lower_process", lambda: None)
        monkeypatch.setattr(priority, "lower_session", lambda: True)

    def starts(self):
        """Return how many starts it takes to get the work done."""
        for count in (1, 2, 3):
            try:
                process.run(self.cluster, 0, durable=False)
            except SystemExit:
                return count
            finally:
                for store in self._stores:
                    for part in ("_index", "_pins", "_log"):
                        if hasattr(store, part):
                            getattr(store, part).close()
                self._stores.clear()
        return None

    def _work(self, store):
        for name in NAMES:
            assert store.get(name) in (BLOCKS[name], None)
        verify(store)
        for name in NAMES:
            store.put(name, BLOCKS[name], 1)
        store.commit()
        store.pin(NAMES, store.now() + 10**12, 1)
        store.enter(NAMES[0], store.now() + 10**11, 1, store.condition().dropped)
        store.condemn(NAMES[:9], store.now())
        store.delete(NAMES[:9], 1)
        messages.pack_listing(store.page(b""))
        messages.pack_usage(store.usage())
        messages.pack_catalog(store.catalog())
        messages.pack_condition(store.condition())
        store.changes(bytes(64))
        self.losses = store.condition().losses
        raise SystemExit


@pytest.fixture
def server(tmp_path, monkeypatch):
    server = Server(tmp_path / "c", monkeypatch)
    assert (server.starts(), server.starts(), server.losses) == (1, 1, 0)
    return server


@pytest.fixture(params=["small", "large"])
def _any_size(request, monkeypatch):
    if request.param == "large":
        monkeypatch.setattr(database, "_SMALL_BYTES", 0)


@pytest.mark.usefixtures("_any_size")
@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("index.db", "DELETE FROM indexed"),
        ("index.db", "UPDATE blocks SET place = NULL"),
        ("index.db", "UPDATE blocks SET size = size + 1"),
        ("index.db", "UPDATE owners SET bytes = -1"),
        ("pins.db", "UPDATE pins SET until = CAST(x'ff' AS TEXT)"),
        ("pins.db", "ALTER TABLE pins RENAME since TO sinca"),
    ],
)
def test_wrong_rows_cost_one_restart(server, name, change):
    with closing(sqlite3.connect(server.directory / name)) as db, db:
        db.execute(change)
    assert (server.starts(), server.losses) == (2, 1)


@pytest.mark.parametrize(("old", "new"), [(b"\x10\0\1\1", b"\x10\0\3\1"), (b"new.owner", b"new.ownes")])
def test_a_wrong_header_or_trigger_costs_one_restart(server, old, new):
    path = server.directory / "index.db"
    path.write_bytes(path.read_bytes().replace(old, new, 1))
    assert (server.starts(), server.losses) == (2, 1)


@pytest.mark.usefixtures("_any_size")
@pytest.mark.parametrize("name", ["index.db", "pins.db"])
def test_no_damage_makes_it_restart_for_ever(server, tmp_path, name):
    shutil.copytree(server.directory, tmp_path / "sound", ignore=shutil.ignore_patterns("ballast"))
    sound = (server.directory / name).read_bytes()
    used = [at for at, byte in enumerate(sound) if byte]
    for seed in range(DAMAGES):
        rng = random.Random(seed)
        data = bytearray(sound)
        page = rng.randrange(0, len(data), 4096)
        match seed % 5:
            case 0:
                data[page : page + 4096] = rng.choice([bytes(4096), rng.randbytes(4096), sound[-4096:]])
            case 1:
                data[page + rng.randrange(100 if page == 0 else 20)] ^= 1 << rng.randrange(8)
            case _:
                data[rng.choice(used)] ^= 1 << rng.randrange(8)
        shutil.copytree(tmp_path / "sound", server.directory, dirs_exist_ok=True)
        (server.directory / name).write_bytes(data)
        assert server.starts(), seed
