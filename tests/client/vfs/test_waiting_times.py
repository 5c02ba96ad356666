"""The times that wait for the first commit of a private file (semantics.md, "Many clients")."""

import pytest

from qunfs.nfs.types import SET_TO_CLIENT_TIME, sattr3
from qunfs.protocol.model.operation import Credentials
from tests.client.vfs.steps import ALICE, at_replicas, written

pytestmark = pytest.mark.waiting_clock

TIMES = sattr3(atime=3, mtime=5)


@pytest.fixture
def one(start, monkeypatch):
    """A file layer to which every file is delegated."""
    made = start()
    monkeypatch.setattr(made.files.write_back, "lease_on", lambda _: b"lease")
    return made


async def dated(one):
    obj, handle = await written(one, mode=0o600)
    assert await one.io.contents.commit_with(handle.file, TIMES, ALICE)
    assert (await at_replicas(one, obj)).size == 0
    return obj, handle


def shown(one, handle):
    return one.files.seen_here(handle.file.known)


async def test_they_arrive_with_the_writes_as_they_were_shown(one):
    obj, handle = await dated(one)
    before = shown(one, handle)
    await one.io.flush(handle)
    after = await at_replicas(one, obj)
    assert (after.size, after.atime, after.mtime) == (before.size, before.atime, before.mtime) == (10, 3, 5)


@pytest.mark.parametrize("change", ["write", "truncate"])
async def test_a_later_change_replaces_only_the_mtime(one, change):
    obj, handle = await dated(one)
    if change == "write":
        await one.io.write(handle, 0, b"x")
    else:
        await one.io.truncate(handle.file, sattr3(size=4), Credentials(0, 0))
    await one.io.flush(handle)
    after = await at_replicas(one, obj)
    assert (after.atime, after.mtime > 5) == (3, True)


async def test_they_are_sent_only_once(one):
    obj, handle = await dated(one)
    await one.io.flush(handle)
    await one.service.setattr(ALICE, obj, sattr3(atime=4))
    await one.io.write(handle, 0, b"x")
    await one.io.flush(handle)
    assert (await at_replicas(one, obj)).atime == 4


async def test_a_removed_file_keeps_them(one):
    obj, handle = await dated(one)
    one.files.removed(obj, handle.file.known)
    assert (handle.file.known.atime, shown(one, handle).mtime) == (3, 5)


@pytest.mark.parametrize(
    ("mode", "new"),
    [
        (0o640, TIMES),
        (0o600, TIMES._replace(uid=ALICE.uid)),
        (0o600, TIMES._replace(mode=0o600)),
        (0o600, sattr3(mtime=SET_TO_CLIENT_TIME)),
    ],
)
async def test_no_other_change_waits(one, mode, new):
    obj, handle = await written(one, mode=mode)
    assert await one.io.contents.commit_with(handle.file, new, ALICE)
    assert (await at_replicas(one, obj)).size == 10


async def test_they_do_not_wait_once_the_file_has_committed_data(one):
    obj, handle = await written(one, mode=0o600)
    await one.io.flush(handle)
    await one.io.write(handle, 0, b"x")
    assert await one.io.contents.commit_with(handle.file, TIMES, ALICE)
    assert (await at_replicas(one, obj)).mtime == 5


async def test_they_do_not_wait_without_a_delegation(start):
    one = start()
    obj, handle = await written(one, mode=0o600)
    assert await one.io.contents.commit_with(handle.file, TIMES, ALICE)
    assert (await at_replicas(one, obj)).mtime == 5
