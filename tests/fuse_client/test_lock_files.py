"""open(2) with O_CREAT of a file that another mount keeps making and removing."""

import errno
import os
import random
from contextlib import contextmanager

import pytest

from qunfs.fuse_client.binding.session import HIDE_CALLERS
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.operation import Credentials
from tests.support.fuse_mounts import FROZEN, _checked
from tests.support.served_namespace import SERVERS
from tests.support.syscalls import as_user

pytestmark = pytest.mark.full


OPENS = 40


@pytest.fixture(params=["seen", "hidden"])
def mount(request, mounter, namespace, monkeypatch):
    if request.param == "hidden":
        monkeypatch.setenv(HIDE_CALLERS, "1")
    yield from _checked(mounter(namespace, "m", *FROZEN))


@contextmanager
def rival(namespace, attributes):
    """Before half of the mount's calls, it makes the file or removes it."""
    service = MetadataService(namespace.core, SERVERS, random.getrandbits)
    chance = random.Random(1)
    core = namespace.clients[0]

    async def meddle():
        if chance.random() < 0.5:
            made = await service.create(Credentials(0, 0), ROOT, b"lock", createmode3.GUARDED, attributes)
            if made.status is nfsstat3.NFS3ERR_EXIST:
                await service.remove(Credentials(0, 0), ROOT, b"lock")

    core.before_query = [meddle] * 100 * OPENS
    core.before_update = [meddle] * 100 * OPENS
    yield
    core.before_query = []
    core.before_update = []


@pytest.mark.parametrize("flags", [os.O_RDONLY, os.O_WRONLY | os.O_APPEND, os.O_RDWR | os.O_TRUNC])
def test_it_succeeds(mount, namespace, flags):
    with rival(namespace, sattr3(mode=0o600, uid=1000) if os.geteuid() == 0 else sattr3(mode=0o666)):
        for _ in range(OPENS):
            fd = os.open(mount.path / "lock", os.O_CREAT | flags, 0o644)
            assert os.fstat(fd).st_size == 0
            os.close(fd)


@pytest.mark.skipif(os.geteuid() != 0, reason="acts as another user")
def test_the_open_fails_on_a_file_that_the_user_may_not_open(mount, namespace):
    def opens():
        for _ in range(OPENS):
            try:
                fd = os.open(mount.path / "lock", os.O_CREAT | os.O_RDONLY, 0o644)
            except OSError as error:
                if error.errno not in (errno.EACCES, errno.ESTALE):
                    raise
            else:
                assert os.fstat(fd).st_uid == 1000
                os.close(fd)

    mount.path.chmod(0o777)
    with rival(namespace, sattr3(mode=0o600)):
        as_user(1000, opens)


@pytest.mark.parametrize("flags", [os.O_RDONLY, os.O_WRONLY])
def test_o_trunc_renews_the_empty_file_of_a_rival(mount, namespace, flags):
    service = MetadataService(namespace.core, SERVERS, random.getrandbits)
    root = Credentials(0, 0)
    core = namespace.clients[0]
    made = []

    async def make():
        result = await service.create(root, ROOT, b"lock", createmode3.GUARDED, sattr3(mode=0o666, mtime=5))
        made.append(result.obj_attributes.fileid)
        await service.note(root, made[-1], loss=int(nfsstat3.NFS3ERR_NOSPC), author=1)
        if len(made) == 1:
            core.before_query.append(remove)

    async def remove():
        await service.remove(root, ROOT, b"lock")
        core.before_update.append(make)

    core.before_update.append(make)
    os.close(os.open(mount.path / "lock", os.O_CREAT | os.O_TRUNC | flags))
    found = (mount.path / "lock").stat()
    assert (found.st_ino, found.st_mtime > 5) == (made[1], True)
    (mount.path / "lock").rename(mount.path / "whole")
