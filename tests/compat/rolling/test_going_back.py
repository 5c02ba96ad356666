"""A contents folder goes to this release, back to the previous one, and to this one again."""

import json
import os

import pytest

from tests.compat.rolling.releases import THIS
from tests.support.programs import needs_fuse

pytestmark = [pytest.mark.full, needs_fuse]


def test_each_release_reads_what_the_other_has_written(previous, tmp_path):
    c = tmp_path / "c"
    m = tmp_path / "m"
    m.mkdir()
    written = {}

    def work(release, name):
        release.said("mount", c, m)
        try:
            assert {path.name: path.read_bytes() for path in m.iterdir()} == written
            for each in (name, f"{name}-synced", "shared"):
                with (m / each).open("ab", buffering=0) as file:
                    file.write(data := os.urandom(5000))
                    if each.endswith("synced"):
                        os.fsync(file.fileno())
                written[each] = written.get(each, b"") + data
        finally:
            release.said("umount", m)

    previous.said("init", c, "-b", 0)
    try:
        previous.said("up", c, "--durability", "async")
        work(previous, "first")
        work(THIS, "second")
        previous.said("mount", c, m, code=1)
        THIS.said("upgrade", c, "--revert")
        previous.said("fsck", c)
        work(previous, "third")
        store = c / "clients/client-1/contents/store"
        THIS.said("fsck", c)
        assert len(store.read_text().splitlines()) == 1
        assert json.loads(THIS.said("fsck", c, "--repair", "--json"))["contents"] == len(written)
    finally:
        THIS.said("down", c)
