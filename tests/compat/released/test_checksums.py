"""A database in the format ``qunfs checksums 1``, with the contents that ``every_row.fill`` stores."""

import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.store import open_store
from tests.support.every_row import GENESIS, READS, fill

pytestmark = pytest.mark.full


def test_it_opens_whole(tmp_path):
    subprocess.run(["tar", "-xf", Path(__file__).with_name("checksums-1.tar.xz"), "-C", tmp_path], check=True)
    fill(right := VersionStore(MemoryRows(), GENESIS))
    with closing(open_store(tmp_path, GENESIS)) as store:
        assert [read(store) for read in READS] == [read(right) for read in READS]
