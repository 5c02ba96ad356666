"""The checksums and the list of outdated files that d604641e has stored.  See ``make_clusters.py``."""

import errno
import os

import pytest

from qunfs.server.checksums import is_sound
from tests.compat.released.opening import mounted, move_ports, unpack, upgrade
from tests.support.clusters import up
from tests.support.flipped_bits import stored_rows
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.full


def test_every_row_has_its_checksum(tmp_path):
    unpack("d604641e", tmp_path, "local/cluster/servers/3/data")
    rows = stored_rows(tmp_path / "local/cluster/servers/3/data")
    assert len(rows) > 30
    assert all(is_sound(key, stored) for key, stored in rows)


@needs_fuse
def test_an_outdated_file_of_a_restored_folder_stays_unreadable(tmp_path):
    unpack("d604641e", tmp_path, "copied")
    directory = tmp_path / "copied"
    move_ports(directory, "local")
    upgrade(directory)
    with up(directory), mounted(directory) as point:
        assert (point / "current").read_text() == "only version"
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):
            (point / "outdated").read_text()
