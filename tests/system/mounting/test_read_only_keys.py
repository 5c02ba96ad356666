"""A mount whose cluster directory cannot be written."""

import os
import subprocess
from contextlib import ExitStack

import pytest

from qunfs import cluster
from tests.support.clusters import started
from tests.support.commands import here, told
from tests.support.programs import eventually, qunfs

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="a bind mount needs root")]


@pytest.mark.parametrize("contents", ["replicated", pytest.param("local", marks=pytest.mark.long)])
def test_it_mounts_and_status_finds_it(tmp_path, contents):
    made = cluster.create(tmp_path / "c", b=0, clients=1, contents=contents)
    keys, point, folder = (tmp_path / name for name in ("keys", "m", "folder"))
    keys.mkdir()
    point.mkdir()
    assert here("bundle", made.directory, "--client", "client-1", "-o", tmp_path / "keys.tar")[0] == 0
    subprocess.run(["tar", "-xf", tmp_path / "keys.tar", "-C", keys], check=True)
    with started(made, [0]), ExitStack() as stack:
        subprocess.run(["mount", "--bind", "-o", "ro", keys, keys], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", keys], check=True)
        refused = qunfs("mount", keys, point)
        assert (refused.returncode, "--contents" in refused.stderr) == (1, True)
        mounted = qunfs("mount", keys, point, "--contents", folder)
        assert mounted.returncode == 0, mounted.stderr
        try:
            (point / "file").write_bytes(b"x" * 100_000)
            assert (point / "file").read_bytes() == b"x" * 100_000
            (record,) = eventually(lambda: told("status", point)["mounts"])
            assert record["log"] in map(str, folder.glob("log/*"))
        finally:
            assert qunfs("umount", point).returncode == 0
        assert "Traceback" not in next(folder.glob("log/*")).read_text()
