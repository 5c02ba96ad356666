"""The releases' classes still read and write, called as they were then."""

import os
from contextlib import closing
from pkgutil import resolve_name

import pytest

from qunfs.blocks.vault import Vault
from qunfs.nfs.types import sattr3
from qunfs.vfs.attribute_cache import AttributeCache
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.files import Files
from qunfs.vfs.name_cache import NameCache
from qunfs.vfs.replication import Replication
from tests.contents.conftest import ALICE, SEAL


@pytest.mark.parametrize("name", ["file_io:FileIO", "replicated_io:ReplicatedIO"])
async def test_a_file_is_written_and_read(name, mount, blocks, nursery, tmp_path):
    one, cache, is_local = mount(), AttributeCache(1.0), name.endswith("FileIO")
    obj = await one.create()
    with closing(ContentStore(tmp_path / "old")) as store:
        files = Files(store, cache, NameCache(lifetime_s=1.0, now=cache.now), one.files.now_ns)
        more = [] if is_local else [Replication(Vault(blocks, SEAL), lambda: None, nursery)]
        io = resolve_name(f"qunfs.fuse_client.{name}")(one.service, store, files, lambda _: None, *more)
        handle = await io.open(obj, os.O_RDWR, ALICE)
        await io.make_room(handle.file)
        async with handle.file.lock:
            assert io.write(handle, 0, b"bytes") == 5
        await io.flush(handle.file)
        assert (await one.service.getattr(ALICE, obj)).obj_attributes.size == 5
        await io.resize(handle.file, sattr3(size=4), ALICE)
        assert await io.fetch_and_read(handle, 0, 9) == b"byte"
        assert not is_local or io.read(handle, 1, 9) == b"yte"
        await io.release(handle)
