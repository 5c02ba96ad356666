"""Registers that the first commit of their format has stored are read."""

import shutil
from pathlib import Path

from qunfs.registers.records import key_of, new_record
from qunfs.registers.table import Table, cost
from qunfs.registers.variants import u_dissemination, u_masking
from qunfs.server.disk_rows import DiskRows
from tests.support.register_liars import Keys


def test_what_f4674e0_has_stored(tmp_path):
    """Client 1 wrote the registers 0 to 4 in two variants; the last writes are in the log only."""
    shutil.unpack_archive(Path(__file__).parent / "f4674e0.tar.xz", tmp_path)
    rows = DiskRows(tmp_path / "registers", "sync", has_checksums=False)
    table = Table(rows)
    used = 0
    assert 0 < len(rows.recovered()) < 10
    for variant in (u_dissemination(1), u_masking(1)):
        for number in range(5):
            key = key_of(variant, b"%d" % number)
            assert table.record(key) == new_record(key, 7, 1, b"value %d" % number, Keys(1))
            used += cost(key, len(table.record(key)))
    assert table.usage(1) == used
    rows.close()
