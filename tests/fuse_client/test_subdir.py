"""-o subdir: mounting a directory of the tree."""

import os
import random
from contextlib import closing
from types import SimpleNamespace

import pytest

from qunfs.client.vfs.content_store import ContentStore
from qunfs.daemons.mount_options import as_words, parse_options, typed_options
from qunfs.fuse_client.assembly import assemble
from qunfs.fuse_client.mount import find_top
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials
from tests.support.served_namespace import SERVERS, new_core

pytestmark = pytest.mark.full


def new_service():
    return MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)


@pytest.fixture
def two(mount, mounter, namespace):
    """A directory at a mount of the whole tree, and a mount of that directory."""
    (mount.path / "a/b").mkdir(parents=True)
    (mount.path / "a/outside").touch()
    part = mounter(namespace, "part", "subdir=/a/./b/")
    assert part.ready, part.text()
    yield mount.path / "a/b", part.path
    assert part.unmount() == 0
    assert "Traceback" not in part.text()


def test_every_request_goes_to_that_directory(two):
    whole, part = two
    (part / "f").write_text("text")
    (part / "d").mkdir()
    os.mkfifo(part / "fifo")
    (part / "symlink").symlink_to("f")
    os.link(part / "f", part / "d/link")
    (part / "d/link").rename(part / "link")
    (part / "fifo").rename(part / "d/fifo")
    (part / "f").unlink()
    part.chmod(0o750)
    os.setxattr(part, "user.a", b"1")
    assert sorted(os.listdir(part)) == sorted(os.listdir(whole)) == ["d", "link", "symlink"]
    assert os.listdir(whole.parents[1]) == ["a"]
    assert (part.stat().st_ino, part.stat().st_mode & 0o777) == (whole.stat().st_ino, 0o750)
    assert os.getxattr(whole, "user.a") == b"1"
    assert (part / "d/../..").samefile(part.parent)

    (whole.parent / "b").rename(whole.parent / "moved")
    assert (part / "link").read_text() == "text"
    (part / "new").touch()
    assert (whole.parent / "moved/new").exists()


async def test_dots_do_not_lead_out(tmp_path):
    """The kernel asks for them when a directory is opened by its handle."""
    service = new_service()
    who = Credentials(0, 0)
    context = SimpleNamespace(uid=0, gid=0, umask=0, pid=0)
    top = (await service.mkdir(who, ROOT, b"top")).obj
    below = (await service.mkdir(who, top, b"below")).obj
    with closing(ContentStore(tmp_path)) as store:
        operations = assemble(service, store, top=top)
        for inode in (top, below):
            entry = await operations.lookup(inode, b"..", context)
            assert (entry.st_ino, entry.st_ctime_ns) == (ROOT, (await operations.getattr(top, context)).st_ctime_ns)


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("d/none/x", "/d/none does not exist"),
        ("/f", "/f is not a directory"),
        ("f/x", "/f is not a directory"),
        ("link", "/link is a symbolic link"),
        ("x" * 256, "more than 255 bytes"),
    ],
)
async def test_a_path_that_is_no_directory(path, reason):
    service = new_service()
    who = Credentials(0, 0)
    await service.mkdir(who, ROOT, b"d", sattr3(mode=0o755))
    await service.create(who, ROOT, b"f", createmode3.GUARDED)
    await service.symlink(who, ROOT, b"link", sattr3(), b"d")
    assert await find_top(service, "/") == ROOT
    with pytest.raises(LocalError, match=reason):
        await find_top(service, path)


@pytest.mark.parametrize("option", ["subdir", "subdir=", "subdir=..", "subdir=a/../b"])
def test_a_path_that_is_refused_before_mounting(option):
    with pytest.raises(LocalError, match="give the path of a directory"):
        typed_options(parse_options([option]))


def test_a_path_with_a_comma_reaches_the_process_of_the_mount():
    given = parse_options(['subdir="a,b ",ro'])
    assert parse_options([",".join(as_words(given))]) == given == {"subdir": "a,b ", "ro": None}
