"""When a loss of local contents is noted on the replicas, and which losses leave a file whole."""

import errno
import os
import stat
from contextlib import suppress

import pytest

from qunfs.client.vfs.errors import StatusError
from tests.support.file_layers import ALICE
from tests.support.folder_copies import committed_attributes, new_file, site

__all__ = ["site"]
pytestmark = pytest.mark.waiting_clock


@pytest.mark.parametrize("finder", ["fsync", "directory", "rename", "checkpoint", "unmount"])
async def test_whichever_sync_finds_a_write_error_leaves_the_note(site, monkeypatch, finder):
    def fail_once(fd):
        if stat.S_ISREG(os.fstat(fd).st_mode):
            monkeypatch.setattr(os, "fsync", lambda _: None)
            raise OSError(errno.EIO, "bad sector")

    async with site.mounted() as m:
        handle = await m.open(obj := await new_file(m, b"f"))
        monkeypatch.setattr(os, "fsync", fail_once)
        calls = {
            "fsync": lambda: m.io.fsync(handle),
            "directory": m.io.sync_all,
            "rename": lambda: m.io.before_naming(ALICE, obj, True),
            "checkpoint": m.store.syncing.checkpoint,
        }
        if finder in calls:
            with suppress(OSError, StatusError):
                await calls[finder]()
            assert (await committed_attributes(m, obj)).loss
        await m.io.release(handle)
    assert (await committed_attributes(m, obj)).loss


async def test_an_unmount_leaves_a_note_that_is_still_missing(site):
    async with site.mounted() as m:
        m.store.syncing.failed.add(obj := await new_file(m, b"f"))
    assert (await committed_attributes(m, obj)).loss


@pytest.mark.parametrize("is_replicated", [False, True])
async def test_a_write_that_another_mount_has_superseded_is_reported_but_blocks_no_rename(mount, is_replicated):
    one, other = mount(replicated=False), mount(replicated=is_replicated)
    late = await one.open(obj := await new_file(one, b"f"), os.O_WRONLY)
    await other.put(obj, b"theirs", flags=os.O_WRONLY | os.O_TRUNC)
    await one.write(late, 0, b"late")
    with pytest.raises(StatusError, match="NFS3ERR_REMOTE"):
        await one.io.release(late)
    await one.io.before_naming(ALICE, obj, True)
    assert not (await committed_attributes(one, obj)).loss
    with pytest.raises(StatusError, match="NFS3ERR_REMOTE"):
        await one.io.sync_all()
