import os

import pytest

from qunfs.base.own_code import python_command
from qunfs.bench.cells.target import Needs
from qunfs.bench.rows import Cell, Kind
from qunfs.bench.system import run_checked
from qunfs.host import mounts
from qunfs.protocol.model.errors import LocalError
from tests.bench.fakes import pool_in
from tests.support.programs import needs_fuse

pytestmark = pytest.mark.full


@needs_fuse
def test_what_is_done_there_is_done_to_the_directory(tmp_path):
    cell = Cell(kind=Kind.PASSTHROUGH, kernel_timeout_s=0)
    with pool_in(tmp_path) as pool, (target := pool.target(cell, Needs())).mounted() as (mountpoint,):
        source = target.root
        assert len(target.mount_pids()) == 1
        (mountpoint / "d").mkdir(mode=0o700)
        file = mountpoint / "d" / "f"
        file.write_bytes(b"hello")
        with file.open("ab") as end:
            end.write(b", world")
        assert (source / "d" / "f").read_bytes() == file.read_bytes() == b"hello, world"
        os.truncate(file, 5)
        file.chmod(0o640)
        assert (source / "d" / "f").stat().st_size == 5
        assert (source / "d" / "f").stat().st_mode & 0o777 == 0o640
        assert sorted(os.listdir(mountpoint / "d")) == ["f"]
        file.unlink()
        (mountpoint / "d").rmdir()
        with pytest.raises(FileNotFoundError):
            file.read_bytes()
    assert list(tmp_path.iterdir()) == []
    assert mounts.filesystem_at(mountpoint) is None


def test_a_mount_that_cannot_be_made_fails(tmp_path):
    with pytest.raises(LocalError):
        run_checked(python_command("qunfs.bench.cells.passthrough", str(tmp_path), str(tmp_path / "absent"), "1"))
