"""What it costs to read another server's replicated files under read leases."""

import pytest
import trio.testing

from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.client.vfs.replication import RunningBlockAccess
from qunfs.objects.genesis import genesis_rows
from tests.nfsd.in_process import site
from tests.support.file_layers import SEAL, Blocks
from tests.support.nfs_caller import ok
from tests.support.read_leases import Leases
from tests.support.replicated_qu import Replicas, ReplicatedQu
from tests.support.rfc1813 import FILE_SYNC
from tests.support.simulated_clock import WALL_ORIGIN_NS

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]

__all__ = ["site"]

CONTENTS = [b"file %d" % number for number in range(12)]


@pytest.fixture
def blocks():
    return Blocks()


@pytest.fixture
async def listed(site, blocks, nursery):
    """A server that has listed a directory, the server that has written it, and the handles of its files."""
    replicas = Replicas(genesis_rows(0, 0, 0o777, WALL_ORIGIN_NS))
    site.state.now = WALL_ORIGIN_NS

    def start(number):
        site.replication = RunningBlockAccess(EncryptedStore(blocks, SEAL), lambda: None, nursery)
        return site.start(core=ReplicatedQu(replicas, number))

    nfs, writer = start(1), start(2)
    nfs.server.data._files.leased = Leases(nfs.server.core, writer.server.core).leased
    folder = await writer.folder(await writer.top())
    files = [await writer.file(folder, data, data, mode=0o600) for data in CONTENTS]
    assert ok(await nfs.readdirplus(folder, 0, 0, 8192, 8192)).eof
    return nfs, writer, files


async def test_listed_files_need_no_other_query_than_the_listing_and_share_their_fetches(listed, blocks):
    nfs, _, files = listed
    nfs.server.core.calls.clear()
    before = blocks.gets
    for file, data in zip(files, CONTENTS, strict=True):
        assert ok(await nfs.access(file, 0x3F)).access == 0x0D
        assert await nfs.contents(file) == data
        await trio.testing.wait_all_tasks_blocked()
    assert {call.method for _, calls in nfs.server.core.calls for call in calls} == {"attr.getattr"}
    assert blocks.gets - before <= 4


async def test_a_listed_file_is_read_as_it_is_now(listed):
    nfs, writer, files = listed
    for file in files[:2]:
        await nfs.contents(file)
    ok(await writer.put(files[2], b"a new text", how=FILE_SYNC))
    assert await nfs.contents(files[2]) == b"a new text"


async def test_a_listing_opens_no_file_to_another_user(listed):
    nfs, _, files = listed
    stranger = nfs.user(1000)
    assert ok(await stranger.access(files[0], 0x3F)).access == 0
    assert (await stranger.read(files[0], 0, 10)).status == "ACCES"
