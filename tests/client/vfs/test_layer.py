"""The rules that hold for local and for replicated contents alike (docs/internals/file-layer.md)."""

import os
import random

import pytest
import trio
import trio.testing

from qunfs.client.vfs.content_file import set_size
from qunfs.client.vfs.errors import StatusError
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OperationGivenUp
from tests.client.vfs.steps import at_replicas, written
from tests.support.file_layers import ALICE, BOB, SUPERUSER

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


@pytest.mark.parametrize("seed", range(3))
async def test_a_file_is_an_array_of_bytes(start, seed):
    one = start()
    dice = random.Random(seed)
    model = bytearray()
    obj = await one.create()
    handle = await one.open(obj)
    for _ in range(60):
        at = dice.randrange(6000)
        step = dice.choice(["write", "write", "truncate", "flush", "reopen"])
        if step == "write":
            data = dice.randbytes(dice.randrange(1, 2000))
            await one.io.write(handle, at, data)
            model = model.ljust(at, b"\0")
            model[at : at + len(data)] = data
        elif step == "truncate":
            await one.io.truncate(handle.file, sattr3(size=at), ALICE)
            model = model[:at].ljust(at, b"\0")
        elif step == "flush":
            await one.io.flush(handle)
        else:
            await one.io.release(handle)
            handle = await one.open(obj)
        assert await one.io.read(handle, 0, 9000) == model
        assert handle.file.size == len(model)
        assert step == "write" or (await at_replicas(one, obj)).size == len(model)


@pytest.mark.parametrize("call", ["flush", "fsync", "commit", "release", "close"])
async def test_a_write_shows_here_at_once_and_elsewhere_when_it_is_reported(start, call):
    one = start()
    obj, handle = await written(one)
    before = await at_replicas(one, obj)
    shown = one.files.seen_here(before)
    assert (before.size, shown.size) == (0, 10)
    await getattr(one.io, call)(*{"commit": [handle.file], "close": []}.get(call, [handle]))
    after = await at_replicas(one, obj)
    assert (after.size, after.mtime) == (10, shown.mtime)
    assert await start(store=one.store).get(obj) == b"0123456789"


@pytest.mark.quick
@pytest.mark.parametrize("reopens", [False, True])
async def test_a_late_reply_does_not_shorten_a_file_that_was_closed_meanwhile(start, reopens):
    one = start()
    obj, handle = await written(one)
    late = await at_replicas(one, obj)
    await one.io.release(handle)
    if reopens:
        one.files.pin(obj).cache(late)
    assert (late.size, one.files.seen_here(late).size) == (0, 10)


@pytest.mark.quick
async def test_an_empty_write_changes_nothing(start):
    _, handle = await written(start(), b"")
    assert not handle.file.dirty


@pytest.mark.quick
async def test_without_a_kernel_an_append_goes_to_the_end(start):
    one = start()
    obj = await one.create()
    await one.put(obj, b"abc")
    await one.put(obj, b"d", 1, os.O_WRONLY | os.O_APPEND)
    assert await one.get(obj) == b"abcd"


async def test_a_write_waits_for_a_report_under_way(start, nursery):
    one = start()
    answer = trio.Event()
    sizes = []
    obj, handle = await written(one)
    one.core.before_update.append(answer.wait)
    nursery.start_soon(one.io.flush, handle)
    await trio.testing.wait_all_tasks_blocked()
    nursery.start_soon(one.io.write, handle, 10, b"a", lambda: sizes.append(handle.file.known.size))
    await trio.testing.wait_all_tasks_blocked()
    assert (sizes, handle.file.size) == ([], 10)
    answer.set()
    await trio.testing.wait_all_tasks_blocked()
    assert (sizes, handle.file.size, handle.file.dirty) == ([10], 11, True)
    assert (await at_replicas(one, obj)).size == 10


async def test_writes_stay_dirty_when_their_report_fails(start):
    async def give_up():
        raise OperationGivenUp

    one = start()
    obj, handle = await written(one)
    one.core.before_update.append(give_up)
    with pytest.raises(OperationGivenUp):
        await one.io.flush(handle)
    await one.io.flush(handle)
    assert (await at_replicas(one, obj)).size == 10


@pytest.mark.parametrize("size", [0, 4, 20])
@pytest.mark.parametrize(("who", "guard", "status"), [(BOB, None, "ACCES"), (ALICE, 1, "NOT_SYNC")])
async def test_a_refused_truncation_changes_nothing(start, size, who, guard, status):
    one = start()
    obj, handle = await written(one, mode=0o644)
    await one.io.flush(handle)
    with pytest.raises(StatusError, match=status):
        await one.io.truncate(handle.file, sattr3(size=size), who, guard=guard)
    await one.io.release(handle)
    assert await one.get(obj) == b"0123456789"


async def test_an_open_for_writing_outlasts_a_chmod(start):
    one = start()
    obj, handle = await written(one, who=BOB)
    await one.service.setattr(ALICE, obj, sattr3(mode=0o600))
    await one.io.release(handle)
    assert await one.get(obj) == b"0123456789"
    for flags in (os.O_RDWR, os.O_RDONLY):
        with pytest.raises(StatusError, match="ACCES"):
            await one.open(obj, flags, BOB)
    assert not one.files.all()


async def test_a_time_that_is_set_after_a_write_stays(start):
    one = start()
    obj, handle = await written(one)
    assert await one.io.contents.commit_with(handle.file, sattr3(mtime=5), ALICE)
    await one.io.release(handle)
    after = await at_replicas(one, obj)
    assert (after.size, after.mtime) == (10, 5)


@pytest.mark.parametrize("here", [True, False])
async def test_a_removed_file_lives_until_it_is_closed(start, here):
    one = start()
    obj, handle = await written(one)
    removal = await one.service.remove(SUPERUSER, ROOT, b"f")
    if here:
        one.files.removed(obj, removal.obj_attributes)
    await one.io.fsync(handle)
    await one.io.truncate(handle.file, sattr3(size=3), ALICE, granted=True)
    await one.io.write(handle, 3, b"x")
    assert await one.io.read(handle, 0, 99) == b"012x"
    await one.io.release(handle)
    assert not one.files.all()
    assert not one.store.has(obj)
    with pytest.raises(StatusError, match="STALE"):
        await one.open(obj)


async def test_contents_in_another_folder_are_refused_until_they_are_truncated(start, mount):
    one = start()
    other = mount(replicated=False)
    obj = await other.create()
    await other.put(obj, b"theirs")
    with pytest.raises(StatusError, match="REMOTE"):
        await one.get(obj)
    await one.put(obj, b"ours", flags=os.O_WRONLY | os.O_TRUNC)
    assert await one.get(obj) == b"ours"


async def test_local_writes_that_were_never_reported_are_found_at_the_next_open(start, mount):
    killed = mount(replicated=False)
    obj, handle = await written(killed)
    killed.io.abandon(handle)
    one = start(store=killed.store)
    assert await one.get(obj) == b"0123456789"
    assert (await at_replicas(one, obj)).size == 10


async def test_local_contents_that_the_disk_has_shortened_are_an_error(start, mount):
    before = mount(replicated=False)
    obj, handle = await written(before)
    await before.io.flush(handle)
    set_size(handle.file.local.contents.fd, 4)
    await before.io.release(handle)
    one = start(store=before.store)
    with pytest.raises(StatusError, match="NFS3ERR_IO"):
        await one.get(obj)
    await one.io.truncate((await one.open(obj, os.O_WRONLY)).file, sattr3(size=4), ALICE)
    assert await one.get(obj) == b"0123"
