"""The checks that a mount makes for a client that may not act for root."""

import errno
import os
import random
from contextlib import closing
from types import SimpleNamespace

import pyfuse3
import pytest

from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.inodes import Inodes
from qunfs.fuse_client.assembly import assemble
from qunfs.fuse_client.binding.attributes import in_kernel
from qunfs.fuse_client.callers import CredentialCache, NonRootRequestRunner, to_have
from qunfs.nfs.id_mapping import IdMapping
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.objects.permissions import READ
from qunfs.protocol.model.operation import Credentials
from tests.support.served_namespace import SERVERS, new_core

HIDDEN_ROOT = SimpleNamespace(uid=0, gid=0, umask=0, pid=0)
HIDDEN_ANN = SimpleNamespace(uid=5, gid=5, umask=0, pid=0)


@pytest.fixture
def store(tmp_path):
    with closing(ContentStore(tmp_path)) as made:
        yield made


async def closed_tree():
    """Return a service that squashes root, and Ann's closed directory, which has the subdirectory sub."""
    service = MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)
    await service.setattr(Credentials(0, 0), ROOT, sattr3(mode=0o777))
    closed = (await service.mkdir(Credentials(5, 5), ROOT, b"closed", sattr3(mode=0o700))).obj
    await service.mkdir(Credentials(5, 5), closed, b"sub", sattr3(mode=0o755))
    service.ids = IdMapping(lambda: (range(1, 1 << 16), range(1, 1 << 16)))
    return service, closed


@pytest.mark.parametrize("lowest", [0, 1])
async def test_the_kernel_caches_names_only_while_root_is_allowed(autojump_clock, store, lowest):
    service, _ = await closed_tree()
    service.ids = IdMapping(lambda: (range(lowest, 1 << 16), range(lowest, 1 << 16)))
    entry = await assemble(service, store, revalidate=False).lookup(ROOT, b"closed", HIDDEN_ANN)
    assert (entry.entry_timeout > 0) is (lowest == 0)


async def test_root_gets_no_further_than_a_known_subdirectory_but_its_owner_does(autojump_clock, store):
    service, closed = await closed_tree()
    mount = assemble(service, store)
    await mount.lookup(ROOT, b"closed", HIDDEN_ANN)
    sub = (await mount.lookup(closed, b"sub", HIDDEN_ANN)).st_ino
    entry = await mount.lookup(closed, b"sub", HIDDEN_ROOT)
    assert (entry.st_ino, entry.attr_timeout) == (sub, 0)
    assert (await mount.getattr(sub, HIDDEN_ANN)).st_ino == sub
    with pytest.raises(pyfuse3.FUSEError) as refused:
        await mount.getattr(sub, HIDDEN_ROOT)
    assert refused.value.errno == errno.EACCES


def runner_for(uids, service=None):
    credentials = CredentialCache(ids=IdMapping(lambda: (uids, range(1, 1 << 16))))
    return NonRootRequestRunner(service, SimpleNamespace(inodes=Inodes(1.0)), credentials), credentials


@pytest.mark.parametrize(
    ("uids", "mode", "passes"),
    [(range(1, 1 << 16), 0o644, True), (range(1, 1 << 16), 0o640, False), (range(5, 6), 0o644, False)],
)
async def test_root_passes_only_where_an_allowed_anonymous_user_would(monkeypatch, uids, mode, passes):
    monkeypatch.setitem(in_kernel.of, 7, (mode, 5, 0, b""))
    served = []

    async def from_a_cache(*_):
        served.append(True)

    root = SimpleNamespace(pid=os.getpid(), uid=0, gid=0)
    try:
        await runner_for(uids)[0].run_squashed(from_a_cache, (None, 7), root, to_have(READ))
    except StatusError as error:
        served.append(error.status)
    assert served == [True if passes else nfsstat3.NFS3ERR_ACCES]


@pytest.mark.skipif(os.geteuid() != 0, reason="the caller is this process, which needs root's capabilities")
async def test_a_refused_user_with_a_capability_is_not_retried_as_anonymous(monkeypatch):
    service = MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)
    closed = (await service.mkdir(Credentials(0, 0), ROOT, b"closed", sattr3(mode=0o700))).obj
    runner, credentials = runner_for(range(1, 1 << 16), service)
    monkeypatch.setattr(credentials, "shown", lambda *_: Credentials(5, 5))
    users = []

    async def handler(_mount, _directory, context):
        users.append(context.uid)
        raise StatusError(nfsstat3.NFS3ERR_ACCES)

    with pytest.raises(StatusError):
        await runner.run(
            handler, (None, closed), SimpleNamespace(pid=os.getpid(), uid=5, gid=5, umask=0), to_have(READ)
        )
    assert users == [5]
