"""When an open may reuse the attributes that its lookup has found, without a kernel and on a simulated clock."""

import os
import random
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio

from qunfs.client.vfs.content_store import ContentStore
from qunfs.fuse_client import caller_syscalls
from qunfs.fuse_client.operations import QunfsOperations
from qunfs.nfs.name_cache_waits import NAME_CACHE_TIMEOUT_S
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import ROOT
from tests.fuse_client.cold_mount import OPEN
from tests.support.served_namespace import SERVERS, new_core

THREAD = 1 << 30
CALL = OPEN + b" 0x0 0x0 0x0"
OTHER_CALL = OPEN + b" 0x0 0x1000 0x0"


def context(thread):
    return SimpleNamespace(uid=0, gid=0, umask=0, pid=thread)


@pytest.fixture
def store(tmp_path):
    with closing(ContentStore(tmp_path)) as made:
        yield made


@pytest.mark.parametrize(
    ("name", "thread", "call", "after_s", "believed"),
    [
        (b"f", THREAD, CALL, NAME_CACHE_TIMEOUT_S / 2, True),
        (b"f", THREAD, CALL, NAME_CACHE_TIMEOUT_S, False),
        (b"f", THREAD + 1, CALL, 0, False),
        (b"f", THREAD, OTHER_CALL, 0, False),
        (b"g", THREAD, CALL, 0, False),
    ],
    ids=["the same", "too late", "another thread", "another call", "another file"],
)
async def test_only_the_same_call_at_once_on_the_same_file(
    autojump_clock, store, monkeypatch, name, thread, call, after_s, believed
):
    service = MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)
    # The attributes outlast the lookup's record, so that only the record decides.
    mount = QunfsOperations(service, store, attr_timeout=10 * NAME_CACHE_TIMEOUT_S)
    inodes = {}
    for each in (b"f", b"g"):
        opened, entry = await mount.create(ROOT, each, 0o644, os.O_WRONLY, context(THREAD))
        await mount.write(opened.fh, 0, b"data")
        await mount.flush(opened.fh)
        await mount.release(opened.fh)
        inodes[each] = entry.st_ino

    monkeypatch.setattr(caller_syscalls, "call_of", lambda *_: CALL)
    await mount.lookup(ROOT, b"f", context(THREAD))
    await trio.sleep(after_s)

    monkeypatch.setattr(caller_syscalls, "call_of", lambda *_: call)
    fetched = []
    getattr_ = service.getattr
    monkeypatch.setattr(service, "getattr", lambda who, obj, **how: fetched.append(obj) or getattr_(who, obj, **how))
    opened = await mount.open(inodes[name], os.O_RDONLY, context(thread))
    assert fetched == ([] if believed else [inodes[name]])
    await mount.release(opened.fh)
