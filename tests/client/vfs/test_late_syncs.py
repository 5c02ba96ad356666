"""An fsync that follows the commit flags the version on the replicas."""

import os
from contextlib import closing

import pytest

from qunfs.client.vfs import power_cuts
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.content_versions import SYNCED
from qunfs.client.vfs.errors import StatusError
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import ROOT
from qunfs.objects.writer_notes import NOTE_SYNCED
from qunfs.protocol.model.protocol_numbers import LATE_SYNCS
from tests.support.content_files import content_file
from tests.support.file_layers import ALICE, BOB
from tests.support.folder_copies import OLD, committed_attributes, new_file, site

__all__ = ["site"]
pytestmark = pytest.mark.waiting_clock


async def trips_of_fsync(m, obj, who=ALICE):
    """Sync a file as sync(1) does."""
    handle = await m.open(obj, os.O_RDONLY, who)
    before = m.core.trips
    try:
        await m.io.fsync(handle)
        return m.core.trips - before
    finally:
        await m.io.release(handle)


@pytest.mark.parametrize("is_synced", [False, True])
async def test_a_disk_that_is_set_back_gives_no_bytes_from_before_a_late_fsync(site, monkeypatch, is_synced):
    (obj,) = await site.files(1)
    path = content_file(site.top / "live", obj)
    old = path.read_bytes()
    with closing(ContentStore(site.top / "live")) as store:
        store.cuts.note(store.cuts.mark)
        await (m := site.mount(store)).put(obj, b"balance 999")
        if is_synced:
            await trips_of_fsync(m, obj)
    path.write_bytes(old)
    monkeypatch.setattr(power_cuts, "boot_id", lambda: "another")
    async with site.mounted() as m:
        if is_synced:
            with pytest.raises(StatusError, match="NFS3ERR_IO"):
                await m.get(obj)
        else:
            assert await m.get(obj) == OLD


async def test_the_flag_costs_one_round_trip_once_and_changes_nothing_else(site):
    async with site.mounted() as m:
        before = await committed_attributes(m, obj := await new_file(m, b"f"))
        assert [await trips_of_fsync(m, obj) for _ in range(2)] == [1, 0]
        assert await committed_attributes(m, obj) == before._replace(generation=before.generation | SYNCED) != before


async def test_the_fsync_of_a_dirty_file_sends_only_the_commit(site):
    async with site.mounted() as m:
        handle = await m.open(obj := await new_file(m, b"f"))
        await m.write(handle, 0, b"B")
        before = m.core.trips
        await m.io.fsync(handle)
        assert m.core.trips == before + 1
        await m.io.release(handle)
        assert (await committed_attributes(m, obj)).generation & SYNCED


@pytest.mark.parametrize("reason", ["below the mark", "old protocol"])
async def test_nothing_is_sent(site, reason):
    async with site.mounted() as m:
        obj = await new_file(m, b"f")
        if reason == "below the mark":
            await m.store.syncing.checkpoint()
        else:
            m.core.protocol = LATE_SYNCS - 1
        assert await trips_of_fsync(m, obj) == 0


async def test_a_user_who_may_only_read_gets_the_flag_too(site):
    async with site.mounted() as m:
        await m.put(obj := await m.create(mode=0o644), OLD)
        await trips_of_fsync(m, obj, BOB)
        assert (await committed_attributes(m, obj)).generation & SYNCED


async def test_a_commit_from_attributes_without_the_flag_needs_no_second_attempt(site):
    async with site.mounted() as m:
        handle = await m.open(obj := await new_file(m, b"f"))
        unflagged = handle.file.known
        await m.io.fsync(handle)
        m.files.cache(unflagged, m.files.inodes.now())  # A reply that was overtaken.
        await m.write(handle, len(OLD), b"!")
        before = m.core.trips
        await m.io.release(handle)
        assert m.core.trips == before + 1
        after = await committed_attributes(m, obj)
        assert (after.size, after.generation & SYNCED) == (len(OLD) + 1, 0)


async def test_the_replicas_flag_only_the_named_version_of_local_contents_for_a_writer(site):
    async with site.mounted() as m:
        await m.put(obj := await m.create(mode=0o644), OLD)
        unwritten, replicated = await m.create(b"unwritten"), await m.create(b"replicated")
        await m.service.setattr(ALICE, replicated, sattr3(size=0, store=REPLICATED))
        version = (await committed_attributes(m, obj)).generation
        for who, target, named, status in [
            (BOB, obj, version, nfsstat3.NFS3ERR_ACCES),
            (ALICE, obj, version + 1, nfsstat3.NFS3ERR_REMOTE),
            (ALICE, unwritten, 0, nfsstat3.NFS3ERR_INVAL),
            (ALICE, replicated, 0, nfsstat3.NFS3ERR_INVAL),
            (ALICE, ROOT, 0, nfsstat3.NFS3ERR_INVAL),
        ]:
            assert (await m.service.note_synced(who, target, named)).status is status
            assert not (await committed_attributes(m, target)).generation & SYNCED
        assert m.core.methods[NOTE_SYNCED] >= 5
