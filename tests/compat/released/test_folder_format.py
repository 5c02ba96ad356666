"""A contents folder of format 2 still opens.  A mount has written and synced its one file, and was then unmounted."""

import subprocess
from contextlib import closing
from pathlib import Path

from qunfs.client.vfs.content_file import Header
from qunfs.client.vfs.content_store import KEEP, ContentStore


def test_it_has_its_identity_mark_version_and_bytes(tmp_path):
    subprocess.run(["tar", "-xof", Path(__file__).with_name("folder-format-2.tar.xz"), "-C", tmp_path], check=True)
    with closing(ContentStore(tmp_path / "contents")) as store:
        assert (store.identity.hex(), store.cuts.mark) == ("0b207cc50af347549809c5ef6b1924ff", 3)
        assert (store.folder / KEEP).exists()
        (obj,) = store.objects()
        with store.opened(obj) as contents:
            assert contents.header == Header(0, 8560731, 10, contents.tail(10), is_dirty=False)
            assert contents.read(0, 99) == b"some bytes"
