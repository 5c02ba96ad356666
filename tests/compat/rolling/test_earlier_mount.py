"""This release's commands find the process of a mount that the previous release has started."""

import pytest

from qunfs import cluster
from qunfs.host import mounts, processes
from tests.compat.rolling.releases import THIS
from tests.support.programs import TIMEOUT_S, needs_fuse, stopped

pytestmark = [pytest.mark.full, needs_fuse]


def test_umount_waits_for_it_after_a_move(previous, tmp_path):
    c = tmp_path / "c"
    m = tmp_path / "b/m"
    (tmp_path / "a/m").mkdir(parents=True)
    previous.said("init", c, "-b", 0)
    try:
        previous.said("up", c, "--durability", "async")
        previous.said("mount", c, tmp_path / "a/m", "-o", "writeback")
        (tmp_path / "a").rename(m.parent)
        (record,) = mounts.records(cluster.load(c))
        assert record.mountpoint == str(m)
        with stopped(record.pid):
            THIS.said("inspect", m)
            THIS.said("umount", m, "--wait", 0, code=1)
            assert not mounts.mounted_below(tmp_path)
        assert not processes.wait_gone([record.pid], TIMEOUT_S)
    finally:
        for point in mounts.mounted_below(tmp_path):
            mounts.detach(point, lazy=True)
        THIS.said("down", c)
