"""Mount points."""

import subprocess
from pathlib import Path

import pytest

from qunfs.base import paths


@pytest.mark.full
def test_a_bind_mount_is_a_mount_point_and_is_not_emptied(tmp_path: Path) -> None:
    disk, data = tmp_path / "disk", tmp_path / "server/data"
    (disk / "other").mkdir(parents=True)
    data.mkdir(parents=True)
    assert (paths.is_mount_point(data), paths.is_mount_point(tmp_path / "missing")) == (False, False)
    if subprocess.run(["mount", "--bind", disk, data], check=False).returncode != 0:
        pytest.skip("needs the right to mount")
    try:
        paths.remove_unless_mounted(data.parent)
        assert (paths.is_mount_point(data), (disk / "other").exists()) == (True, True)
    finally:
        subprocess.run(["umount", data], check=True)
