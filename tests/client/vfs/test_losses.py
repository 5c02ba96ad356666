"""A file that has lost bytes gets no new name."""

import contextlib
import errno
import os
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from qunfs.client.vfs.errors import StatusError
from qunfs.nfs.types import RENAME_EXCHANGE, SETATTR3res, createmode3, nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationGivenUp, OperationRefused
from tests.client.vfs.steps import at_replicas, written
from tests.support.file_layers import ALICE, BOB, SUPERUSER
from tests.support.syscalls import refused

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


async def give_up():
    raise OperationGivenUp


async def name_anew(one, obj, who=ALICE):
    await one.io.before_naming(who, obj)
    check((await one.service.link(SUPERUSER, obj, ROOT, os.urandom(8).hex().encode())).status)


def check(status):
    if status:
        raise OSError(getattr(errno, status.name.replace("NFS3ERR_", "E")), status.name)


async def test_an_open_file_is_committed_first(start):
    one = start()
    obj, _ = await written(one)
    await one.io.before_naming(ALICE, obj)
    assert (await at_replicas(one, obj)).size == 10


async def test_a_loss_lasts_until_the_file_is_emptied(mount, blocks):
    one = mount()
    (obj, handle) = await written(one)
    blocks.is_full = True
    with refused(errno.ENOSPC):
        await one.io.before_naming(ALICE, obj)
    with refused(errno.ENOSPC):
        await one.io.release(handle)
    blocks.is_full = False
    await one.put(obj, b"a longer line than the lost one", flags=os.O_WRONLY | os.O_APPEND)
    handle = await one.open(obj)
    await one.io.truncate(handle.file, sattr3(size=5), ALICE)
    with refused(errno.ENOSPC):
        await one.io.before_naming(ALICE, obj)
    await one.io.truncate(handle.file, sattr3(size=0), ALICE)
    await one.io.before_naming(ALICE, obj)


async def test_nothing_is_lost_that_another_descriptor_commits(mount, blocks):
    one = mount()
    obj, handle = await written(one)
    other = await one.open(obj)
    blocks.is_full = True
    with refused(errno.ENOSPC):
        await one.io.release(handle)
    blocks.is_full = False
    await one.io.release(other)
    await one.io.before_naming(ALICE, obj)
    assert await mount().get(obj) == b"0123456789"


async def test_refused_pages_of_a_mapping_are_lost_and_a_refused_write_is_not(mount, blocks):
    one = mount()
    blocks.capacity = 0
    handle = await one.open(obj := await one.create())
    with refused(errno.EDQUOT):
        await one.io.write(handle, 0, b"told")
    await one.io.before_naming(ALICE, obj)
    with refused(errno.EDQUOT):
        await one.io.watch_pages(handle.file, one.io.write(handle, 0, b"page", mapped=True))
    with refused(errno.EDQUOT):
        await one.io.before_naming(ALICE, obj)


async def test_local_bytes_that_were_not_reported_count_as_lost_until_they_are(mount):
    one = mount(replicated=False)
    obj, handle = await written(one)
    one.core.before_update.append(give_up)
    with pytest.raises(OperationGivenUp):
        await one.io.release(handle)
    with refused(errno.EIO):
        await one.io.before_naming(ALICE, obj)
    assert await one.get(obj) == b"0123456789"
    await one.io.before_naming(ALICE, obj)


@pytest.mark.parametrize("replicated", [False, True])
async def test_a_takeover_fails_the_close_but_leaves_a_whole_file(mount, replicated):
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
    await name_anew(one, obj)


async def test_a_local_disk_that_is_full_only_at_write_back(mount, monkeypatch):
    one = mount(replicated=False)
    obj, handle = await written(one)
    await one.io.release(handle)
    with monkeypatch.context() as patches, refused(errno.ENOSPC):
        patches.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        await one.io.before_naming(ALICE, obj, True)
    with pytest.raises(OSError, match="lost"):  # the disk says it only once
        await one.io.before_naming(ALICE, obj, True)


async def lose(one, blocks, obj, who=ALICE):
    """As a shell's ``echo new > FILE``, up to its close."""
    handle = await one.open(obj, os.O_WRONLY, who)
    await one.write(handle, 0, b"new")
    blocks.is_full = True
    with refused(errno.ENOSPC):
        await one.io.flush(handle)
    return handle


@pytest.mark.parametrize("replicated", [False, True])
async def test_every_mount_knows_of_a_loss_from_the_close_until_any_has_emptied_the_file(mount, blocks, replicated):
    one = mount()
    two = mount(replicated=replicated)
    await two.get(obj := await one.create())  # so it has attributes from before
    handle = await lose(one, blocks, obj)
    with refused(errno.ENOSPC):
        await name_anew(two, obj, BOB)
    with refused(errno.ENOSPC):
        await one.io.release(handle)
    blocks.is_full = False
    await one.service.setattr(ALICE, obj, sattr3(mode=0o644, mtime=1))
    await two.put(obj, b"more", flags=os.O_WRONLY | os.O_APPEND)
    with refused(errno.ENOSPC):
        await name_anew(mount(store=one.store), obj)
    await two.put(obj, b"anew", flags=os.O_WRONLY | os.O_TRUNC)
    for each in (one, two):
        await name_anew(each, obj)


