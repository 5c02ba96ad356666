import subprocess
import sys

import pytest

from qunfs.fuse_client import wipe_probe
from tests.support.programs import TIMEOUT_S, needs_fuse


@pytest.mark.full
@needs_fuse
def test_it_shows_the_byte_kept_or_wiped_and_leaves_nothing_behind(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    assert subprocess.check_output([sys.executable, "-P", wipe_probe.__file__], timeout=TIMEOUT_S) in (b"+", b"\0")
    assert not list(tmp_path.iterdir())
