"""A restore shares its updates among many files, and still names only complete ones."""

import itertools
import os
import time
from contextlib import suppress
from functools import partialmethod

import pytest
import trio

from qunfs.client.driver import base
from qunfs.client.driver.client import QuClient
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.drafts import DRAFT
from qunfs.maintenance.snapshots.pin_check import PinCheck
from qunfs.maintenance.snapshots.restoring import Restore
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.objects.locks import LOCK
from tests.maintenance.snapshots.trees import below, restore
from tests.support.snapshot_cluster import SnapshotCluster, remove_all
from tests.support.upkeep_cluster import User

pytestmark = pytest.mark.full


async def plant(user: User, directories: int, files: int, xattrs: int = 0) -> None:
    """Fill directories in /d with files.  The first file of each gets extended attributes."""
    service = user.service
    version = await user.store(b"contents")
    top = (await service.mkdir(SUPERUSER, ROOT, b"d", sattr3(mode=0o755))).obj

    async def write(where: int, number: int) -> None:
        obj = (await service.create(SUPERUSER, where, b"%d" % number, createmode3.GUARDED)).obj
        new = sattr3(mode=0o644, uid=number, size=version.size)
        await service.commit(SUPERUSER, obj, new, None, version.root, time.time_ns())
        for key in range(0 if number else xattrs):
            await service.setxattr(SUPERUSER, obj, b"user.%d" % key, bytes(1000))

    async with trio.open_nursery() as nursery:
        for name in range(directories):
            where = (await service.mkdir(SUPERUSER, top, b"%d" % name, sattr3(mode=0o750))).obj
            for number in range(files):
                nursery.start_soon(write, where, number)


def test_files_share_updates_and_directories_do_not_wait_for_each_other(small: SnapshotCluster, monkeypatch) -> None:
    async def counted(self, *calls, real):
        nonlocal sent, running, most
        if any(call.method.startswith(LOCK) for call in calls):  # The lock's polls depend on the time taken.
            return await real(self, *calls)
        sent += 1
        running += 1
        most = max(most, running)
        try:
            return await real(self, *calls)
        finally:
            running -= 1

    directories = 8
    files = 24
    small.do(plant, directories, files)
    small.take()
    sent = running = most = 0
    with monkeypatch.context() as patch:
        patch.setattr(base, "_ALONE_MAX_S", 60)  # As if every reply came soon enough for a task to block the others.
        for name in ("update", "query"):
            patch.setattr(QuClient, name, partialmethod(counted, real=getattr(QuClient, name)))
        assert restore(small, "/d --to /copy")["made"] == 1 + directories * (1 + files)
    assert sent <= directories * files / 8 + 2 * (1 + directories) + 8
    assert most > 1
    after = small.live()
    assert below(after, "/copy") == below(after, "/d")


@pytest.mark.parametrize("exists", [False, True], ids=["new directory", "existing directory"])
def test_only_complete_files_have_names_after_a_kill_at_any_update(
    small: SnapshotCluster, monkeypatch, exists: bool
) -> None:
    async def until_killed(self, call, real=QuClient.update):
        nonlocal left
        answer = await real(self, call)
        if call.method.startswith(LOCK):  # Otherwise each rerun would have to wait for the lock to expire.
            return answer
        left -= 1
        if left < 0:
            raise OSError(5, "killed")
        return answer

    async def lose_files(user: User) -> None:
        top = (await user.attributes(b"d")).fileid
        await remove_all(user, (await user.service.find(SUPERUSER, top, b"0")).object if exists else top)

    small.do(plant, 1, 9, 40)  # The first file needs two chains.
    before = small.live()
    _ = small.take()
    whole = {path.rpartition("/")[2]: what[:-1] for path, what in below_first(before).items()}
    for allowed in itertools.count():
        small.do(lose_files)
        left = allowed
        with monkeypatch.context() as patch, suppress(AssertionError):
            patch.setattr(QuClient, "update", until_killed)
            restore(small, "/d/0")
        for path, what in below_first(small.live()).items():
            name = path.rpartition("/")[2]
            assert os.fsencode(name).startswith(DRAFT) or what[:-1] == whole[name]
        restore(small, "/d/0")
        assert below_first(small.live()) == below_first(before)
        if left >= 0:
            break
    assert allowed >= 3


@pytest.mark.parametrize("top", ["/d", "/copy"], ids=["existing directory", "new directory"])
def test_a_rerun_links_to_a_file_in_a_later_directorys_draft(small: SnapshotCluster, monkeypatch, top: str) -> None:
    async def child(user: User, where: int, name: bytes) -> int:
        return (await user.service.find(SUPERUSER, where, name)).object

    async def link(user: User) -> None:
        top = await child(user, ROOT, b"d")
        file = await child(user, await child(user, top, b"1"), b"0")
        await user.service.link(SUPERUSER, file, await child(user, top, b"0"), b"link")

    async def lose_files(user: User) -> None:
        await remove_all(user, await child(user, ROOT, b"d"))

    async def never(*_arguments) -> None:
        pass

    async def all_but_the_link(self, files, *rest, real=Restore._restore_files) -> None:
        await real(self, [(old, place) for old, place in files if place.name != b"link"], *rest)

    small.do(plant, 2, 1)
    small.do(link)
    before = small.live()
    _ = small.take()
    small.do(lose_files)
    with monkeypatch.context() as patch:  # A kill can come while the second directory is ahead of the first.
        patch.setattr(Restore, "_finish_directory", never)
        patch.setattr(Restore, "_restore_files", all_but_the_link)
        restore(small, f"/d --to {top}")
    restore(small, f"/d --to {top}")
    after = small.live()
    assert below(after, top).keys() == below(before, "/d").keys()
    assert after[f"{top}/0/link"][-1] == {f"{top}/0/link", f"{top}/1/0"}


def below_first(picture: dict) -> dict:
    """Return the entries of the directories in /d."""
    return {path: what for path, what in picture.items() if path.count("/") == 3}


def test_a_refused_file_gets_no_name_and_holds_up_no_other(small: SnapshotCluster, monkeypatch) -> None:
    async def long_ago(_self) -> int:
        return 1

    async def add_empty_files(user: User) -> None:
        where = (await user.service.find(SUPERUSER, (await user.attributes(b"d")).fileid, b"0")).object
        for name in (b"0 empty", b"1 empty"):
            await user.service.create(SUPERUSER, where, name, createmode3.GUARDED)

    small.do(plant, 1, 2)
    small.do(add_empty_files)
    small.take()
    monkeypatch.setattr(PinCheck, "lately", long_ago)
    assert set(restore(small, "/d/0 --to /copy", code=4)["reasons"]) == {"/copy/0", "/copy/1"}
    assert set(below(small.live(), "/copy")) == {"", "/0 empty", "/1 empty"}
