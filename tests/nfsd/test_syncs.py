"""What the replicas learn from an NFS server's syncs of local contents."""

import pytest

from qunfs.client.vfs.content_versions import SYNCED
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from tests.nfsd.in_process import nfs, site, top
from tests.support.file_layers import SUPERUSER
from tests.support.nfs_caller import ok
from tests.support.rfc1813 import FILE_SYNC

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]

__all__ = ["nfs", "site", "top"]


async def test_a_commit_call_flags_a_version_that_the_replicas_already_have(site, nfs, top):
    async def at_replicas():
        return (await MetadataService(site.core, 6, lambda _: 0).lookup(SUPERUSER, ROOT, b"f")).obj_attributes

    file = await nfs.file(top, b"f", b"abc")
    obj = (await at_replicas()).fileid
    data = nfs.server.data
    with data._files.using(obj) as opened:  # A SETATTR call would sync by itself.
        await data._layer.contents.fetch(opened, SUPERUSER)
        await data._layer.truncate(opened, sattr3(size=9), SUPERUSER)
    before = await at_replicas()
    ok(await nfs.commit(file))
    assert await at_replicas() == before._replace(generation=before.generation | SYNCED) != before


async def test_a_server_whose_write_was_superseded_can_rename_the_file(site, nfs, top):
    file = await nfs.file(top, b"f", b"old")
    ok(await nfs.put(file, b"late"))
    other = site.start()
    ok(await other.setattr(file, {"size": 0}))
    ok(await other.put(file, b"theirs", 0, FILE_SYNC))
    assert (await nfs.commit(file)).status != "OK"
    ok(await nfs.rename(top, b"f", top, b"g"))
