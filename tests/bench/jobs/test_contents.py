from contextlib import contextmanager

import pytest

from qunfs.bench.jobs.contents import MIB, LargeFile
from qunfs.bench.rows import Cell
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import FakeTarget, measured, run_once
from tests.support.programs import needs_fuse


@pytest.mark.long
@needs_fuse
def test_the_file_is_written_once_and_read_on_new_mounts(tmp_path):
    rows = measured([LargeFile(1)], [Cell(b=0, t=0, contents="replicated")], tmp_path).rows
    done = {row.part: row.figures.operations for row in rows}
    assert done == {"": 3, "write and sync": 1, "cold read": 1, "cold read, warm servers": 1, "cached read": 8}


@pytest.mark.full
@pytest.mark.parametrize("damage", [lambda data: data[:MIB], lambda data: data + b".", lambda data: data[::-1]])
def test_wrong_bytes_are_noticed(tmp_path, damage):
    class Damaging(FakeTarget):
        @contextmanager
        def mounted(self, count=0, options=""):
            for path in self.root.iterdir():
                path.write_bytes(damage(path.read_bytes()))
            yield [self.root]

    with pytest.raises(LocalError, match="does not hold"):
        run_once(LargeFile(2), Damaging(tmp_path))
