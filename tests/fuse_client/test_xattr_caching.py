"""What ``ls -l`` asks about an entry besides its attributes: the round trips, and how soon changes show."""

import errno
import os
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pyfuse3
import pytest
import trio

from qunfs.client.vfs.inodes import Inodes
from qunfs.fuse_client import assembly
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.calls import parse_answer, query_call
from qunfs.nfs.types import sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.attributes import getattr_without_flag
from qunfs.objects.ids import ROOT
from qunfs.objects.invocation import as_query
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from tests.fuse_client.cold_mount import OWNER, site
from tests.support.acls import ACCESS, DEFAULT, SHARED, encode
from tests.support.fuse_mounts import FROZEN

__all__ = ["site"]

AS_ROOT = SimpleNamespace(uid=0, gid=0, umask=0, pid=1 << 30)
TIMEOUT_S = 1


@pytest.fixture(autouse=True)
def _caches_expire_by_the_simulated_clock(monkeypatch):
    monkeypatch.setattr(assembly, "Inodes", partial(Inodes, now=trio.current_time))


async def listed_file(site):
    file = await site.file(ROOT, b"file")
    await site.list(ROOT)
    assert await site.mount.listxattr(file, site.user) == ()
    return file


async def test_only_an_entry_with_extended_attributes_costs_a_query(site, autojump_clock):
    await site.file(ROOT, b"plain")
    await site.other.setxattr(OWNER, await site.file(ROOT, b"tagged"), b"user.a", b"")
    directory = await site.tree(ROOT, b"shared", 0)
    for name in (ACCESS, DEFAULT):
        await site.other.setxattr(OWNER, directory, name, encode(SHARED))
    entries = await site.list(ROOT)
    site.core.calls.clear()
    shown = {name: await site.mount.listxattr(entry.st_ino, site.user) for name, entry in entries.items()}
    assert shown == {b"plain": (), b"tagged": (b"user.a",), b"shared": (ACCESS, DEFAULT)}
    assert site.asked() == {"attr.listxattr": 1}


async def test_a_lookup_spares_the_query_too(site, autojump_clock):
    await site.file(ROOT, b"file")
    entry = await site.stat(ROOT, b"file")
    assert await site.waits(site.mount.listxattr(entry.st_ino, site.user)) == 0


async def test_the_mount_asks_if_the_answer_has_no_flag(site, autojump_clock, monkeypatch):
    """A snapshot with a lost node answers so."""
    getattr_ = replace(REGISTRY.find("attr.getattr", 1), body=as_query(getattr_without_flag))
    monkeypatch.setitem(REGISTRY._methods, ("attr.getattr", PROTOCOL), getattr_)
    file = await listed_file(site)
    assert site.asked()["attr.listxattr"] == 1
    (answer,) = await site.core.query(query_call(OWNER, "attr.getattr", file))
    assert parse_answer(answer.value).result is None


async def test_a_mount_sees_its_own_changes_at_once(site, autojump_clock):
    file = await listed_file(site)
    await site.mount.on_setxattr(file, b"user.a", b"", 0, site.user)
    assert await site.mount.listxattr(file, site.user) == (b"user.a",)
    await site.mount.removexattr(file, b"user.a", site.user)
    assert await site.mount.listxattr(file, site.user) == ()


async def test_another_mounts_change_shows_after_the_attribute_timeout(site, autojump_clock):
    file = await listed_file(site)
    await site.other.setxattr(OWNER, file, b"user.a", b"")
    await trio.sleep(TIMEOUT_S)
    assert await site.mount.listxattr(file, site.user) == (b"user.a",)


async def test_trusted_attributes_are_hidden_from_users_but_not_from_root(site, autojump_clock):
    file = await site.file(ROOT, b"file")
    await site.other.setxattr(SUPERUSER, file, b"trusted.a", b"")
    await site.list(ROOT)
    assert await site.waits(site.mount.listxattr(file, site.user)) == 0
    assert await site.mount.listxattr(file, AS_ROOT) == (b"trusted.a",)
    await site.other.setxattr(OWNER, file, b"user.a", b"")
    await site.list(ROOT)
    assert await site.mount.listxattr(file, site.user) == (b"user.a",)


async def test_a_links_target_is_cached_with_its_attributes(site, autojump_clock):
    link = (await site.other.symlink(OWNER, ROOT, b"link", sattr3(), b"there")).obj
    assert [await site.mount.readlink(link, site.user) for _ in range(3)] == [b"there"] * 3
    assert site.asked() == {"attr.readlink": 1}
    await site.other.remove(OWNER, ROOT, b"link")
    await trio.sleep(TIMEOUT_S)
    with pytest.raises(pyfuse3.FUSEError) as refused:
        await site.mount.readlink(link, site.user)
    assert refused.value.errno == errno.ESTALE


@pytest.mark.full
def test_a_long_listing_asks_for_no_extended_attributes(mount, mounter, namespace):
    for number in range(20):
        (mount.path / str(number)).touch()
    there = mounter(namespace, "other", *FROZEN).path
    paths = list(there.iterdir())
    before = Counter(namespace.calls())
    for path in paths:
        assert os.listxattr(path, follow_symlinks=False) == []
        for name in (b"security.selinux", b"security.capability", ACCESS, DEFAULT):
            with suppress(OSError):
                os.getxattr(path, name, follow_symlinks=False)
    calls = Counter(namespace.calls()) - before
    assert calls.keys() == {"dir.lookup", "attr.getattr"}, "this mount has no leases"


@pytest.mark.full
def test_a_replaced_link_is_read_and_followed_at_once(mount, mounter, namespace):
    there = mounter(namespace, "other", *FROZEN).path
    for name in ("old", "new"):
        (mount.path / name).write_bytes(b"")
        with suppress(FileNotFoundError):
            (mount.path / "link").rename(mount.path / "previous")
        (mount.path / "link").symlink_to(name)
        with open(there / "link") as file:
            assert os.fstat(file.fileno()).st_ino == (mount.path / name).stat().st_ino
        assert os.readlink(there / "link") == name


@pytest.mark.full
def test_the_question_before_each_write_reaches_no_handler(mounter, namespace):
    there = mounter(namespace, "m", "logs_xattrs=1")
    with open(there.path / "f", "w+b", buffering=0) as file:
        for _ in range(10):
            file.write(b"x")
    for name in ("security.capability", "security.selinux"):
        with pytest.raises(OSError, check=lambda error: error.errno == errno.EOPNOTSUPP):
            os.getxattr(there.path / "f", name)
    assert there.text().count("getxattr") == there.text().count("security.selinux") == 1