async def test_an_append_that_takes_the_empty_file_over_does_not_make_up_for_it(mount, blocks):
    one = mount()
    two = mount(replicated=False)
    await one.put(obj := await one.create(), b"", flags=os.O_WRONLY | os.O_TRUNC)
    await lose(one, blocks, obj)
    await two.put(obj, b"more", flags=os.O_WRONLY | os.O_APPEND)
    with refused(errno.ENOSPC):
        await name_anew(two, obj)


@pytest.mark.parametrize("other_loss", [None, "before", "after"])
async def test_a_commit_that_succeeds_later_takes_back_only_its_own_note(mount, blocks, other_loss):
    one = mount()
    obj = await one.create()
    if other_loss == "before":
        await lose(mount(), blocks, obj)
    handle = await lose(one, blocks, obj)
    if other_loss == "after":
        await lose(mount(), blocks, obj)
    blocks.is_full = False
    await one.io.release(handle)
    assert bool((await at_replicas(one, obj)).loss) == bool(other_loss)


async def test_a_writer_whom_the_mode_has_shut_out_since_leaves_a_note_too(mount, blocks):
    one = mount()
    handle = await lose(one, blocks, obj := await one.create(), BOB)
    await one.service.note(ALICE, obj, loss=0)
    await one.service.setattr(ALICE, obj, sattr3(mode=0o444))
    assert (await one.service.note(BOB, obj, loss=0)).status.name == "NFS3ERR_ACCES"
    with refused(errno.ENOSPC):
        await one.io.release(handle)
    assert (await at_replicas(one, obj)).loss


async def test_a_note_waits_for_replicas_that_are_away(autojump_clock, mount):
    one = mount()
    obj, handle = await written(one)
    one.core.before_update += [give_up] * 3
    with pytest.raises(OperationGivenUp):
        await one.io.release(handle)
    await trio.sleep(5)
    with refused(errno.EIO):
        await name_anew(mount(), obj)


async def test_if_the_note_is_refused_the_mount_itself_knows(mount, blocks):
    one = mount()
    one.service.note = AsyncMock(side_effect=OperationRefused("this client may not act for the user"))
    handle = await lose(one, blocks, obj := await one.create())
    for call in (one.io.release(handle), one.io.before_naming(ALICE, obj)):
        with refused(errno.ENOSPC):
            await call


async def test_what_a_local_disk_has_lost_is_noted_with_the_next_round_of_syncs(mount):
    one = mount(replicated=False)
    await one.put(obj := await one.create(), b"new")
    one.store.syncing.failed.add(obj)
    await one.io.note_disk_losses()
    with refused(errno.EIO):
        await name_anew(mount(), obj)


async def test_a_file_is_not_asked_for_before_it_gets_a_name(mount):
    one = mount()
    obj = await mount().create()
    one.service.getattr = AsyncMock()
    await one.io.before_naming(ALICE, obj, True)
    one.service.getattr.assert_not_called()


@pytest.mark.parametrize(
    ("old", "new", "flags", "is_refused"),
    [
        (b"lost", b"new", 0, True),
        (b"lost", b".nfs1", 0, True),
        (b".nfs1", b"lost", RENAME_EXCHANGE, True),
        (b".nfs1", b"lost", 0, False),
        (b"lost", b".nfs2", 0, False),
    ],
)
async def test_replicas_refuse_the_rename(mount, old, new, flags, is_refused):
    service = mount().service
    for name in (b".nfs1", b"lost"):
        obj = (await service.create(SUPERUSER, ROOT, name, createmode3.GUARDED, sattr3())).obj
    await service.note(SUPERUSER, obj, loss=nfsstat3.NFS3ERR_DQUOT.value)
    status = (await service.rename(SUPERUSER, ROOT, old, ROOT, new, flags)).status
    assert status is (nfsstat3.NFS3ERR_DQUOT if is_refused else nfsstat3.NFS3_OK)


async def test_the_note_goes_when_the_next_open_commits_local_bytes(mount, monkeypatch):
    one = mount(replicated=False)
    obj, handle = await written(one)
    with monkeypatch.context() as patches:
        patches.setattr(one.service, "setattr", AsyncMock(return_value=SETATTR3res(nfsstat3.NFS3ERR_NOSPC)))
        with pytest.raises(StatusError):
            await one.io.release(handle)
    assert (await one.service.getattr(ALICE, obj)).obj_attributes.loss
    assert await one.get(obj)
    assert not (await one.service.getattr(ALICE, obj)).obj_attributes.loss


async def test_the_note_stays_when_another_mount_has_taken_the_empty_file_over(mount, monkeypatch):
    one = mount(replicated=False)
    other = mount(replicated=False)
    obj = await one.create()
    await one.put(obj, b"old")
    handle = await one.open(obj, os.O_WRONLY | os.O_TRUNC)
    await one.write(handle, 0, b"new")
    with monkeypatch.context() as patches:
        patches.setattr(one.service, "setattr", AsyncMock(return_value=SETATTR3res(nfsstat3.NFS3ERR_NOSPC)))
        with pytest.raises(StatusError):
            await one.io.release(handle)
    await other.io.contents.take_over_if_empty((await other.open(obj, os.O_WRONLY | os.O_APPEND)).file, ALICE)
    assert (await one.service.getattr(ALICE, obj)).obj_attributes.loss
    assert await one.get(obj) == b""
    assert (await one.service.getattr(ALICE, obj)).obj_attributes.loss
