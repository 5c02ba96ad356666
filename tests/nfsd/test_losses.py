"""A file that has lost bytes gets no new name until its client has sent them again."""

import errno
import os

import pytest

from tests.nfsd.failures import failing, give_up
from tests.nfsd.in_process import nfs, site, top
from tests.support.nfs_caller import ok
from tests.support.rfc1813 import FILE_SYNC

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["nfs", "site", "top"]


@pytest.fixture
async def short(nfs, top, monkeypatch):
    """Of "tmp", whose middle the disk has refused."""
    await nfs.file(top, b"conf", b"precious")
    file = await nfs.file(top, b"tmp", b"ab")
    with monkeypatch.context() as patches:
        patches.setattr(os, "pwrite", failing(errno.ENOSPC))
        assert (await nfs.put(file, b"cd", 2)).status == "NOSPC"
    ok(await nfs.put(file, b"ef", 4, FILE_SYNC))
    return file


async def test_a_refused_write_is_a_loss_until_it_is_made_up_for(nfs, top, short):
    assert (await nfs.link(short, top, b"new")).status == "NOSPC"
    assert (await nfs.rename(top, b"tmp", top, b"new")).status == "NOSPC"
    for offset, data in ((2, b"c"), (3, b"d")):
        assert (await nfs.rename(top, b"tmp", top, b"conf")).status == "NOSPC"
        ok(await nfs.put(short, data, offset))
    ok(await nfs.rename(top, b"tmp", top, b"conf"))
    assert await nfs.contents(ok(await nfs.lookup(top, b"conf")).handle) == b"abcdef"


async def test_a_file_with_a_loss_can_be_removed_while_it_is_open(nfs, top, short):
    ok(await nfs.rename(top, b"tmp", top, b".nfs0001"))
    ok(await nfs.remove(top, b".nfs0001"))


@pytest.mark.parametrize("by", ["commit", "rename"])
async def test_a_failed_commit_is_a_loss_until_the_writes_are_sent_again(site, nfs, top, by):
    await nfs.file(top, b"conf", b"precious")
    written = ok(await nfs.put(file := await nfs.file(top, b"tmp"), b"new"))
    nfs.server.core.before_update.append(give_up)
    failed = await (nfs.commit(file) if by == "commit" else nfs.rename(top, b"tmp", top, b"conf"))
    assert failed.status == "JUKEBOX"
    assert (await nfs.rename(top, b"tmp", top, b"conf")).status == "IO"
    assert ok(await nfs.put(file, b"new")).verifier != written.verifier
    ok(await nfs.rename(top, b"tmp", top, b"conf"))
    assert (await site.start().stat(file)).size == 3
