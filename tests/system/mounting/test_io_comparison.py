"""Every way to read and write gives on a mount what it gives on a local file system.  See ``io_comparison.py``."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from qunfs.native import ROOT
from tests.support import libc
from tests.support.clusters import running
from tests.support.guest import HOST, booted, require
from tests.support.nfs_host import NfsHost
from tests.support.programs import needs_fuse
from tests.system.guest_python import PYTHON, interpreter, pack_qunfs
from tests.system.mounting import io_calls, io_comparison

pytestmark = pytest.mark.long

MOUNTS = [(contents, options) for contents in ("local", "replicated") for options in ("rw", "writeback", "asyncdio")]


def compare(folder, contents, options, seed, b=0):
    if why := io_calls.why_unavailable():
        pytest.skip(why)
    with running(folder / "c", b=b, contents=contents) as made:
        command = [sys.executable, "-m", io_comparison.__name__, made.directory, folder / "work", options, str(seed)]
        ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "Traceback" not in ended.stderr


@pytest.mark.full
@needs_fuse
@pytest.mark.parametrize(("contents", "options"), MOUNTS)
def test_on_this_kernel(tmp_path, contents, options):
    compare(tmp_path, contents, options, 1)


@needs_fuse
@pytest.mark.parametrize(("contents", "options"), [*MOUNTS, ("local", "sync"), ("replicated", "sync")])
def test_with_six_servers(tmp_path, contents, options):
    compare(tmp_path, contents, options, 2, b=1)


@pytest.mark.parametrize(("contents", "options"), MOUNTS)
def test_on_linux_6_1(tmp_path, contents, options):
    """The guest has no disk, so the local file system is tmpfs."""
    require("fusermount3", kernel="6.1")
    machine = NfsHost(tmp_path, contents=contents, addresses=[(HOST, 9000)])
    packages = tmp_path / "packages"
    for module in (io_calls, io_comparison, libc):
        (path := packages / Path(module.__file__).relative_to(ROOT)).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(module.__file__, path)
    pack_qunfs(packages)
    with booted(["fusermount3", *interpreter(), tmp_path], kernel="6.1") as guest:
        machine.prefix = guest.prefix
        with machine.replica():
            command = f"{PYTHON} -m {io_comparison.__name__} {tmp_path}/c /work {options} 1"
            assert "Traceback" not in guest.run(f"PYTHONPATH={packages} {command}", timeout_s=1800)


@pytest.mark.full
def test_a_lock_shows_a_truncation_to_a_descriptor_that_only_writes(shared_cluster):
    """The comparison reads its files, so the mount polls them, except on a machine that leaves them idle for long."""
    with shared_cluster.mounted("nodeleg") as a, shared_cluster.mounted() as b:
        path = Path(tempfile.mkdtemp(dir=a), "f")
        with path.open("wb", buffering=0) as file, path.with_name("lock").open("w") as lock:
            file.write(b"old data")
            os.fsync(file.fileno())
            (b / path.relative_to(a)).write_bytes(b"")
            with io_comparison.locked([lock]):
                os.pwrite(file.fileno(), b"new", 1)
        assert path.read_bytes() == b"\0new"
