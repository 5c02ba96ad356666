"""A file whose last writes a killed mount has taken with it replaces no other."""

import errno
import os
import signal
from unittest.mock import AsyncMock

import pytest
import trio

from qunfs.client.vfs import write_errors
from qunfs.client.vfs.write_errors import UnsavedFileList
from qunfs.nfs.types import RENAME_EXCHANGE, nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationRefused
from tests.support import replicated_cluster as machines
from tests.support.file_layers import ALICE, SUPERUSER
from tests.support.programs import skip_without_fuse
from tests.support.syscalls import refused

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


async def writing(one):
    """A good file, and a draft of its next version."""
    await one.put(await one.create(b"conf"), b"old")
    handle = await one.open(await one.create(b"tmp"))
    await one.write(handle, 0, b"new")
    return handle


async def after(killed, mount):
    successor = mount(store=killed.store)
    await successor.io.notes.take_over()
    return successor


async def rename(one, name, to, flags=0):
    return (await one.service.rename(SUPERUSER, ROOT, name, ROOT, to, flags)).status


async def test_it_may_move_but_not_replace_until_it_is_emptied(mount):
    obj = (await writing(one := mount())).file.object
    other = mount()
    await after(one, mount)
    assert not UnsavedFileList(one.store.folder).left
    assert await rename(other, b"tmp", b"conf") is nfsstat3.NFS3ERR_IO
    assert await rename(other, b"conf", b"tmp", RENAME_EXCHANGE) is nfsstat3.NFS3ERR_IO
    assert await rename(other, b"tmp", b"tmp.1") is nfsstat3.NFS3_OK
    await other.put(obj, b"more", flags=os.O_WRONLY | os.O_APPEND)
    assert await rename(other, b"tmp.1", b"conf") is nfsstat3.NFS3ERR_IO
    await other.put(obj, b"whole", flags=os.O_WRONLY | os.O_TRUNC)
    assert await rename(other, b"tmp.1", b"conf") is nfsstat3.NFS3_OK


@pytest.mark.parametrize("how", ["synced", "with a time", "failed, and rewritten by another"])
async def test_a_whole_file_is_left_alone(mount, blocks, how):
    handle = await writing(one := mount())
    if how == "synced":
        await one.io.fsync(handle)
    elif how == "with a time":
        await one.io.contents.commit_with(handle.file, sattr3(mtime=1), ALICE)
    else:
        blocks.is_full = True
        with refused(errno.ENOSPC):
            await one.io.release(handle)
        blocks.is_full = False
        await mount().put(handle.file.object, b"whole", flags=os.O_WRONLY | os.O_TRUNC)
    assert await rename(await after(one, mount), b"tmp", b"conf") is nfsstat3.NFS3_OK


async def test_an_append_of_another_mount_does_not_make_it_whole(mount):
    obj = (await writing(one := mount())).file.object
    await mount().put(obj, b"more", flags=os.O_WRONLY | os.O_APPEND)
    assert await rename(await after(one, mount), b"tmp", b"conf") is nfsstat3.NFS3ERR_IO


async def test_a_mount_that_may_not_write_leaves_the_list_to_the_next(mount):
    await writing(one := mount())
    guest = mount(store=one.store)
    guest.service.note = AsyncMock(side_effect=OperationRefused("read-only"))
    await guest.io.notes.take_over()
    assert await rename(await after(one, mount), b"tmp", b"conf") is nfsstat3.NFS3ERR_IO


async def test_writes_after_a_commit_count_again(mount):
    await (one := mount()).io.fsync(handle := await writing(one))
    await one.write(handle, 3, b"rest")
    assert await rename(await after(one, mount), b"tmp", b"conf") is nfsstat3.NFS3ERR_IO


async def test_a_stronger_note_stays(mount, blocks):
    handle = await writing(one := mount())
    blocks.is_full = True
    with refused(errno.ENOSPC):
        await one.io.release(handle)
    assert await rename(await after(one, mount), b"tmp", b"tmp.1") is nfsstat3.NFS3ERR_NOSPC


async def test_a_note_that_another_mount_has_left_stays(mount):
    obj = (await writing(one := mount())).file.object
    await mount().service.note(ALICE, obj, loss=nfsstat3.NFS3ERR_NOSPC.value, author=1)
    assert await rename(await after(one, mount), b"tmp", b"tmp.1") is nfsstat3.NFS3ERR_NOSPC


async def test_a_removed_file_leaves_the_list(mount):
    handle = await writing(one := mount())
    one.files.removed(handle.file.object, handle.file.known)
    await one.io.release(handle)
    assert not UnsavedFileList(one.store.folder).left


async def test_without_replicas_the_next_mount_refuses_by_itself_and_keeps_the_list(mount, monkeypatch):
    monkeypatch.setattr(write_errors, "RECOVER_S", 0)
    obj = (await writing(one := mount())).file.object
    successor = mount(store=one.store)

    async def never(*_, **__):
        await trio.sleep_forever()

    successor.service.note = never
    await successor.io.notes.take_over()
    with refused(errno.EIO):
        await successor.io.before_naming(ALICE, obj, True)
    assert UnsavedFileList(one.store.folder).left == {obj: ALICE}


def test_places_are_used_again_and_the_list_grows_beyond_the_reserved_ones(tmp_path):
    for first in (1, 2001):
        listed = UnsavedFileList(tmp_path)
        for obj in list(listed.left)[::2]:
            listed.drop(obj)
        for obj in range(first, first + 2000):
            listed.add(obj, ALICE)
        listed.close()
    expected = [*range(1, 2000, 2), *range(2001, 4001)]
    assert sorted(UnsavedFileList(tmp_path).left) == expected
    assert (tmp_path / "unsaved").stat().st_size == 64 + 16 * 3000


def test_the_format_stays_and_ends_with_the_machine_s_run(tmp_path, monkeypatch):
    line = b"qunfs unsaved 1 a-boot".ljust(63) + b"\n"
    (tmp_path / "unsaved").write_bytes(line + bytes.fromhex("0000000000000007 000003e8 000003e8 00"))
    monkeypatch.setattr(write_errors, "boot_id", lambda: "a-boot")
    assert UnsavedFileList(tmp_path).left == {7: ALICE}
    monkeypatch.setattr(write_errors, "boot_id", lambda: "another")
    assert UnsavedFileList(tmp_path).left == {}


def test_a_disk_that_fails_costs_one_warning(tmp_path, caplog):
    listed = UnsavedFileList(tmp_path / "missing")
    listed.add(1, ALICE)
    listed.close()
    assert len(caplog.records) == 1


@pytest.mark.parametrize("options", ["", "writeback"])
def test_a_script_that_goes_on_through_the_next_mount(options):
    skip_without_fuse()
    with machines.running(0) as site, site.mounted(0, options) as m:
        (m / "conf").write_text("old")
        fd = os.open(m / "tmp", os.O_WRONLY | os.O_CREAT)
        os.write(fd, b"new")
        site.end(m, signal.SIGKILL)
        with pytest.raises(OSError, match=r"not connected|connection abort"):
            os.close(fd)
        machines.run("umount", "-l", m)
        site.mount(0, options)
        with refused(errno.EIO):
            (m / "tmp").rename(m / "conf")
        assert (m / "conf").read_text() == "old"
        (m / "tmp").write_text("new")
        (m / "tmp").rename(m / "conf")
        assert (m / "conf").read_text() == "new"
