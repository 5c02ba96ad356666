"""A file that has lost bytes gets no new name."""

import contextlib
import errno
import os
from unittest.mock import Mock

import pytest

from qunfs.nfs.types import sattr3
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.vfs.errors import StatusError
from tests.contents.conftest import ALICE
from tests.fuse.conftest import refused
from tests.vfs.test_both_kinds import at_replicas, written


async def give_up():
    raise OperationGivenUp


async def test_an_open_file_is_committed_first(start):
    one = start()
    obj, _ = await written(one)
    await one.io.before_naming(obj)
    assert (await at_replicas(one, obj)).size == 10


async def test_a_loss_lasts_until_the_file_is_emptied(mount, blocks):
    one = mount()
    (obj, handle), blocks.is_full = await written(one), True
    with refused(errno.ENOSPC):
        await one.io.before_naming(obj)
    with refused(errno.ENOSPC):
        await one.io.release(handle)
    blocks.is_full = False
    await one.put(obj, b"a longer line than the lost one", flags=os.O_WRONLY | os.O_APPEND)
    handle = await one.open(obj)
    await one.io.truncate(handle.file, sattr3(size=5), ALICE)
    with refused(errno.ENOSPC):
        await one.io.before_naming(obj)
    await one.io.truncate(handle.file, sattr3(size=0), ALICE)
    await one.io.before_naming(obj)


async def test_nothing_is_lost_that_another_descriptor_commits(mount, blocks):
    one = mount()
    obj, handle = await written(one)
    other, blocks.is_full = await one.open(obj), True
    with refused(errno.ENOSPC):
        await one.io.release(handle)
    blocks.is_full = False
    await one.io.release(other)
    await one.io.before_naming(obj)
    assert await mount().get(obj) == b"0123456789"


async def test_refused_pages_of_a_mapping_are_lost_and_a_refused_write_is_not(mount, blocks):
    one, blocks.capacity = mount(), 0
    handle = await one.open(obj := await one.create())
    with refused(errno.EDQUOT):
        await one.io.write(handle, 0, b"told")
    await one.io.before_naming(obj)
    with refused(errno.EDQUOT):
        await one.io.watch_pages(handle.file, one.io.write(handle, 0, b"page", mapped=True))
    with refused(errno.EDQUOT):
        await one.io.before_naming(obj)


async def test_local_bytes_that_were_not_reported_count_as_lost_until_they_are(mount):
    one = mount(replicated=False)
    obj, handle = await written(one)
    one.core.before_update.append(give_up)
    with pytest.raises(OperationGivenUp):
        await one.io.release(handle)
    with refused(errno.EIO):
        await one.io.before_naming(obj)
    assert await one.get(obj) == b"0123456789"
    await one.io.before_naming(obj)


@pytest.mark.parametrize("replicated", [False, True])
async def test_a_takeover_is_a_loss(mount, replicated):
    before = mount(replicated=False)
    await before.put(obj := await before.create(), b"old")
    one = mount(replicated=replicated, store=before.store)
    handle = await one.open(obj)
    await one.io.write(handle, 0, b"mine")
    await mount(replicated=replicated).put(obj, b"theirs", flags=os.O_WRONLY | os.O_TRUNC)
    if replicated:
        await one.get(obj)
    with pytest.raises(StatusError, match="REMOTE"):
        await one.io.flush(handle)
    with contextlib.suppress(StatusError):
        await one.io.release(handle)
    with refused(errno.EIO):
        await one.io.before_naming(obj)


async def test_a_local_disk_that_is_full_only_at_write_back(mount, monkeypatch):
    one = mount(replicated=False)
    obj, handle = await written(one)
    await one.io.release(handle)
    with monkeypatch.context() as patches, refused(errno.ENOSPC):
        patches.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        await one.io.before_replacing(obj)
    with pytest.raises(OSError, match="lost"):  # the disk says it only once
        await one.io.before_replacing(obj)
