"""Checks, collections and rebuilds among removed and buried objects."""

from types import SimpleNamespace

import pytest

from qunfs.client.locks.claims import Claim, ClaimClient
from qunfs.client.locks.ranges import EVERYTHING
from qunfs.maintenance.fsck import removed_objects
from qunfs.maintenance.fsck.findings import FaultKind
from qunfs.maintenance.fsck.removed_objects import end_removed
from qunfs.maintenance.scan.object_lists import list_namespace
from qunfs.maintenance.scan.walk import SUPERUSER, replies
from qunfs.nfs.calls import query_call
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects import invocation
from qunfs.objects.ids import ROOT
from qunfs.objects.revocations import KEPT_NS
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import TOMBSTONE
from tests.support import scan_harness as yards


@pytest.fixture
def yard(monkeypatch, autojump_clock):
    monkeypatch.setattr(yards, "_SECONDS_MAX", 20_000)
    return yards.ScanHarness()


async def removed(yard, name: bytes) -> int:
    obj = await yard.create(name)
    assert (await yard.service.remove(SUPERUSER, ROOT, name)).status is nfsstat3.NFS3_OK
    return obj


def reap(yard) -> None:
    yard.now += DEFAULT_LIMITS.bury_after_s + 1
    for _ in range(2):
        for server in set(yard.replicas) - set(yard.down):
            yard.replicas[server].hurry()
        yard._wait(8.0)


def tombstones(yard, obj: int) -> int:
    return sum((obj, TOMBSTONE) in store.histories(obj - 1, 1)[0] for store in yard.stores.values())


async def end(yard) -> int:
    return await end_removed(
        yard, yards.UPKEEP_CLIENT, await list_namespace(yard, yard.quorums, lambda _: None), lambda _: None
    )


@pytest.mark.pure
async def test_what_an_earlier_release_has_removed_is_ended_and_then_buried(yard, monkeypatch):
    live = await yard.create(b"live")
    new = await removed(yard, b"new")
    with monkeypatch.context() as earlier:
        earlier.setattr(invocation, "end_unless_claimed", lambda *_: None)
        old = await removed(yard, b"old")
    assert (await end(yard), await end(yard)) == (1, 0)
    reap(yard)
    assert [tombstones(yard, obj) for obj in (live, new, old)] == [0, 5, 6]


CLAIM = Claim(yards.UPKEEP_CLIENT.to_bytes(4, "big") + bytes(20), held=(EVERYTHING,))


async def unlinked(yard) -> int:
    obj = await yard.create(b"locked")
    await ClaimClient(yard, yards.UPKEEP_CLIENT).publish(obj, CLAIM, SUPERUSER, is_new=True)
    assert (await yard.service.remove(SUPERUSER, ROOT, b"locked")).status is nfsstat3.NFS3_OK
    return obj


async def test_a_nameless_file_is_removed_for_all_tools_and_buried_after_its_last_claim(yard):
    live = await yard.create(b"live")
    obj = await unlinked(yard)
    report = await yard.fsck()
    assert (report.faults, report.unseen, report.abandoned_records, report.files) == ([], 0, {}, 1)
    assert await yard.survey(settle=True) == ({live: b""}, {})
    await yard.dump()
    reap(yard)
    assert tombstones(yard, obj) == 0
    yard.fill_disks()
    assert not (await ClaimClient(yard, yards.UPKEEP_CLIENT).publish(obj, CLAIM._replace(held=()), SUPERUSER)).status
    reap(yard)
    assert tombstones(yard, obj) >= 5


async def test_a_nameless_file_counts_as_removed(yard):
    live = await yard.create(b"live")
    obj = await unlinked(yard)
    said = await replies(yard, [query_call(SUPERUSER, "attr.removed", one) for one in (live, obj, obj + 6)])
    assert [reply.result for reply in said] == [False, True, False]


async def test_a_dead_claim_does_not_keep_a_removed_directory(yard, monkeypatch):
    obj = (await yard.service.mkdir(SUPERUSER, ROOT, b"d", sattr3())).obj
    assert not (await ClaimClient(yard, yards.UPKEEP_CLIENT).publish(obj, CLAIM, SUPERUSER, is_new=True)).status
    assert (await yard.service.rmdir(SUPERUSER, ROOT, b"d")).status is nfsstat3.NFS3_OK
    monkeypatch.setattr(removed_objects, "time", SimpleNamespace(time_ns=lambda: yard.wall_ns + 2 * KEPT_NS))
    for _ in range(2):
        await end(yard)
    reap(yard)
    assert tombstones(yard, obj) >= 5


@pytest.mark.full
@pytest.mark.parametrize("answers", [False, True])
async def test_only_a_claim_that_has_long_been_silent_is_taken_from_a_nameless_file(yard, monkeypatch, answers):
    obj = await unlinked(yard)
    claims = ClaimClient(yard, yards.UPKEEP_CLIENT)
    yard.send(yard.on_unused([obj + 6]), range(6))

    async def is_claimed_after_a_run(later_ns: int) -> bool:
        monkeypatch.setattr(removed_objects, "time", SimpleNamespace(time_ns=lambda: yard.wall_ns + later_ns))
        await end(yard)
        return bool((await claims.look(obj, SUPERUSER)).claims)

    assert await is_claimed_after_a_run(2 * KEPT_NS)
    assert await is_claimed_after_a_run(KEPT_NS - 3600 * 10**9)
    if answers:
        await claims.publish(obj, CLAIM._replace(answered=1), SUPERUSER)
    assert await is_claimed_after_a_run(2 * KEPT_NS) == answers
    reap(yard)
    assert bool(tombstones(yard, obj)) != answers


async def test_another_replica_stands_in_for_one_that_is_down(yard):
    obj = await removed(yard, b"f")
    yard.down = {obj % 6}
    reap(yard)
    assert tombstones(yard, obj) == 0
    await end(yard)
    reap(yard)
    assert tombstones(yard, obj) == 5


async def test_a_replica_that_still_lists_a_buried_file_troubles_nobody(yard):
    live = await yard.create(b"live")
    obj = await yard.create(b"f")
    stale = obj % 6
    yard.down = {stale}
    await yard.service.remove(SUPERUSER, ROOT, b"f")
    reap(yard)
    yard.down = set()
    assert tombstones(yard, obj) == 5
    for server in sorted(set(range(6)) - {stale}):
        assert await yard.rebuild(server) == {}
    assert tombstones(yard, obj) == 5
    report = await yard.fsck()
    assert (report.faults, report.unseen, report.abandoned_records, report.files) == ([], 0, {}, 1)
    assert await yard.survey(settle=True) == ({live: b""}, {})


@pytest.mark.full
@pytest.mark.parametrize("is_reaped", [False, True])
async def test_a_name_of_a_removed_file_is_taken_away(yard, is_reaped):
    """A link count that is too low lets a file go while it has a name."""
    obj = await yard.create(b"f")
    ctime = (await yard.service.link(SUPERUSER, obj, ROOT, b"g")).file_attributes.ctime
    assert (await yard.service._update(SUPERUSER, "fsck.relink", (obj,), (ctime, 1), home=obj)).ok
    await yard.service.remove(SUPERUSER, ROOT, b"f")
    if is_reaped:
        reap(yard)
    assert [fault.kind for fault in (await yard.fsck(repair=True)).faults] == [FaultKind.DANGLING]
    assert (await yard.fsck()).faults == []
