"""The formats that d1668c99 has added: versions, folder records, origins, ends of logs and run clocks.

See ``make_clusters.py``.
"""

import errno
import json
import os
import shutil
import time
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio

from qunfs import cluster
from qunfs.client.vfs import folder_registers
from qunfs.cluster.origin import IsCopy
from qunfs.maintenance.upkeep.local_garbage import FolderClock
from qunfs.server.blocks.store import BlockStore
from qunfs.server.write_ahead_log import WriteAheadLog
from tests.compat.released.opening import DAY_S, mounted, move_ports, unpack, upgrade
from tests.support.clusters import started
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.full

HEADER_BYTES = 4096


@pytest.fixture
def copied(tmp_path):
    unpack("d1668c99", tmp_path, "copied")
    directory = tmp_path / "copied"
    move_ports(directory, "local")
    upgrade(directory)
    return SimpleNamespace(made=cluster.load(directory), **json.loads((directory / "seen.json").read_text()))


@needs_fuse
def test_the_names_of_content_files_tell_a_current_file_from_an_outdated_one(copied):
    files = list(copied.made.contents_directory("client-1").glob("data/*/*.*-*"))
    assert sorted(file.read_text() for file in files) == ["older version", "only version"]
    with started(copied.made, [0]), mounted(copied.made.directory) as point:
        assert (point / "current").read_text() == "only version"
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):
            (point / "outdated").read_text()


@pytest.mark.usefixtures("patient_clients")
def test_the_replicas_still_know_the_folder(copied):
    store = bytes.fromhex(copied.store)

    async def read():
        async with folder_registers.connected(copied.made, "client-1") as registers:
            index = await folder_registers.read_index(registers, "client-1")
            return index, await folder_registers.read_record(registers, store)

    with started(copied.made, [0]):
        index, record = trio.run(read)
    assert index == {store: None}
    assert {name: getattr(record, name) for name in copied.folder} == copied.folder


def test_the_origin_tells_a_copy_from_the_original(copied, tmp_path):
    original = copied.made.directory
    path = original / "origin"
    path.write_text(path.read_text().replace(json.loads(path.read_text())["path"], str(original)))
    copy = cluster.load(shutil.copytree(original, tmp_path / "copy"))
    with pytest.raises(IsCopy):
        copy.require_original()


def test_a_log_that_has_lost_its_records_is_noticed(tmp_path):
    unpack("d1668c99", tmp_path, "local/cluster/servers/0/data")
    path = tmp_path / "local/cluster/servers/0/data/journal"

    def damage():
        with closing(WriteAheadLog(path, durable=False, read_only=True)) as log:
            _, found = log.read(0)
        return found

    path.write_bytes(path.read_bytes()[:HEADER_BYTES].ljust(path.stat().st_size, b"\0"))
    assert damage()
    path.with_name("journal.last").unlink()
    assert not damage()


def test_a_block_servers_clock_has_stood_still_since_it_stopped(tmp_path):
    """By the date, these snapshots have expired."""
    unpack("d1668c99", tmp_path, "replicated/cluster")
    made = cluster.load(tmp_path / "replicated/cluster")
    later_ns = time.time_ns() + 365 * DAY_S * 10**9
    with closing(BlockStore(made.blocks_directory(0), made.identity, date=lambda: later_ns)) as store:
        days_left = [round((row.until_ns - later_ns) / 10**9 / DAY_S) for row in store.catalog()]
    assert days_left.count(30) == 2


def test_a_folders_clock_goes_on_from_its_reading(copied):
    clock = FolderClock(copied.made.contents_directory("client-1"), uptime=lambda: 0)
    assert (clock.is_saved, clock.now()) == (True, copied.clock)
